#!/usr/bin/env python3
"""Builds a starter service next to other TLS clients, with each set of providers and features, and runs it.

    matrix.py QUORATE [BUILD...]

QUORATE is the binary. A build is a list of the application's features, such as `aws-lc,https` or `none`. By default,
all builds run. QUORATE_SOURCE names another checkout to test, such as a release, and PORT_BASE is that of `quorate dev`.
The application reaches only servers that this script starts. It needs Linux with user namespaces, and `openssl`.
The build `native-tls` compiles OpenSSL with Perl and make, unless OPENSSL_NO_VENDOR=1 selects the system's.
"""

import contextlib
import http.server
import itertools
import os
import re
import shutil
import socket
import socketserver
import ssl
import struct
import subprocess
import sys
import tempfile
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from launcher import Process

HERE = Path(__file__).resolve().parent
SOURCE = Path(os.environ.get("QUORATE_SOURCE", HERE.parents[1])).resolve()
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", HERE.parents[1] / "target/outside")).resolve()
PORT_BASE = int(os.environ.get("PORT_BASE", "26000"))

PROVIDERS = ["none", "ring", "aws-lc", "ring,aws-lc"]
FEATURES = ["", ",https", ",embedded", ",https,embedded"]
BUILDS = [provider + features for features in FEATURES for provider in PROVIDERS] + ["native-tls", "aws-lc,stack"]

MANIFEST = """
[package]
name = "application"
edition = "2024"

[workspace]

[[bin]]
name = "application"
path = "{here}/application/main.rs"

[features]
none = []
ring = ["rustls/ring", "reqwest/rustls-no-provider"]
aws-lc = ["reqwest/default"]
native-tls = ["reqwest/native-tls-vendored"]
https = ["quorate-starter/https"]
embedded = ["quorate-starter/embedded"]
stack = [
  "dep:aws-config", "dep:aws-sdk-sts", "dep:axum", "dep:opentelemetry", "dep:opentelemetry-otlp", "dep:opentelemetry_sdk",
  "dep:sqlx", "dep:tracing", "dep:tracing-opentelemetry", "dep:tracing-subscriber",
]

[dependencies]
quorate-starter = {{ path = "{source}/recipes/starter" }}
redis = {{ version = "1", default-features = false, features = ["tokio-rustls-comp"] }}
reqwest = {{ version = "0.13", default-features = false }}
rustls = {{ version = "0.23", default-features = false }}
tokio = {{ version = "1", features = ["full"] }}
aws-config = {{ version = "1", optional = true }}
aws-sdk-sts = {{ version = "1", optional = true }}
axum = {{ version = "0.8", optional = true }}
opentelemetry = {{ version = "0.33", optional = true }}
opentelemetry-otlp = {{ version = "0.33", optional = true }}
opentelemetry_sdk = {{ version = "0.33", optional = true }}
sqlx = {{ version = "0.8", default-features = false, features = ["postgres", "runtime-tokio", "tls-rustls"], optional = true }}
tracing = {{ version = "0.1", optional = true }}
tracing-opentelemetry = {{ version = "0.34", optional = true }}
tracing-subscriber = {{ version = "0.3", optional = true }}

[profile.dev]
debug = false
debug-assertions = false
incremental = false
"""

# Makes $1 a read-only root with /proc and a writable /data, as in a container, and runs the rest as an unknown user.
ENTER_IMAGE = """
root=$1; shift
mount --bind "$root" "$root" && mount -o remount,bind,ro "$root" &&
mount --rbind /proc "$root/proc" && mount -t tmpfs data "$root/data" &&
exec unshare --map-user=54321 --map-group=54321 --root="$root" --wd=/ "$@"
"""

# The path and body of each POST request that a mock has received.
posted: list[tuple[str, bytes]] = []


class Http(http.server.BaseHTTPRequestHandler):
    """An outside service, a collector, and AWS STS."""

    def do_GET(self) -> None:
        self.respond(b"mock")

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        posted.append((self.path, body))
        result = b"<GetCallerIdentityResult><Account>mock</Account></GetCallerIdentityResult>"
        self.respond(b"<GetCallerIdentityResponse>%b</GetCallerIdentityResponse>" % result if self.path == "/" else b"")

    def respond(self, body: bytes) -> None:
        self.send_response(200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        pass


class Redis(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        for line in self.rfile:
            if line.startswith(b"*"):
                self.wfile.write(b"+OK\r\n")


class Postgres(socketserver.BaseRequestHandler):
    def handle(self) -> None:
        self.request.recv(1024)
        fields = b"SFATAL\0VFATAL\0C28000\0Mrefused after the handshake\0\0"
        self.request.sendall(b"E" + struct.pack("!I", len(fields) + 4) + fields)


class Mock(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, handler: type[socketserver.BaseRequestHandler], tls: ssl.SSLContext | None = None) -> None:
        super().__init__(("127.0.0.1", 0), handler)
        self.tls = tls
        self.address = f"127.0.0.1:{self.server_address[1]}"
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, request: Any, client_address: Any) -> None:
        if self.RequestHandlerClass is Postgres:
            request.recv(8)
            request.sendall(b"S")
        # The client reports a failed handshake.
        with contextlib.suppress(OSError), self.tls.wrap_socket(request, server_side=True) if self.tls else request as stream:
            super().finish_request(stream, client_address)


class Matrix:
    def __init__(self, quorate: Path, directory: Path) -> None:
        self.quorate = quorate
        self.directory = directory
        self.numbers = itertools.count()
        self.failures = 0
        for command in (["init"], ["issue", "both", "--host", "127.0.0.1"]):
            subprocess.run([quorate, "tls", *command], cwd=directory, check=True, capture_output=True)
        self.ca, self.cert, self.key = (str(directory / name) for name in ("ca.pem", "both.pem", "both-key.pem"))
        self.write_other_keys()
        self.plaintext = "http://" + Mock(Http).address
        self.https = "https://" + Mock(Http, self.tls(ssl.CERT_NONE)).address
        self.mutual = "https://" + Mock(Http, self.tls(ssl.CERT_REQUIRED)).address
        self.redis = "rediss://" + Mock(Redis, self.tls(ssl.CERT_NONE)).address
        self.postgres = f"postgres://user@{Mock(Postgres, self.tls(ssl.CERT_NONE)).address}/db"
        self.postgres += f"?sslmode=verify-full&sslrootcert={self.ca}"
        (directory / "Cargo.toml").write_text(MANIFEST.format(here=HERE, source=SOURCE))
        shutil.copy(SOURCE / "Cargo.lock", directory)

    def write_other_keys(self) -> None:
        """`quorate tls` writes PKCS#8, but other issuers, such as cert-manager, use the older formats."""
        for name in ("sec1", "encrypted"):
            shutil.copy(self.cert, self.directory / f"{name}.pem")
        for command in (
            "ec -in both-key.pem -out sec1-key.pem",
            "pkcs8 -topk8 -in both-key.pem -passout pass:secret -out encrypted-key.pem",
            "genrsa -traditional -out pkcs1-key.pem 2048",
            "req -x509 -key pkcs1-key.pem -subj /CN=pkcs1 -out pkcs1.pem",
        ):
            subprocess.run(["openssl", *command.split()], cwd=self.directory, check=True, capture_output=True)

    def tls(self, verify_mode: ssl.VerifyMode) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.cert, self.key)
        for trusted in (self.ca, self.directory / "pkcs1.pem"):
            context.load_verify_locations(trusted)
        context.verify_mode = verify_mode
        return context

    def test(self, build: str) -> None:
        print(f"== {build}", flush=True)
        environment = {**os.environ, "CARGO_TARGET_DIR": str(TARGET)}
        subprocess.run(["cargo", "build", "--quiet", "--features", build], cwd=self.directory, env=environment, check=True)
        self.features = set(build.split(","))
        self.has_rustls = bool(self.features & {"ring", "aws-lc", "https"})
        self.has_tls = self.has_rustls or "native-tls" in self.features
        self.test_providers()
        self.test_calls()
        self.test_slim_image()
        if "stack" in self.features:
            self.test_stack()

    def test_providers(self) -> None:
        for phase in ("after", "wiring"):
            self.expect(f"{phase}:redis {phase}:reqwest")
        self.expect("before:install before:redis before:reqwest wiring:has-own-provider")
        if "aws-lc" in self.features:
            self.expect("before:reqwest wiring:has-post-quantum")
            self.expect("before:redis", error="install_default()")
        else:
            self.expect("before:redis")
            self.expect("before:reqwest", error="install_default()" if self.has_rustls else None)
            if self.has_rustls:
                self.expect("wiring:has-post-quantum")
        self.expect("wiring:install", error="before `Starter::new`" if self.has_rustls else None)

    def test_calls(self) -> None:
        missing = "enable the `https` feature"
        files = {"QUORATE_CALLS_TLS_CA": self.ca, "SSL_CERT_FILE": os.devnull}
        self.expect("", "quorate.calls.tls.ca", None if self.has_tls else missing, CALL_URL=self.https, **files)
        files |= {"QUORATE_CALLS_TLS_CERT": self.cert, "QUORATE_CALLS_TLS_KEY": self.key}
        self.expect("", "quorate.calls.tls.cert", None if self.has_tls else missing, CALL_URL=self.mutual, **files)
        if self.has_tls:
            for name, error in (("sec1", None), ("pkcs1", None), ("encrypted", "private key")):
                files |= {"QUORATE_CALLS_TLS_CERT": f"{name}.pem", "QUORATE_CALLS_TLS_KEY": f"{name}-key.pem"}
                self.expect("", f"a key in the format {name}", error, CALL_URL=self.mutual, **files)
        if self.has_rustls:
            self.expect("", "an unknown CA", "UnknownIssuer", CALL_URL=self.https, SSL_CERT_FILE=os.devnull)

    def test_slim_image(self) -> None:
        """The image has no CA certificates, time zones, /tmp, /etc or /dev."""
        root = self.directory / "image"
        shutil.rmtree(root, ignore_errors=True)
        for name in ("proc", "data"):
            (root / name).mkdir(parents=True)
        binary = shutil.copy(TARGET / "debug/application", root)
        # The image does not search the directories that another toolchain has added to ld.so.conf.
        system_first = os.environ | {"LD_LIBRARY_PATH": f"/lib/{os.uname().machine}-linux-gnu"}
        for library in re.findall(r"(/\S+) \(", subprocess.check_output(["ldd", binary], text=True, env=system_first)):
            copy = root / library.lstrip("/")
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(library, copy)
        posted.clear()
        name = self.expect(
            "telemetry running:sleep",
            "a slim image",
            command=["unshare", "--map-root-user", "--mount", "sh", "-c", ENTER_IMAGE, "sh", root, "/application"],
            CALL_URL=self.plaintext,
            OTEL_EXPORTER_OTLP_ENDPOINT=self.plaintext,
            OTEL_EXPORTER_OTLP_PROTOCOL="http/protobuf",
            OTEL_METRIC_EXPORT_INTERVAL="100",
        )
        self.report("its metrics are exported", any(path == "/v1/metrics" for path, _ in posted), posted)
        if "embedded" not in self.features:
            command = [str(self.quorate), "job", "list", "--output", "json", "--endpoint", f"http://127.0.0.1:{PORT_BASE + 1}"]
            jobs = subprocess.check_output(command, text=True)
            job = jobs.partition(f"/{name}/")[2]
            self.report("its job has the host name", f"{socket.gethostname()}[" in job, jobs)

    def test_stack(self) -> None:
        clients = "{0}:sqlx {0}:aws {0}:axum {0}:reqwest"
        self.expect(clients.format("before") + " " + clients.format("running") + " running:redis")
        for phase in ("before", "wiring"):
            posted.clear()
            self.expect(f"{phase}:subscriber running:spans")
            spans = b"".join(body for path, body in posted if path == "/own/v1/traces")
            for name in (b"span-of-tracing", b"span-of-opentelemetry", b"http.route"):
                self.report(f"its exporter sends {name.decode()}", name in spans, spans)
        self.expect("before:subscriber telemetry", error="remove it, or `.telemetry()`")

    def expect(
        self, steps: str, claim: str | None = None, error: str | None = None, command: Sequence[str | Path] = (), **variables: str
    ) -> str:
        """Runs the application, which must succeed, or else fail with `error`. Returns the name of the service."""
        name = f"application-{next(self.numbers)}"
        environment = {
            "PATH": os.environ["PATH"],
            "SPRING_APPLICATION_NAME": name,
            "SERVER_ADDRESS": "127.0.0.1",
            "SERVER_PORT": str(PORT_BASE + 90),
            "MANAGEMENT_SERVER_PORT": "-1",
            "QUORATE_JOBS_FINISH_CRON": "* * * * * *",
            "QUORATE_JOBS_FINISH_ZONE": "Europe/Berlin",
            "HTTP_URL": self.https if self.has_tls else self.plaintext,
            "REDIS_URL": self.redis,
            "POSTGRES_URL": self.postgres,
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        if not command:
            environment["SSL_CERT_FILE"] = self.ca
        if "embedded" in self.features:
            environment |= {
                "QUORATE_MEMBER_ID": "1",
                "QUORATE_MEMBER_ENSEMBLE": f"1=127.0.0.1:{PORT_BASE + 91}",
                "QUORATE_MEMBER_PEERADDR": f"127.0.0.1:{PORT_BASE + 91}",
                "QUORATE_MEMBER_CLIENTADDR": f"127.0.0.1:{PORT_BASE + 92}",
                "QUORATE_MEMBER_DATADIR": "/data/member" if command else str(self.directory / name),
            }
        else:
            environment["QUORATE_ENDPOINT"] = f"http://127.0.0.1:{PORT_BASE + 1}"
        command = [*(command or [TARGET / "debug/application"]), *steps.split()]
        with contextlib.ExitStack() as stack:
            if "embedded" in self.features:
                endpoint = f"--endpoint=127.0.0.1:{PORT_BASE + 92}"
                stack.enter_context(Process(self.directory / "init.log", self.quorate, "init", endpoint, "--wait=60s", env={}))
            code, output = run(command, environment | variables, self.directory)
        holds = code != 0 and error in output if error else code == 0 and "finished" in output
        self.report((claim or steps) + (f" fails with {error}" if error else ""), holds, output)
        return name

    def report(self, claim: str, holds: bool, details: object) -> None:
        print("ok    " if holds else "FAILED", claim, flush=True)
        if not holds:
            self.failures += 1
            print(str(details)[-1500:], flush=True)


def run(command: Sequence[str | Path], environment: dict[str, str], directory: Path) -> tuple[int, str]:
    """Returns the exit code and output. A process that hosts a member outlives a failed start, so it is killed."""
    with subprocess.Popen(command, env=environment, cwd=directory, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        assert process.stdout is not None
        limit = threading.Timer(60, process.kill)
        limit.start()
        output = ""
        for line in process.stdout:
            output += line
            if "its member keeps running" in line:
                process.kill()
        limit.cancel()
    return process.returncode, output


def main(binary: str, *builds: str) -> None:
    quorate = Path(binary).resolve()
    command = [str(quorate), "dev", "--members", "1", "--port-base", str(PORT_BASE)]
    with tempfile.TemporaryDirectory() as directory, Process(Path(directory, "dev.log"), *command, env=os.environ | {"TMPDIR": directory}):
        matrix = Matrix(quorate, Path(directory))
        for build in builds or BUILDS:
            matrix.test(build)
    sys.exit(f"{matrix.failures} checks failed" if matrix.failures else 0)


if __name__ == "__main__":
    main(*sys.argv[1:])
