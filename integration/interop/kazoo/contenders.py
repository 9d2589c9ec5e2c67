"""kazoo's locks and its election: contenders.py HOST:PORT,...

integration/tests/interop/contenders.rs describes the commands.
"""

import sys
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from threading import Event

from kazoo.client import KazooClient  # type: ignore[import-not-found]

client = KazooClient(hosts=sys.argv[1], timeout=10)
threads = ThreadPoolExecutor(max_workers=256)


class Contender:
    def __init__(self, path: str, recipe: str) -> None:
        self._granted: Future[None] = Future()
        self._leaves = Event()
        self._finished = threads.submit(self._contend, path, recipe)

    def wait(self, seconds: int) -> str:
        wait([self._granted, self._finished], seconds, FIRST_COMPLETED)
        if self._finished.done():
            return repr(self._finished.exception())
        return "ok" if self._granted.done() else "waiting"

    def leave(self) -> None:
        self._leaves.set()
        self._finished.result()

    def _contend(self, path: str, recipe: str) -> None:
        if recipe == "Election":
            client.Election(path).run(self._hold)
        else:
            with getattr(client, recipe)(path):
                self._hold()

    def _hold(self) -> None:
        self._granted.set_result(None)
        self._leaves.wait()


client.start(timeout=120)
contenders: dict[str, Contender] = {}
for line in sys.stdin:
    reply = "ok"
    match line.split():
        case ["join", path, recipe]:
            contenders[path] = Contender(path, recipe)
        case ["wait", path, seconds]:
            reply = contenders[path].wait(int(seconds))
        case ["leave", path]:
            contenders.pop(path).leave()
        case _:
            raise ValueError(line)
    print(">", reply)
