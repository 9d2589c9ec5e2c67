"""How the background thread coexists with gevent, forks, signals and the application's logging."""

import logging
import signal
import sys
import textwrap
import time
from pathlib import Path

import pytest
from processes import Programs, Sidecar, cli, eventually, line

from quorate import Client

PATCH = "from gevent import monkey; monkey.patch_all()\n"
IMPORT = "import asyncio, ctypes, gevent, os, quorate, time\n"


def run_with_gevent(programs: Programs, source: str, prelude: str = PATCH + IMPORT) -> list[str]:
    script = f"{prelude}client = quorate.Client()\n{textwrap.dedent(source)}"
    program = programs.start(sys.executable, "-uc", script, QUORATE_HTTP=programs.sidecar.address.replace("127.0.0.1", "localhost"))
    output, _ = program.communicate()
    assert program.returncode == 0
    return output.splitlines()


@pytest.mark.parametrize("prelude", [PATCH + IMPORT, IMPORT + PATCH], ids=["patched-first", "imported-first"])
def test_gevent_neither_sees_the_loop_nor_delays_renewals(programs: Programs, path: str, prelude: str) -> None:
    source = f"""
        with client.lock({path!r}, ttl=3) as lock:
            ctypes.CDLL(None).sleep(4)
            print(lock.held, gevent.spawn(asyncio._get_running_loop).get())
    """
    assert run_with_gevent(programs, source, prelude) == ["True None"]


def test_waiting_greenlet_lets_the_holder_run(programs: Programs, path: str) -> None:
    source = f"""
        def work():
            with client.lock({path!r}, wait=20) as lock:
                print("start")
                lock.sleep(0.05)
                print("end")
        gevent.joinall([gevent.spawn(work) for _ in range(10)], raise_error=True)
    """
    assert run_with_gevent(programs, source) == ["start", "end"] * 10


def test_gevent_timeout_interrupts_a_wait(programs: Programs, path: str) -> None:
    source = f"""
        try:
            with client.lock({path!r}) as lock, gevent.Timeout(0.1, TimeoutError):
                lock.sleep(5)
        except TimeoutError:
            print("timed out")
    """
    assert run_with_gevent(programs, source) == ["timed out"]


@pytest.mark.parametrize("prelude", [PATCH + IMPORT, IMPORT + PATCH], ids=["patched-first", "imported-first"])
def test_tls_works_under_gevent(programs: Programs, tmp_path: Path, prelude: str) -> None:
    cli(tmp_path, "tls", "init")
    cli(tmp_path, "tls", "issue", "web")
    with Sidecar(tmp_path, "--tls-authority", "authority.pem") as sidecar:
        source = f"""
            os.chdir({str(tmp_path)!r})
            client = quorate.Client("https://{sidecar.address}", tls_ca="ca.pem", tls_cert="web.pem", tls_key="web-key.pem")
            with client.lock("a") as lock:
                print(lock.held)
        """
        assert run_with_gevent(programs, source, prelude) == ["True"]


def test_forked_child_under_gevent_does_not_run_the_jobs_of_its_parent(programs: Programs) -> None:
    source = """
        client.register("gevent-fork", 80, checks=[{"ttl_ms": 1000}]).start()
        if os.fork() == 0:
            quorate._sidecar.Sidecar.request = lambda *_: print("the child sends a request")
            time.sleep(2)
            os._exit(0)
        os.wait()
    """
    assert run_with_gevent(programs, source) == []


def test_no_thread_of_a_forked_child_reads_the_state_of_its_parent(sidecar: Sidecar, programs: Programs) -> None:
    sidecar.set("fork-threads", {"a": "parent"})
    program = programs.python("""
        from concurrent.futures import ThreadPoolExecutor
        import threading
        settings = client.settings("fork-threads").start()
        if os.fork() == 0:
            print("forked")
            input()
            barrier = threading.Barrier(8)
            def read(_):
                barrier.wait()
                return settings.get("a")
            print(*set(ThreadPoolExecutor(8).map(read, range(8))), len(quorate._runtime.runtime().jobs))
            sys.exit()
        os.wait()
    """)
    assert line(program) == "forked"
    sidecar.set("fork-threads", {"a": "child"})
    eventually(lambda: sidecar.get("config", "fork-threads")["settings"][0]["value"] == "child")
    assert program.communicate("\n")[0] == "child 1\n"


@pytest.mark.parametrize("failure", [RuntimeError, SystemExit])
def test_failing_log_filter_does_not_stop_renewals(
    own_sidecar: Sidecar, failure: type[BaseException], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def fail(_: logging.LogRecord) -> bool:
        raise failure

    monkeypatch.setattr(logging.getLogger("quorate"), "filters", [fail])
    with Client(own_sidecar.address).lock("a", ttl=20) as lock:
        own_sidecar.stop(signal.SIGKILL)
        eventually(lambda: "quorate: cannot log" in capsys.readouterr().err)
        deadline = time.monotonic() + lock.remaining
        own_sidecar.start()
        eventually(lambda: time.monotonic() + lock.remaining > deadline + 0.1)
