"""A certificate that is added to --tls-crl loses its connections and its locks, and no other client does."""

import contextlib
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from launcher import eventually

from .. import nodes
from ..certificates import Authority, P384Authority
from ..contenders import Rust
from ..http_api import Caller
from ..server import GIB, LONG_SESSIONS, Server
from ..testbed import Testbed
from ..zookeeper import Session, exists

LISTENERS = ("client", "zookeeper", "http", "feed")
# The file is polled every 5 s, and each connection is checked every 5 s.
CLOSED_WITHIN = 12
EXIT_LOCK_LOST = 8
MANY_CLIENTS = 5_000


class Tenant:
    """Runs an observer, holds a lock over each protocol, and keeps idle connections."""

    def __init__(self, member: Server, authority: Authority, name: str) -> None:
        self._member = member
        self._locks = [f"/locks/{name}-{protocol}" for protocol in ("grpc", "zookeeper", "http")]
        for lock in self._locks:
            member.run("create", "-p", lock)
        grpc_lock, zookeeper_lock, http_lock = self._locks

        self.observer_identity = authority.issue(f"{name}-observer", "--observer", "--host=127.0.0.1")
        self.observer = Server(member.bed, *self.observer_identity.flags(), upstream=member).start()
        self.identity = authority.issue(name)
        self.holder = Rust(member, grpc_lock, *self.identity.client_flags(member))
        self.holder.acquire()

        tls = self.identity.context()
        self.idle_session = Session(member, tls)
        self.idle_caller = Caller(member, tls)
        self.idle_caller.call("services")
        session = Session(member, tls, timeout_ms=10_000)
        session.apply(nodes.contender(zookeeper_lock))
        caller = Caller(member, tls)
        lock_id = caller.call("locks/acquire", path=http_lock)["id"]

        pool = member.bed.enter_context(ThreadPoolExecutor())
        self._stop = threading.Event()
        member.bed.callback(self._stop.set)
        self.heartbeats = [
            pool.submit(self._repeat_until_disconnected, lambda: session.apply(exists("/"))),
            pool.submit(self._repeat_until_disconnected, lambda: caller.call("locks/renew", id=lock_id, wait_ms=1000)),
        ]

    def held_locks(self) -> int:
        return sum(bool(self._member.run("ls", lock).strip()) for lock in self._locks)

    def _repeat_until_disconnected(self, request: Callable[[], object]) -> None:
        with contextlib.suppress(OSError):
            while not self._stop.wait(0.2):
                request()


def revoked_certificate_loses_access(bed: Testbed) -> None:
    authority = Authority(bed)
    member = Server(bed, LONG_SESSIONS, f"--tls-authority={authority.file}", f"--tls-crl={authority.crl}").start()
    kept = Tenant(member, authority, "kept")
    of_one_tenant = _connections(member)
    revoked = Tenant(member, authority, "revoked")
    assert all(count > of_one_tenant[listener] for listener, count in _connections(member).items())
    assert revoked.held_locks() == 3

    authority.revoke(revoked.identity, revoked.observer_identity)
    started = time.monotonic()
    eventually("the revoked connections are closed", lambda: _connections(member) == of_one_tenant, within=CLOSED_WITHIN)
    print(f"the connections were closed after {time.monotonic() - started:.1f} s")
    eventually("the revoked client's locks are free", lambda: revoked.held_locks() == 0, within=20, interval=0.5)
    print(f"the locks were free after {time.monotonic() - started:.1f} s")
    assert revoked.holder.driver.child.wait(20) == EXIT_LOCK_LOST
    eventually("the revoked observer is not ready", lambda: not revoked.observer.is_ready())

    assert kept.held_locks() == 3
    assert not any(heartbeat.done() for heartbeat in kept.heartbeats), "the other client lost a connection"
    assert member.metric("quorate_session_attached_total", "resumed") == 0, "the other client had to reconnect"
    assert kept.observer.is_ready()
    assert kept.observer.metric("quorate_upstream_changes_total") == 1, "the other observer had to reconnect"
    kept.idle_session.apply(exists("/"))
    kept.idle_caller.call("services")
    kept.holder.release()


def reload_with_many_clients(bed: Testbed) -> None:
    root = P384Authority(bed, "root")
    team = P384Authority(bed, "team", root)
    crl = bed.new_path("crl.pem")

    def publish_crls() -> None:
        draft = crl.with_suffix(".new")
        draft.write_text(root.new_crl() + team.new_crl())
        draft.replace(crl)

    publish_crls()
    member = Server(bed, LONG_SESSIONS, *root.issue("member").flags(), f"--tls-crl={crl}", memory_limit=4 * GIB).start()
    tls = team.issue("client").context()
    with ThreadPoolExecutor(8) as pool:
        sessions = list(pool.map(lambda _: Session(member, tls), range(MANY_CLIENTS)))
    member.end_step("connecting")

    team.revoke(team.issue("other").certificate)
    publish_crls()
    eventually("the member reloads the list", lambda: "reloaded TLS certificates" in member.log.read_text())
    time.sleep(CLOSED_WITHIN / 2)
    member.end_step("a list that revokes none of the clients")
    for session in sessions:
        session.apply(exists("/"))

    root.revoke(team.certificate)
    publish_crls()
    started = time.monotonic()
    eventually("all connections are closed", lambda: member.metric("quorate_connections", "zookeeper") == 0, within=120, interval=0.5)
    print(f"the connections were closed after {time.monotonic() - started:.1f} s")
    member.end_step("a list that revokes their CA")


def _connections(member: Server) -> dict[str, int]:
    return {listener: member.metric("quorate_connections", listener) for listener in LISTENERS}
