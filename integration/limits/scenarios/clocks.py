"""A wall clock that was ahead leaves no damage once it is corrected."""

import json
import os
import time
from datetime import datetime

from deploy_checks.tools import output
from launcher import eventually

from .. import backups
from ..certificates import Authority
from ..clock import DAY, Clock
from ..programs import QUORATE
from ..server import SHORT_SESSIONS, Server
from ..shop import JOB, Shop
from ..testbed import Testbed

# A new ensemble, a cold start and a restore derive their first fencing token from the clock.
TOKENS_PER_SECOND = 2**20


def edit_ahead(bed: Testbed) -> None:
    clock = Clock(bed)
    member = Server(bed, SHORT_SESSIONS).start(clock.env)
    clock.set_offset(days=2)
    member.run("config", "set", "orders", "size=7")
    clock.set_offset(days=0)
    assert _was_written_ahead(member, "/config/orders/size")
    # A later write supersedes the wrong timestamp, so no flag is needed.
    member.run("create", "/later")
    _expect_rising_tokens(member)
    assert member.run("get", "/config/orders/size").strip() == "7"


def restore_ahead(bed: Testbed) -> None:
    member = Server(bed, SHORT_SESSIONS).start()
    backups.restore(member, backups.save(member), env=Clock(bed, days=400).env)
    assert _next_token(member) > (time.time() + 399 * DAY) * TOKENS_PER_SECOND, "the clock of the restore was not ahead"
    _expect_rising_tokens(member, "--trust-clock")


def cold_start_with_one_ahead(bed: Testbed, is_leader_ahead: bool) -> None:
    """The tokens follow the right clock, even if the smallest quorum includes the wrong one."""
    leader, follower, late = Server.ensemble(bed, 3)
    # With an outdated log, the follower cannot win the election.
    follower.kill()
    leader.run("create", "/missed")
    tokens = [_next_token(leader)]
    leader.kill()
    late.kill()

    # The earlier tokens must be from an earlier second.
    time.sleep(1)
    started = int(time.time())
    ahead = Clock(bed, days=10 * 365)
    leader.launch(ahead.env if is_leader_ahead else os.environ)
    follower.launch(os.environ if is_leader_ahead else ahead.env)
    leader.wait_until_ready()
    follower.wait_until_ready()
    assert leader.metric("quorate_is_leader")
    tokens.append(_next_token(leader))
    tokens.append(_next_token(late.start()))
    print(f"tokens: {tokens}")
    assert tokens[0] < started * TOKENS_PER_SECOND <= tokens[1] < tokens[2], "the tokens did not follow the clock"
    assert tokens[2] < (time.time() + 1) * TOKENS_PER_SECOND, "the wrong clock caused a jump"


def certificate_renewed_ahead(bed: Testbed) -> None:
    authority = Authority(bed)
    clock = Clock(bed)
    member = Server(bed, f"--tls-authority={authority.file}").start(clock.env)
    flags = authority.issue("operator").client_flags(member)

    def accepts_tls() -> bool:
        try:
            output(QUORATE, "ls", "/", "--timeout=3s", *flags)
        except ChildProcessError as error:
            assert "certificate" in str(error), error
            return False
        return True

    assert accepts_tls()
    clock.set_offset(days=20)
    eventually("clients reject the renewed certificate", lambda: not accepts_tls(), interval=1)
    clock.set_offset(days=0)
    eventually("the member has a valid certificate again", accepts_tls, within=30, interval=1)


def job_created_ahead(bed: Testbed) -> None:
    clock = Clock(bed, days=2)
    member = Server(bed).start(clock.env)
    shop = Shop(member)
    shop.wait_until_stalled()
    clock.set_offset(days=0)
    shop.wait_for_runs()


def job_resumed_ahead(bed: Testbed) -> None:
    clock = Clock(bed)
    member = Server(bed).start(clock.env)
    shop = Shop(member)
    shop.wait_for_runs()
    member.run("job", "pause", JOB)
    clock.set_offset(days=2)
    member.run("job", "resume", JOB)
    shop.wait_until_stalled()
    clock.set_offset(days=0)
    shop.wait_for_runs()


def _expect_rising_tokens(member: Server, *flags: str) -> None:
    backup = backups.save(member)
    tokens = [_next_token(member)]
    # The second restore must exceed the tokens of the first, which the backup does not contain.
    for _ in range(2):
        backups.restore(member, backup, *flags)
        tokens.append(_next_token(member))
    backups.recover(member, *flags)
    tokens.append(_next_token(member))
    print(f"tokens: {tokens}")
    assert tokens == sorted(set(tokens)), "the tokens did not rise"
    assert tokens[-1] < 2**53, "JavaScript cannot represent the token"


def _next_token(member: Server) -> int:
    return int(member.run("lock", "fenced", "--", "printenv", "QUORATE_LOCK_TOKEN"))


def _was_written_ahead(member: Server, path: str) -> bool:
    written = json.loads(member.run("stat", path, "-o", "json"))["mtime"]
    return datetime.fromisoformat(written).timestamp() > time.time() + DAY
