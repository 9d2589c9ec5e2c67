"""Members that start in turn with the deployment guide's settings wait for `quorate init`, and get the highest feature level."""

import json
import shlex
import ssl
from pathlib import Path

from launcher import eventually

from .containers import Container, engine, get, new_address
from .hosts import ENDPOINT_NAME, documented, member_command
from .image import create_keys
from .tools import say

MEMBERS = [1, 2, 3]


def check(image: Path) -> None:
    with engine(image) as host:
        keys = create_keys(host)
        members = {}
        for member in MEMBERS:
            name = f"q{member}"
            members[name] = Container(new_address(), arguments(member), {}, {"/keys": keys, "/var/lib/quorate": host.volume(name)})
            host.publish(members[name].address, [name])

        host.start("q1", members["q1"])
        host.start("q2", members["q2"])
        log = host.directory / "q1.log"
        eventually("the log names the next command", lambda: "quorate init" in log.read_text())
        credentials = ["--tls-ca=/keys/ca.pem", "--tls-cert=/keys/operator.pem", "--tls-key=/keys/operator-key.pem"]
        init = shlex.split(documented("deploying.md", "quorate init"))[1:]
        host.start("init", Container(new_address(), [*init, "--endpoint=https://q1:7101", *credentials], {}, {"/keys": keys}))
        host.start("q3", members["q3"])
        assert host.wait("init") == 0, "`quorate init` did not wait for the third member"

        tls = ssl.create_default_context(cafile=keys / "ca.pem")
        tls.load_cert_chain(keys / "operator.pem", keys / "operator-key.pem")

        def read(name: str, path: str) -> str:
            return get(members[name].address, 7301, path, tls, ENDPOINT_NAME)

        def level() -> int:
            return max(int(json.loads(read(name, "/api/v1/status"))["level"]) for name in members)

        eventually("all members are ready", lambda: [read(name, "/readyz") for name in members])
        initial = level()
        finish = Container(new_address(), ["upgrade", "finish", "--endpoint=https://q1:7101", *credentials], {}, {"/keys": keys})
        eventually("the level is the highest", lambda: host.run(finish))
        assert initial == level(), f"the ensemble bootstrapped at feature level {initial} instead of {level()}"
        say("bootstrap: members that start in turn have the highest feature level")


def arguments(member: int) -> list[str]:
    command = member_command(member)
    return shlex.split(command.replace("10.0.0.", "q").replace("authority.pem", "/keys/authority.pem"))[1:]
