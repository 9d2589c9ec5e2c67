"""Reports, searches and operations on a member with 4 GiB, none of which may stall its thread.

Each kind of data is close to the input limit of one view, because larger data is refused without being read.
"""

import json
import socket

from deploy_checks.tools import TIMEOUT
from launcher import eventually

from .. import backups, dns, nodes
from ..filling import fill_tree
from ..http_api import Caller
from ..server import GIB, KIB, LONG_SESSIONS, SUPERUSER, Server
from ..testbed import Testbed
from ..zookeeper import Session, create, exists

INSTANCES = 60_000
SETTINGS = 120_000
REPLICA_REPORTS = 100
SESSIONS = 5_000
LOCKS = 15_000
JOBS = 10_000
CHILDREN = 300_000

GATEWAY_ROUTES = (
    "/api/v1/services?limit=10000",
    "/api/v1/instances?at=web&limit=10000",
    "/api/v1/config?at=web&limit=10000",
    "/api/v1/config/keys?at=web",
    "/api/v1/config/contexts?at=web",
    "/api/v1/config/applications",
    "/api/v1/config/replicas?at=web&limit=10000",
    "/api/v1/config/history?at=web",
    "/api/v1/locks?q=order&limit=10000",
    "/api/v1/jobs?q=job&limit=10000",
    "/api/v1/sessions",
    "/api/v1/sessions/details?limit=10000",
    "/api/v1/overview",
    "/api/v1/status",
    "/api/v1/usage/load?limit=1000",
    "/api/v1/usage/space?at=/wide&limit=1000",
    "/api/v1/nodes?at=/wide",
    "/api/v1/nodes/children?at=/wide&limit=1000",
    "/api/v1/search?q=absent",
    "/api/v1/search?q=/wide/1",
    "/v1/catalog/nodes",
    "/v1/catalog/services",
    "/v1/catalog/service/web",
    "/v1/health/service/web",
    "/v1/health/checks/web",
    "/v1/health/state/any",
    "/v1/agent/services",
    "/v1/agent/checks",
)
ADMIN_ROUTES = ("/metrics", "/api/v1/status", "/api/v1/sessions", "/readyz?verbose")
COMMANDS = ("status", "top", "du /", "ls /wide", "session list", "locks list", "service list", "job list")
WORDS = ("srvr", "stat", "mntr", "cons", "dump", "wchs", "wchc", "wchp", "conf", "dirs", "hash")


def gateway(bed: Testbed) -> None:
    member = _full_member(bed)
    for route in GATEWAY_ROUTES:
        _read(member, "http", route)
    caller = Caller(member)
    largest = max(json.loads(member.get("http", "/api/v1/sessions")[1])["sessions"], key=lambda session: session["ephemerals"])
    _read(member, "http", f"/api/v1/session?at={largest['id']}")
    for record_type in (dns.A, dns.SRV):
        assert dns.count_answers(member, "web", record_type)
    member.end_step("DNS")

    index = caller.call("config?at=web")["index"]
    caller.call("config", application="web", changes=[{"key": f"key-{number}", "value": "new"} for number in range(1_000)])
    caller.call(f"config?at=web&index={index}")
    member.end_step("an edit of settings")
    _change_policy(member)


def administration(bed: Testbed) -> None:
    member = _full_member(bed)
    for route in ADMIN_ROUTES:
        _read(member, "admin", route)
    for command in COMMANDS:
        member.run(*command.split(), "--auth", SUPERUSER)
        member.end_step(f"quorate {command}")
    for word in WORDS:
        with socket.create_connection(("127.0.0.1", member.ports["zookeeper"]), TIMEOUT) as connection, connection.makefile() as reader:
            connection.sendall(word.encode())
            assert "is not executed" not in reader.read()
        member.end_step(word)
    backups.save(member)
    member.end_step("a backup")
    _change_policy(member)
    Server(bed, upstream=member, memory_limit=member.memory_limit).start().end_step("a new observer")
    member.end_step("a new observer")
    member.restart()
    member.end_step("a restart")


def expiry(bed: Testbed) -> None:
    member = Server(bed, memory_limit=4 * GIB).start()
    Session(member).apply(create("/services"), create("/services/web"))
    for number in range(SESSIONS):
        Session(member, timeout_ms=30_000).apply(*(nodes.instance("web", 10 * number + own) for own in range(10)))
    member.end_step("filling")
    # A new leader renews all sessions, so they expire together.
    member.restart()
    eventually("the sessions expire", lambda: not member.run("ls", "/services/web"), within=90, interval=2)
    member.end_step("the expiry of all sessions")


def replay(bed: Testbed) -> None:
    member = Server(bed, LONG_SESSIONS, memory_limit=4 * GIB).start()
    Session(member).apply(create("/wide"), *(create(f"/wide/{number}") for number in range(CHILDREN)))
    member.end_step("filling")
    assert "snapshot written" not in member.log.read_text(), "the restart would not replay the whole log"
    member.restart()
    member.end_step("the replay of the log")


def _full_member(bed: Testbed) -> Server:
    member = Server(bed, LONG_SESSIONS, "--four-letter-words=*", memory_limit=4 * GIB).start()
    session = Session(member)
    roots = ("/services", "/config", "/config-status")
    session.apply(*map(create, (*roots, *(f"{root}/web" for root in roots), "/locks", "/jobs", "/wide")))
    session.apply(*(nodes.instance("web", number) for number in range(INSTANCES)))
    session.apply(*(create(f"/config/web/key-{number}", b"value") for number in range(SETTINGS)))
    session.apply(*(nodes.settings_report("web") for _ in range(REPLICA_REPORTS)))
    session.apply(*(nodes.overdue_job(f"job-{number}") for number in range(JOBS)))
    session.apply(*(create(f"/wide/{number}") for number in range(CHILDREN)))
    session.apply(*(exists(f"/wide/{number}", watch=True) for number in range(CHILDREN)))
    locks = [f"/locks/order-{number}" for number in range(LOCKS)]
    session.apply(*map(create, locks))
    for number in range(SESSIONS):
        Session(member).apply(*map(nodes.contender, locks[number::SESSIONS]))
    fill_tree(member, 16 * KIB)
    member.end_step("filling")
    return member


def _read(member: Server, listener: str, route: str) -> None:
    def succeeds() -> bool:
        status, body = member.get(listener, route)
        # On a busy machine, a large view can time out while it loads.
        assert status in (200, 503), f"{route}: status {status}: {body[:300]}"
        return status == 200

    eventually(f"{route} succeeds", succeeds)
    member.end_step(route)


def _change_policy(member: Server) -> None:
    """Discards all views, and checks the permission of all watches again."""
    policy = member.bed.new_path("policy.toml")
    policy.write_text('mode = "on"\n[all]\nwho = ["anyone"]\nread = ["/services"]\n')
    member.run("access", "apply", policy, "--auth", SUPERUSER)
    member.end_step("a change of the access policy")
