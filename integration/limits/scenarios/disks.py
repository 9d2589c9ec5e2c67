"""Data directories that are not on an ordinary local disk."""

import time

from launcher import Process

from ..bystander import check_operations
from ..contenders import Rust
from ..programs import QUORATE
from ..server import Server
from ..testbed import Testbed
from ..volumes import NetworkVolume, VolumeWithoutSize

# Longer than the holder's TTL.
STALL_SECONDS = 13
PROBE_SECONDS = 3


def stalled_volume(bed: Testbed) -> None:
    """Also fails if the thread of Raft waits for a lock that another thread holds during a file system call."""
    volume = NetworkVolume(bed)
    member = Server(bed, volume=volume).start()
    holder = Rust(member, "/locks/held")
    holder.acquire()
    with volume.stalled():
        writer = bed.enter_context(Process(bed.new_path("writer.log"), QUORATE, member.endpoint, "create", "/stalled", "--timeout=60s"))
        deadline = time.monotonic() + STALL_SECONDS
        while time.monotonic() < deadline:
            for route in ("/livez", "/metrics", "/api/v1/status"):
                assert member.get("admin", route, within=PROBE_SECONDS)[0] == 200, f"{route} failed during the stall"
            time.sleep(0.5)
        assert writer.child.poll() is None, "the write did not wait for the volume"
        assert member.metric("quorate_wal_pending_write_seconds"), "the metrics do not report the stall"
    holder.release()
    check_operations(member)


def volume_without_size(bed: Testbed) -> None:
    member = Server(bed, volume=VolumeWithoutSize(bed)).start()
    # A member measures its free space every second.
    time.sleep(3)
    check_operations(member)
    report = member.run("check")
    assert "disk" not in report, report
