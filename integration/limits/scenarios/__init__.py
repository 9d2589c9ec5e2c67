"""The scenarios by name. Their figures are those of docs/reference/limits.md for 256 MiB, unless a scenario sets another limit."""

from collections.abc import Callable
from functools import partial

from ..testbed import Testbed
from . import capacity, client, clocks, counters, disks, embedded, http_locks, problems, python_locks, reports, revocation, views

SCENARIOS: dict[str, Callable[[Testbed], None]] = {
    "sessions": capacity.sessions,
    "watches": capacity.watches,
    "watches-view": capacity.view_without_watches,
    "registrations": capacity.registrations,
    "tree-small-nodes": partial(capacity.tree, node_bytes=16),
    "tree-large-nodes": partial(capacity.tree, node_bytes=16_384),
    "views-services": partial(views.cache, route="instances?"),
    "views-settings-0": partial(views.cache, route="config?"),
    "views-settings-2": partial(views.cache, route="config?profile=a,b&"),
    "views-settings-5": partial(views.cache, route="config?profile=a,b,c,d,e&"),
    "views-input": views.input_size,
    "http-holders": http_locks.holders,
    "http-waiters": http_locks.waiters,
    "http-waiting-renewals": http_locks.waiting_renewals,
    "python-growth": python_locks.growth,
    "python-burst": python_locks.burst,
    "problems-fleet": problems.fleet,
    "problems-registrations": problems.reserve_of_registrations,
    "problems-locks": problems.reserve_of_locks,
    "problems-large-area": problems.large_area,
    **{f"client-{recipe}": partial(client.large_recipe, recipe=recipe) for recipe in client.RECIPES},
    "problems-largest-fleet": problems.largest_fleet,
    "reports-gateway": reports.gateway,
    "reports-administration": reports.administration,
    "embedded-member": embedded.full_tree,
    "log-replay": reports.replay,
    "sessions-expiry": reports.expiry,
    "counter-wraps-31-bits": partial(counters.empty_queue_wraps, boundary=2**31),
    "counter-wraps-10-digits": partial(counters.empty_queue_wraps, boundary=10**10),
    "counter-busy-31-bits": counters.busy_queue_passes_31_bits,
    "counter-busy-10-digits": counters.busy_queue_stops_at_ten_digits,
    "counter-job-31-bits": partial(counters.job_continues, boundary=2**31),
    "counter-job-10-digits": partial(counters.job_continues, boundary=10**10),
    "disk-stalled": disks.stalled_volume,
    "disk-without-size": disks.volume_without_size,
    "clock-edit": clocks.edit_ahead,
    "clock-restore": clocks.restore_ahead,
    "clock-cold-start-leader": partial(clocks.cold_start_with_one_ahead, is_leader_ahead=True),
    "clock-cold-start-follower": partial(clocks.cold_start_with_one_ahead, is_leader_ahead=False),
    "clock-certificate": clocks.certificate_renewed_ahead,
    "clock-job-created": clocks.job_created_ahead,
    "clock-job-resumed": clocks.job_resumed_ahead,
    "revocation": revocation.revoked_certificate_loses_access,
    "revocation-many-clients": revocation.reload_with_many_clients,
}
