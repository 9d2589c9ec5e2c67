"""Locks of kazoo that do as they are told: locks.py HOST:PORT,... Each line names a kind, a path and what to do.

Kinds are kazoo's: Lock, ReadLock, WriteLock, Election. All are as kazoo makes them by default, except for "patterns", a Lock
that is told to look for Curator's nodes too.
"""

import sys

from kazoo.client import KazooClient
from kazoo.exceptions import LockTimeout

zk = KazooClient(hosts=sys.argv[1], timeout=10)
zk.start(timeout=120)
held = {}


def lock(kind, path):
    if kind == "patterns":
        return zk.Lock(path, "kazoo", extra_lock_patterns=["-lock-"])
    if kind == "Election":
        return zk.Election(path, "kazoo").lock
    return getattr(zk, kind)(path, "kazoo")


print("ready")
for line in sys.stdin:
    do, *word = line.split()
    if do == "end":
        break
    if do == "try":
        zk.sync("/")
        one = lock(*word)
        print("free" if one.acquire(blocking=False) else "taken")
        one.release()
    elif do == "acquire":
        one = held[word[1]] = lock(*word)
        print("asks")
        print("holds" if one.acquire(timeout=120) else "does not get it")
    elif do == "check":
        # The first step of acquire(), which "again" then skips.
        one = held[word[1]] = lock(*word)
        one._ensure_path()
        print("checked")
    elif do == "again":
        print("holds" if held[word[1]].acquire(timeout=120) else "does not get it")
    elif do == "release":
        held[word[1]].release()
        print("released")
zk.stop()
