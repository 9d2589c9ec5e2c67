"""kazoo changes the members: reconfig.py HOST:PORT JOINING. The ensemble has member 1, and member 2 waits to be added."""

import sys

from kazoo.client import KazooClient
from kazoo.exceptions import BadArgumentsError, BadVersionError, NewConfigNoQuorumError, NoAuthError

HOSTS, JOINING = sys.argv[1:]


def refused(zk, expected, joining, from_config=-1):
    try:
        zk.reconfig(joining, None, None, from_config)
    except expected:
        return
    raise AssertionError(f"{joining} was not refused")


def main():
    zk = KazooClient(hosts=HOSTS)
    zk.start(timeout=60)
    refused(zk, NoAuthError, JOINING)
    zk.add_auth("digest", "root:root")
    refused(zk, BadArgumentsError, "server.2=nonsense")
    refused(zk, BadVersionError, JOINING, 12345)
    refused(zk, NewConfigNoQuorumError, JOINING.replace("server.2", "server.3"))

    data, stat = zk.reconfig(JOINING, None, None)
    first, second, version = data.decode().splitlines()
    assert second.startswith("server.2=") and stat.dataLength == len(data), data

    data, _ = zk.reconfig(None, None, first, int(version.split("=")[1], 16))
    assert data == b"", data
    zk.stop()
    print("all passed")


main()
