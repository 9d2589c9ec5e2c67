"""Builds the images from this machine's programs, without a container engine, and loads them into the cluster."""

import fcntl
import functools
import hashlib
import json
import os
import platform
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tarfile
import tempfile
from collections.abc import Callable
from pathlib import Path

from .tools import IS_BUILT_IN, PREVIOUS, ROOT, TARGET, WORK, Document, built_in_cluster, output, say

REPOSITORY = "registry.example.com/quorate"
VERSION: str = re.findall(r'^version = "(.*)"', (ROOT / "Cargo.toml").read_text(), re.MULTILINE)[0]
PROGRAMS = Path(__file__).with_name("programs")
USER = 65532
JAVA_MODULES = "java.logging,java.management,java.naming,java.security.jgss,java.security.sasl,java.xml,jdk.unsupported"


def binary(name: str) -> Path:
    return Path(os.environ["QUORATE_KUBE_BINARIES"], name).absolute()


@functools.cache
def previous_source() -> Path:
    source = TARGET / "released" / PREVIOUS / "source"
    if not (source / ".complete").exists():
        source.mkdir(parents=True, exist_ok=True)
        output("bash", "-o", "pipefail", "-c", 'git -C "$0" archive "$1" | tar -x -C "$2"', ROOT, PREVIOUS, source)
        (source / ".complete").touch()
    return source


@functools.cache
def previous_binary() -> Path:
    if prebuilt := os.environ.get("QUORATE_RELEASED_BINARY"):
        return Path(prebuilt)
    target = previous_source().with_name("target")
    say(f"building the binary of {PREVIOUS}")
    subprocess.run(["cargo", "build", "--locked", "--bin", "quorate", "--target-dir", target], cwd=previous_source(), check=True)
    return target / "debug/quorate"


@functools.cache
def server() -> str:
    """Has the name that the manual uses, so that its commands run unchanged."""
    return server_image(VERSION, binary("quorate"), ROOT)


@functools.cache
def previous_server() -> str:
    return server_image(PREVIOUS, previous_binary(), previous_source())


def server_image(tag: str, program: Path, source: Path) -> str:
    """Does what the last stage of the Dockerfile does."""
    dockerfile = source / "deploy/container/Dockerfile"
    text = dockerfile.read_text()

    def fill(root: Path) -> None:
        # The script of an earlier release may not find this machine's libraries.
        output(ROOT / "deploy/container/root", program, root)
        output("strip", root / "quorate")
        (root / "var/lib/quorate").mkdir(parents=True)

    config = {
        "User": re.findall(r"^USER (.*)", text, re.MULTILINE)[0],
        "Env": re.findall(r"QUORATE_\w+=\S+", text),
        "Entrypoint": json.loads(re.findall(r"^ENTRYPOINT (.*)", text, re.MULTILINE)[0]),
        "Cmd": json.loads(re.findall(r"^CMD (.*)", text, re.MULTILINE)[0]),
    }
    return build(f"{REPOSITORY}:{tag}", [program, dockerfile], fill, config, writable="var/lib/quorate")


@functools.cache
def rust_programs() -> str:
    """Has /shop, /stock, /customer and /kubernetes_holder."""
    programs = [binary(f"examples/{name}") for name in ["shop", "stock", "customer", "kubernetes_holder"]]
    settings = sorted((ROOT / "examples/shop").glob("*.yml"))

    def fill(root: Path) -> None:
        for program in programs:
            output("strip", "-o", root / program.name, program)
        add_libraries(root, programs)
        (root / "work").mkdir()
        for file in settings:
            shutil.copy(file, root / "work")
        # The HTTP client does not start without them.
        copy_into(root, Path("/etc/ssl/certs/ca-certificates.crt"))

    config = {"User": str(USER), "WorkingDir": "/work", "Cmd": ["/shop"]}
    return build("registry.example.com/rust-programs:test", programs + settings, fill, config, writable="work")


@functools.cache
def java_holder() -> str:
    jars = Path(os.environ["QUORATE_PEERS"], "curator/lib")

    def fill(root: Path) -> None:
        output("jlink", "--add-modules", JAVA_MODULES, "--no-header-files", "--no-man-pages", "--output", root / "java")
        add_libraries(root, [root / "java/bin/java", *(root / "java").rglob("*.so")])
        shutil.copytree(jars, root / "jars")
        output("javac", "-cp", f"{jars}/*", "-d", root / "classes", PROGRAMS / "Holder.java")

    options = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Xmx96m"]
    config = {"User": str(USER), "Entrypoint": ["/java/bin/java", *options, "-cp", "/classes:/jars/*", "Holder"]}
    return build("registry.example.com/java-holder:test", [PROGRAMS / "Holder.java", *sorted(jars.iterdir())], fill, config)


@functools.cache
def python_programs(source: Path = ROOT) -> str:
    """Runs /holder.py or /probe.py, with the library in `source`."""
    programs = sorted(PROGRAMS.glob("*.py"))
    library = source / "sdk/python/src/quorate"
    standard = Path(sysconfig.get_path("stdlib"))

    def fill(root: Path) -> None:
        unused = shutil.ignore_patterns("test", "*-packages", "config-*", "*.opt-?.pyc", "idlelib", "*tkinter*", "ensurepip", "site?*.py")
        shutil.copytree(standard, root / "python/lib" / standard.name, ignore=unused)
        shutil.copy(sys.executable, root / "python/python")
        modules = [standard / copy.relative_to(root / "python/lib" / standard.name) for copy in (root / "python").rglob("*.so")]
        add_libraries(root, [Path(sys.executable), *modules])
        shutil.copytree(library, root / "quorate")
        for program in programs:
            shutil.copy(program, root)

    # An interpreter that brings its own libraries, such as OpenSSL, looks for them relative to its original location.
    environment = ["PYTHONHOME=/python", f"LD_LIBRARY_PATH={sys.base_prefix}/lib"]
    config = {"User": str(USER), "Env": environment, "Entrypoint": ["/python/python"]}
    tag = "test" if source == ROOT else PREVIOUS
    return build(f"registry.example.com/python-programs:{tag}", programs + sorted(library.glob("*.py")), fill, config)


def copy_into(root: Path, file: Path) -> None:
    copy = root / file.relative_to("/")
    copy.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(file, copy)


def add_libraries(root: Path, programs: list[Path]) -> None:
    # Without the cache, the loader would miss libraries in the directories that ld.so.conf adds.
    copy_into(root, Path("/etc/ld.so.cache"))
    for library in set(re.findall(r"(/\S+) \(0x", output("ldd", *programs))):
        if not Path(library).is_relative_to(root):
            copy_into(root, Path(library))


def build(name: str, inputs: list[Path], fill: Callable[[Path], None], config: Document, writable: str = "") -> str:
    """Builds an image unless its inputs are unchanged, loads it, and returns its name."""
    archive = WORK / "images" / f"{re.sub('[/:]', '-', name)}.tar"
    archive.parent.mkdir(parents=True, exist_ok=True)
    version = str([(str(file), file.stat().st_mtime_ns) for file in [Path(__file__), *inputs]])
    with archive.with_suffix(".inputs").open("a+") as stamp:
        # Several runs can share a cluster.
        fcntl.flock(stamp, fcntl.LOCK_EX)
        stamp.seek(0)
        if stamp.read() != version:
            say(f"building {name}")
            stamp.truncate(0)
            with tempfile.TemporaryDirectory(dir=archive.parent) as directory:
                root = Path(directory, "root")
                root.mkdir()
                fill(root)
                save(name, root, config, writable, archive)
            stamp.write(version)
        if IS_BUILT_IN:
            built_in_cluster("load", str(archive))
        else:
            output(*shlex.split(os.environ["QUORATE_KUBE_LOAD"]), archive)
    return name


def save(name: str, root: Path, config: Document, writable: str, archive: Path) -> None:
    """Writes the format of `docker save`. The image's user owns the directory `writable`."""

    def set_owner(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.uid = entry.gid = USER if entry.name == f"./{writable}" else 0
        entry.uname = entry.gname = ""
        entry.mode |= 0o555
        return entry

    layer = root.with_name("layer.tar")
    with tarfile.open(layer, "w") as tar:
        tar.add(root, ".", filter=set_owner)
    layers = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer.read_bytes()).hexdigest()}"]}
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
    root.with_name("config.json").write_text(json.dumps({"architecture": architecture, "os": "linux", "config": config, "rootfs": layers}))
    root.with_name("manifest.json").write_text(json.dumps([{"Config": "config.json", "RepoTags": [name], "Layers": [layer.name]}]))
    output("tar", "--create", "--file", archive, "--directory", root.parent, layer.name, "config.json", "manifest.json")
