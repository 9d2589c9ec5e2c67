//! What the starter, the gateway, the reports and the command line need beyond the API. This is not a stable API.

#[cfg(feature = "grpc")]
pub use crate::calls::grpc::{forbid_retry, reconnect_on_change};
#[cfg(feature = "config-files")]
pub use crate::config::{
    builder::with_document,
    editing::{export, import},
    files::tree::read_tree,
};
use crate::discovery::{Instance, InstanceBuilder, InstanceError, PayloadProfile};
#[cfg(feature = "schedule")]
pub use crate::job::listing::{
    behind_since, blocked_until, first_pending, is_job_lock, is_undone, last_undone, schedule_warning,
};
pub use crate::{
    app::signals::Signals,
    config::{
        builder::with_contexts,
        contexts::check_profile,
        editing::history::{history_subtrees, retain_key},
        handle::{SnapshotSource, context_name, snapshot_with_source, stored_settings},
        key_state::{Effect, KeyState, KeyStates, KeySummary, binds_key, deviation, effect_of_key},
        live::for_next_start,
        report::{covers_key, report_changes},
        snapshot::{is_hidden, precedence, value_error},
    },
    discovery::{
        instance::{advertise::AddressHints, parse_weight},
        registration::{
            registry::{delete_instance, initial_override, remove_override},
            set_override, unsaved_override, unsaved_override_changed, update_now,
        },
        view::{
            contents::{changed_instances, find_instance},
            services::find_ignoring_case,
        },
    },
    inspect::listing::{instance_name, is_election, queues},
    json_size::{VALUES_MAX, has_too_many_values},
    request::RequestRecord,
    task::watchdog::check_runtime,
};

/// The parts of an HTTP call, for the starter's client and for its forwarding, which is another transport.
#[cfg(feature = "http")]
pub mod calls {
    use crate::{Instance, ServiceView, Target, calls::Http};
    pub use crate::{
        calls::{
            attempts::{Attempt, Call, Calls, Limits},
            http::{DIRECT, FORWARDED, bypass_proxy, services::balancer_for, split},
            outcome::{Outcome, RetryMode},
            recipient::{INTERRUPTED, OTHER_SERVICE, RECIPIENT, name_recipient},
            trace::{inject, record_http_status, send_traced},
        },
        discovery::{balancing::Route, instance::key::SERVICE as SERVICE_KEY},
    };

    /// Returns the host and the port of an instance's URI.
    pub fn destination(instance: &Instance) -> Option<(String, u16)> {
        instance.destination()
    }

    /// Whether the target is a role, such as the leader of an election.
    pub fn is_role(target: &Target) -> bool {
        target.is_role()
    }

    /// Returns the view whose instances the middleware calls.
    pub fn view_of(http: &Http) -> &ServiceView {
        http.view()
    }
}

/// The parser of properties files, which also reads `zoo.cfg`.
#[cfg(feature = "config-files")]
pub mod properties {
    pub use crate::config::files::properties::{BadEscape, Property, decode, parse};
}

/// Queue entries that the gateway's next process can find and continue.
pub mod tagged {
    pub use crate::{
        queue::{Found, Tag},
        tagged::{lead, lock},
    };
}

/// Builds the instance for a known ensemble. Cancel safe.
pub async fn build_instance(
    builder: InstanceBuilder,
    profile: &PayloadProfile,
    hints: &AddressHints,
) -> Result<Instance, InstanceError> {
    builder.build_with(profile, hints).await
}

/// Whether the document applies with these profiles.
#[cfg(feature = "config-files")]
pub fn is_active(document: &crate::config::files::Document, profiles: &[String]) -> bool {
    document.is_active(profiles)
}
