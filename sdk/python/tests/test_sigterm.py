"""How a process leaves discovery and resigns when it receives SIGTERM."""

import signal
import time

import pytest
from processes import Programs, Sidecar, eventually, line

from quorate import Client

HANDLE = 'signal.signal(signal.SIGTERM, lambda *_: print("handled"))'
# The class and its method are defined outside Uvicorn, as in an application that customizes its server.
SERVE = (
    "import uvicorn; server = type('Custom', (uvicorn.Server,), {'handle_exit': lambda *_: print('handled')})(None); "
    "signal.signal(signal.SIGTERM, server.handle_exit)"
)
REGISTER = "client.register(os.environ['SERVICE'], 80, checks=[], drain=0.5).start()"


@pytest.mark.parametrize(
    ("service", "steps"),
    [("worker", f"{SERVE}; {REGISTER}"), ("preloaded", f"{REGISTER}; {SERVE}; os.fork() or os._exit(0)")],
    ids=["worker", "preloaded"],
)
def test_instance_leaves_and_drains_before_the_server_sees_the_signal(
    sidecar: Sidecar, programs: Programs, service: str, steps: str
) -> None:
    # Python runs no handler for a signal that arrives just before a blocking call until that call returns.
    wait = "import select; any(select.select([0], [], [], 5)[0] for _ in range(60))"
    program = programs.python(f"{steps}; print('ready'); {wait}", SERVICE=service)
    assert line(program) == "ready"
    signalled = time.monotonic()
    program.terminate()
    assert line(program) == "handled"
    assert time.monotonic() - signalled >= 0.5
    assert sidecar.instances(service) == []
    assert program.communicate("\n")[0] == ""


def test_own_handler_has_run_when_pause_returns(sidecar: Sidecar, programs: Programs) -> None:
    program = programs.python(f"""
        import threading
        {HANDLE}
        client.register("paused", 80, checks=[], drain=600).start()
        threading.Timer(1, signal.pthread_kill, [threading.get_ident(), signal.SIGTERM]).start()
        signal.pause()
        print("resumed")
    """)
    assert program.communicate()[0].split() == ["handled", "resumed"]
    assert sidecar.instances("paused") == []


def test_new_registration_does_not_delay_the_signal_again(programs: Programs) -> None:
    program = programs.python(f"""
        {SERVE}
        client.register("before-the-signal", 80, checks=[], drain=2).start()
        signal.raise_signal(signal.SIGTERM)
        client.register("after-the-signal", 80, checks=[], drain=600).start()
        time.sleep(600)
    """)
    assert line(program) == "handled"


def test_event_loop_sees_the_signal_once(sidecar: Sidecar, programs: Programs) -> None:
    program = programs.python("""
        async def main():
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, print, "handled")
            async with client.register("loop-handler", 80, checks=[], drain=0):
                os.kill(os.getpid(), signal.SIGTERM)
                await asyncio.sleep(1)
                print("waited")
                input()
        asyncio.run(main())
    """)
    assert [line(program), line(program)] == ["handled", "waited"]
    eventually(lambda: not sidecar.instances("loop-handler"))


def test_registration_without_a_drain_ignores_the_signal(sidecar: Sidecar, programs: Programs) -> None:
    program = programs.python(f"{HANDLE}; client.register('no-drain', 80, checks=[], drain=None).start(); print('ready'); input()")
    assert line(program) == "ready"
    eventually(lambda: sidecar.instances("no-drain"))
    program.terminate()
    assert line(program) == "handled"
    assert sidecar.instances("no-drain")


def test_default_action_is_kept(programs: Programs) -> None:
    program = programs.python(f"{REGISTER}; print('ready'); input()", SERVICE="default-action")
    assert line(program) == "ready"
    program.terminate()
    assert program.wait() == -signal.SIGTERM


@pytest.mark.parametrize("interrupts", [False, True])
@pytest.mark.parametrize(
    "steps", ["{handle}; {register}", "{register}; {handle}; os.fork() or os._exit(0)"], ids=["worker", "preloaded"]
)
def test_signal_interrupts_native_calls_only_if_it_did_before(programs: Programs, steps: str, interrupts: bool) -> None:
    handle = f"signal.signal(signal.SIGTERM, lambda *_: None); signal.siginterrupt(signal.SIGTERM, {interrupts})"
    program = programs.python(
        f"""
        import ctypes, threading
        {steps.format(handle=handle, register=REGISTER)}
        reader, writer = os.pipe()
        returned = threading.Event()

        def disturb(thread):
            # Several signals, so that one arrives during the call. Only an interruption ends the longer series.
            for _ in range({600 if interrupts else 10}):
                if not returned.wait(0.1):
                    signal.pthread_kill(thread, signal.SIGTERM)
            os.write(writer, b"x")

        threading.Thread(target=disturb, args=[threading.get_ident()]).start()
        print(ctypes.CDLL(None).read(reader, ctypes.create_string_buffer(1), 1))
        returned.set()
        """,
        SERVICE="native-call",
    )
    assert line(program) == ("-1" if interrupts else "1")


def test_native_handler_in_front_of_the_python_handler_is_kept(sidecar: Sidecar, programs: Programs) -> None:
    program = programs.python(f"""
        import faulthandler
        {HANDLE}
        faulthandler.register(signal.SIGTERM, sys.stdout, all_threads=False, chain=True)
        client.register("native-handler", 80, checks=[]).start()
        signal.raise_signal(signal.SIGTERM)
        input()
    """)
    assert line(program).startswith("Stack")
    eventually(lambda: line(program) == "handled")
    eventually(lambda: not sidecar.instances("native-handler"))


def test_registration_works_without_ctypes(sidecar: Sidecar, programs: Programs) -> None:
    program = programs.python(f"""
        sys.modules["ctypes"] = None
        {HANDLE}
        client.register("no-ctypes", 80, checks=[]).start()
        signal.raise_signal(signal.SIGTERM)
        input()
    """)
    assert line(program) == "handled"
    eventually(lambda: not sidecar.instances("no-ctypes"))


@pytest.mark.parametrize("drain", [-1, float("inf"), float("nan")])
def test_invalid_drain_is_rejected(client: Client, drain: float) -> None:
    with pytest.raises(ValueError, match="invalid drain"):
        client.register("a", 80, drain=drain)


def test_leader_that_exits_on_sigterm_resigns(sidecar: Sidecar, programs: Programs, path: str) -> None:
    program = programs.python(f"""
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
        with client.lead({path!r}, ttl=40) as leadership:
            print("leading")
            leadership.sleep(600)
    """)
    assert line(program) == "leading"
    program.terminate()
    assert program.wait() == 0
    sidecar.wait_for_queue(path, 0)


def test_cancelled_candidate_leaves_the_queue_before_the_process_dies(
    client: Client, sidecar: Sidecar, programs: Programs, path: str
) -> None:
    with client.lead(path):
        program = programs.python(f"""
            async def main():
                candidate = asyncio.create_task(client.lead({path!r}, ttl=40).__aenter__())
                await asyncio.to_thread(input)
                candidate.cancel()
                await asyncio.wait([candidate])
                os._exit(0)
            asyncio.run(main())
        """)
        sidecar.wait_for_queue(path, 2)
        program.communicate("\n")
        sidecar.wait_for_queue(path, 1)
