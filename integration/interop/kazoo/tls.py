"""kazoo by TLS: tls.py HOST:PORT,... CA CERTIFICATE KEY OTHER-CERTIFICATE OTHER-KEY. The first is that of CN=web."""

import sys
import threading

from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError
from kazoo.handlers.threading import KazooTimeoutError
from kazoo.security import make_acl

HOSTS, CA, CERTIFICATE, KEY, OTHER_CERTIFICATE, OTHER_KEY = sys.argv[1:]


def main():
    zk = KazooClient(hosts=HOSTS, use_ssl=True, ca=CA, certfile=CERTIFICATE, keyfile=KEY)
    zk.start(timeout=60)
    seen = threading.Event()
    zk.DataWatch("/kazoo", lambda data, stat: seen.set() if data == b"by tls" else None)
    zk.create("/kazoo", b"x" * 300_000)
    assert zk.get("/kazoo")[0] == b"x" * 300_000
    zk.set("/kazoo", b"by tls")
    assert zk.get("/kazoo")[0] == b"by tls" and seen.wait(60)
    zk.create("/of-web", b"secret", acl=[make_acl("x509", "CN=web", all=True)])
    assert zk.get("/of-web")[0] == b"secret"
    zk.stop()

    other = KazooClient(hosts=HOSTS, use_ssl=True, ca=CA, certfile=OTHER_CERTIFICATE, keyfile=OTHER_KEY)
    other.start(timeout=60)
    other.sync("/")
    try:
        raise AssertionError(f"another certificate reads {other.get('/of-web')}")
    except NoAuthError:
        other.stop()

    nobody = KazooClient(hosts=HOSTS, use_ssl=True, ca=CA)
    try:
        nobody.start(timeout=3)
        print("FAILED: nobody was let in")
    except KazooTimeoutError:
        print("all passed")
    nobody.stop()


main()
