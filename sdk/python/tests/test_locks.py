"""Blocking locks and elections, and what both kinds of callers share."""

import contextlib
import decimal
import signal
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from processes import Programs, Sidecar, eventually, free_port, line

import quorate
from quorate import Client
from quorate._runtime import now


def token_of(lock: quorate.Lock) -> int:
    with lock:
        return lock.token


@pytest.mark.parametrize(
    ("key", "name"),
    [
        # The cases of recipes/src/lock/key.rs.
        ("Order_42-a", "Order_42-a"),
        ("", "%"),
        ("%", "%25"),
        ("..", "%2E%2E"),
        ("7/a b\0", "7%2Fa%20b%00"),
        ("😀", "%F0%9F%98%80"),
        ("a" * 255, "a" * 255),
        ("a" * 256, "%sha256-02d7160d77e18c6447be80c2e355c7ed4388545271702c50253b0914c65ce5fe"),
        ("~" * 255, "%7E" * 255),
        (-42, "-42"),
        (uuid.UUID(int=1), "00000000-0000-0000-0000-000000000001"),
    ],
    ids=range(11),
)
def test_keys_have_the_nodes_that_rust_uses(client: Client, sidecar: Sidecar, key: Any, name: str) -> None:
    with client.lock("keys", key) as lock:
        eventually(lambda: sidecar.queue(f"/locks/keys/{name}") == [lock.token])


def test_invalid_arguments_are_rejected(client: Client) -> None:
    key: Any
    for key in (None, True, 1.0, b"a"):
        with pytest.raises(TypeError):
            client.lock("keys", key)
    with pytest.raises(ValueError, match="ttl=0"):
        client.lock("keys", ttl=0)
    with pytest.raises(quorate.LockRejectedError, match="path") as rejected:
        token_of(client.lock("/a//b"))
    assert (rejected.value.status, rejected.value.retryable) == (500, False)


def test_lock_is_exclusive_and_not_reentrant(client: Client, sidecar: Sidecar, path: str) -> None:
    with ThreadPoolExecutor() as pool, client.lock(path) as lock:
        for wait in (0, 0.2):
            busy = pool.submit(token_of, client.lock(path, wait=wait)).exception()
            assert isinstance(busy, quorate.LockBusyError) and (busy.kind, busy.status, busy.retryable) == ("busy", 409, True)
        with pytest.raises(quorate.LockNestedError):
            token_of(client.lock(path))
        with pytest.raises(RuntimeError, match="twice"):
            token_of(lock)
        assert lock.held
    assert not lock.held and lock.lost_reason is None
    assert token_of(client.lock(path, wait=30)) > lock.token


def test_reading_held_during_the_grant_does_not_lose_the_lock(
    client: Client, sidecar: Sidecar, path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    earlier = sidecar.post("locks/acquire", path=path, ttl_ms=40_000)
    lock, reader, finish = client.lock(path, wait=30), threading.current_thread(), threading.Event()

    def hold() -> None:
        with lock:
            finish.wait(60)

    def clock_that_waits_for_the_grant() -> float:
        if threading.current_thread() is reader and not lock.token:
            sidecar.post("locks/release", id=earlier["id"])
            eventually(lambda: lock.token)
        return now()

    with ThreadPoolExecutor() as pool:
        holder = pool.submit(hold)
        sidecar.wait_for_queue(path, 2)
        monkeypatch.setattr("quorate._lease.now", clock_that_waits_for_the_grant)
        reason = lock.lost_reason
        finish.set()
        assert (reason, holder.exception()) == (None, None)


def test_times_can_be_decimals(client: Client, path: str) -> None:
    seconds: Any = decimal.Decimal(30)
    assert token_of(client.lock(path, wait=seconds, ttl=seconds)) > 0


def test_missing_sidecar_is_unavailable() -> None:
    with pytest.raises(quorate.LockUnavailableError) as error:
        token_of(Client(f"127.0.0.1:{free_port()}").lock("a", wait=0.2))
    assert (error.value.status, error.value.retryable) == (503, True)


def test_shortened_ttl_is_visible(client: Client, path: str, caplog: pytest.LogCaptureFixture) -> None:
    with client.lock(path, ttl=300) as lock:
        assert lock.remaining <= lock.ttl == 40
    assert "from 300 s to 40 s" in caplog.text


@pytest.mark.parametrize("ending", ["sleeps", "returns", "raises"])
def test_loss_is_reported_however_the_body_ends(client: Client, sidecar: Sidecar, path: str, ending: str) -> None:
    with pytest.raises(quorate.LockLostError) as lost, client.lock(path) as lock:
        sidecar.evict(path)
        if ending == "sleeps":
            lock.sleep(60)
            pytest.fail("the sleep was not interrupted")
        eventually(lambda: not lock.held)
        if ending == "raises":
            raise KeyError
    assert (lost.value.kind, lost.value.reason, lost.value.status) == ("interrupted", "evicted", 504)
    assert isinstance(lost.value.__cause__, KeyError) == (ending == "raises")


def test_eviction_just_before_the_release_is_reported(client: Client, sidecar: Sidecar, path: str) -> None:
    with pytest.raises(quorate.LockLostError), client.lock(path):
        sidecar.evict(path)


def test_lock_is_lost_at_its_deadline_while_the_sidecar_hangs(own_sidecar: Sidecar) -> None:
    with pytest.raises(quorate.LockLostError, match="expired"), Client(own_sidecar.address).lock("a", ttl=2) as lock:
        own_sidecar.process.send_signal(signal.SIGSTOP)
        time.sleep(lock.ttl)
        is_held = lock.held
    assert not is_held


@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGKILL])
def test_holder_and_waiter_survive_a_restart(own_sidecar: Sidecar, how: signal.Signals) -> None:
    client = Client(own_sidecar.address)
    with ThreadPoolExecutor() as pool:
        with client.lock("a", ttl=30) as lock:
            waiter = pool.submit(token_of, client.lock("a", wait=60, ttl=30))
            own_sidecar.wait_for_queue("/locks/a", 2)
            queue = own_sidecar.queue("/locks/a")
            own_sidecar.stop(how)
            deadline = time.monotonic() + lock.remaining
            own_sidecar.start()
            eventually(lambda: time.monotonic() + lock.remaining > deadline + 0.1)
        assert [lock.token, waiter.result()] == queue


def test_ctrl_c_leaves_the_queue_and_releases(client: Client, sidecar: Sidecar, programs: Programs, path: str) -> None:
    source = f"""
        with client.lock({path!r}, wait=None, ttl=40):
            print("holding")
            time.sleep(600)
    """
    holder = programs.python(source)
    assert line(holder) == "holding"
    waiter = programs.python(source)
    sidecar.wait_for_queue(path, 2)
    for program, left in ((waiter, 1), (holder, 0)):
        program.send_signal(signal.SIGINT)
        assert program.wait() == -signal.SIGINT
        sidecar.wait_for_queue(path, left)


def test_followers_see_the_leader(client: Client, sidecar: Sidecar, path: str) -> None:
    resign = threading.Event()

    def follow() -> None:
        with client.lead(path, name="second"):
            resign.wait(60)

    with client.election(path) as election, ThreadPoolExecutor() as pool, contextlib.ExitStack() as cleanup:
        cleanup.callback(resign.set)
        assert not election.leader
        with client.lead(path, name="first", address="http://first") as first:
            pool.submit(follow)
            sidecar.wait_for_queue(path, 2)
            eventually(lambda: (leader := election.leader) and (leader.token, leader.address) == (first.token, "http://first"))
        eventually(lambda: (leader := election.leader) and leader.name == "second")
        resign.set()
        eventually(lambda: election.leader is None)


def test_forked_child_has_its_own_connections_and_leaves_the_parent_intact(sidecar: Sidecar, programs: Programs, path: str) -> None:
    sidecar.set("forked", {"a": "1"})
    program = programs.python(f"""
        import gc
        settings = client.settings("forked").start()
        with client.lock({path!r}, ttl=40) as lock:
            if os.fork() == 0:
                gc.collect()
                print("child holds", lock.held)
                input()
                with client.lock({path!r}, "child"):
                    print("child reads", settings.get("a"))
                sys.exit()
            os.wait()
            print("parent holds", lock.held)
            input()
    """)
    assert line(program) == "child holds False"
    sidecar.set("forked", {"a": "2"})
    eventually(lambda: sidecar.get("config", "forked")["settings"][0]["value"] == "2")
    print(file=program.stdin, flush=True)
    assert [line(program), line(program)] == ["child reads 2", "parent holds True"]
    assert len(sidecar.queue(path)) == 1
    program.communicate("\n")
    assert program.returncode == 0
    sidecar.wait_for_queue(path, 0)


def test_renewals_leave_most_of_the_ttl_for_an_outage(client: Client, path: str) -> None:
    with client.lock(path, ttl=20) as lock:
        for _ in range(90):
            lock.sleep(0.1)
            assert lock.remaining > 11
