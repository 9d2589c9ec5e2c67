"""How the background thread coexists with gevent, forks, signals and the application's logging."""

import logging
import sys
import textwrap
import time

import pytest
from processes import Programs, Sidecar, line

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


