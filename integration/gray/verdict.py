"""Compares what clients and operators saw with the limits of a cell."""

import itertools
import re
import time
from collections import Counter

from .cells import FAILOVER_STALL, Cell
from .ensemble import Ensemble
from .hosts import Client


class Verdict:
    def __init__(self, cell: Cell, ensemble: Ensemble) -> None:
        self.cell = cell
        self.ensemble = ensemble
        self.hosts = ensemble.hosts
        self.observations: list[str] = []
        self.unmet: list[str] = []
        # Further fields of result.json.
        self.details: dict[str, object] = {}

    def expect(self, claim: str, holds: bool) -> None:
        if not holds:
            self.unmet.append(claim)

    def judge_stalls(self, began: float) -> None:
        now = time.time()
        writes = self.hosts.events("wrote", since=began)

        def longest_gap(clients: set[Client]) -> float:
            times = [began, *(write.time for write in writes if write.client in clients), now]
            return max(later - earlier for earlier, later in itertools.pairwise(times))

        writers = self.hosts.clients_with("wrote")
        stall = longest_gap(writers)
        self.observations.append(f"stall {stall:.1f} s")
        self.expect(f"a stall of at most {self.cell.stall} s", stall <= self.cell.stall)
        stalls = {client: longest_gap({client}) for client in sorted(writers - self.ensemble.excused)}
        self.details["stalls"] = {str(client): round(seconds, 3) for client, seconds in stalls.items()}
        self._judge_slowest("one client", stalls, self.cell.client_stall)
        failovers = {client: seconds for client, seconds in stalls.items() if client.has_other_endpoint}
        if self.cell.silent_member and failovers:
            self._judge_slowest("one with another endpoint", failovers, FAILOVER_STALL)

    def _judge_slowest(self, label: str, stalls: dict[Client, float], limit: float) -> None:
        client, seconds = max(stalls.items(), key=lambda item: item[1])
        self.observations.append(f"{label} {seconds:.1f} s")
        self.expect(f"a stall of at most {limit} s for {client}", seconds <= limit)

    def judge_locks(self, began: float) -> None:
        excused = self.ensemble.excused
        counted = self.hosts.holders - excused
        lost = self.hosts.clients_with("lost", since=began)
        text = f"locks lost {len(lost & counted)}/{len(counted)}"
        if lost_by_kind := Counter(client.kind for client in sorted(lost & counted)):
            totals = Counter(client.kind for client in counted)
            kinds = ", ".join(f"{kind} {count}/{totals[kind]}" for kind, count in lost_by_kind.items())
            text += f" ({kinds})"
        if excused:
            text += f" and {len(lost & excused)}/{len(excused)} excused"
        self.observations.append(text)
        self.details["lost"] = sorted(map(str, lost))
        self.expect("no lock lost", self.cell.locks_expire or not lost & counted)
        self.expect("every lock held again afterwards", not self.hosts.without_lock())

    def judge_instances(self, began: float) -> None:
        listed = self.hosts.clients_with("listed") - self.ensemble.excused
        dropped = self.hosts.clients_with("dropped", since=began) & listed
        if listed:
            self.observations.append(f"instances dropped {len(dropped)}/{len(listed)}")
        self.expect("no instance dropped", not dropped)

    def judge_transfer(self, healed: float) -> None:
        if not any(client.kind == "bulk" for client in self.hosts.holders):
            return
        times = {event.kind: event.time for event in self.hosts.events("uploaded", "loaded") if event.time < healed}
        moves = len(self.hosts.events("moved"))
        outcome = f"loaded in {times['loaded'] - times['uploaded']:.1f} s" if "loaded" in times else "not loaded"
        self.observations.append(f"{outcome} with {moves} moves")
        self.expect("the transfer finishes without a move", "loaded" in times and not moves)

    def judge_quota(self) -> None:
        if periods := [cgroup.throttled_periods() for cgroup in self.ensemble.cgroups.values()]:
            self.observations.append(f"throttled {min(periods)} to {max(periods)} times")
            self.expect("the quota throttles every server", all(periods))

    def judge_diagnosis(self, warnings: list[str]) -> None:
        checks = [check.result() for check in self.ensemble.checks]
        texts = {"warnings": "\n".join(warnings), "check": "\n".join(check.output for check in checks)}
        for source, text in texts.items():
            (self.hosts.logs / source).write_text(f"{text}\n")
        if not self.ensemble.system.must_diagnose:
            return
        # `quorate recover` can lose data, and is never the remedy while all members run.
        misleads = any(check.all_members_ran and re.search(r"\brecover\b", check.output) for check in checks)
        self.expect("check does not mention `recover` while all members run", not misleads)
        if cause := self.cell.cause:
            sources = [source for source, text in texts.items() if re.search(cause.pattern, text, re.IGNORECASE)]
            self.observations.append(f"cause in {' and '.join(sources)}" if sources else "cause not named")
            self.expect(f"a warning or check names {cause.name}", bool(sources) or not cause.is_required)
