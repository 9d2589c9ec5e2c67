"""Incompatible changes that the compatibility policy does not cover. They are printed, but do not fail the check."""

BROKEN_SINCE_0_2 = {
    # The services gained methods.
    "quorate_proto::peer::peer_server::Peer can be implemented",
    "quorate_proto::v1::admin_server::Admin can be implemented",
    # No longer `Eq`.
    "quorate_proto::peer::UpFrame implements its traits",
    # No longer unwind safe. The comparison with 0.3.0 covers their other traits.
    "quorate_recipes::Error implements its traits",
    "quorate_recipes::app::Running implements its traits",
    "quorate_recipes::config::ConfigError implements its traits",
    "quorate_recipes::config::ConfigEvent<T> implements its traits",
    "quorate_sidecar::testing::TestEnsembleBuilder implements its traits",
}
BROKEN_SINCE_0_1 = BROKEN_SINCE_0_2 | {
    "dyn quorate_proto::v1::admin_server::Admin",
    "quorate_proto::peer::StreamKind has no other variants",
    "quorate_proto::peer::command::Op has no other variants",
    # `Send` and `Sync` each need `S: Send + Sync`, which every `Strategy` is.
    "quorate_recipes::discovery::Balancer<S> implements its traits",
    # No longer unwind safe.
    "quorate::Admin implements its traits",
    "quorate::ClientBuilder implements its traits",
    "quorate::Janitor implements its traits",
    "quorate_recipes::discovery::Registration implements its traits",
}
KNOWN_BREAKS = {"01deaf8": BROKEN_SINCE_0_2, "80cc9e1": BROKEN_SINCE_0_1}
