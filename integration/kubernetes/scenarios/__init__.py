"""The scenarios by name, in the order in which they run."""

from collections.abc import Callable

from ..installation import Installation
from . import clients, embedded, install, operations, outages

FUNCTIONS: list[Callable[[Installation], None]] = [
    install.install,
    operations.rollouts,
    operations.drain,
    operations.scale,
    operations.lost_volume,
    operations.upgrade,
    outages.power_loss,
    outages.rollout_guard,
    outages.quorum_loss,
    outages.recovery,
    outages.all_volumes_lost,
    install.authority,
    install.own_secrets,
    install.own_operators,
    install.helm_template,
    install.cert_manager,
    install.plain_manifests,
    clients.accounts,
    clients.restricted,
    clients.key_rotation,
    clients.curator_expiry,
    clients.silent_address,
    embedded.embedded,
]
SCENARIOS = {function.__name__.replace("_", "-"): function for function in FUNCTIONS}
NEED_BUILT_IN_CLUSTER = {"power-loss", "key-rotation"}
