//! The routes that read services, read and edit settings, and serve the reports and the sidecar's status.

use axum::{
    Router,
    http::{Method, StatusCode, Uri},
    routing::{get, post},
};

use crate::{error::ApiError, gateway::Gateway};

pub(crate) mod config;
mod config_history;
pub(crate) mod reports;
mod services;
mod status;

pub(crate) const NAME_BYTES_MAX: usize = 1_024;

/// Declares the parameters of a blocking read. Serde cannot reject unknown fields of flattened structs.
macro_rules! parameters {
    ($name:ident { $($(#[$doc:meta])* $field:ident: $type:ty),* }) => {
        #[derive(Deserialize)]
        #[cfg_attr(test, derive(JsonSchema))]
        #[serde(deny_unknown_fields)]
        pub(super) struct $name {
            $($(#[$doc])* $field: $type,)*
            index: Option<u64>,
            wait_ms: Option<u64>,
        }

        impl $name {
            fn blocking(&self) -> Blocking {
                Blocking::new(self.index, self.wait_ms)
            }
        }
    };
}
use parameters;

pub(crate) fn routes(gateway: &Gateway) -> Router {
    Router::new()
        .route("/api/v1/services", get(services::list))
        .route("/api/v1/config", post(config::edit))
        .route("/api/v1/config/history", get(config_history::history))
        .route("/api/v1/config/rollback", post(config_history::rollback))
        .route("/api/v1/status", get(status::status))
        .route("/api/v1/sessions", get(status::sessions))
        .with_state(gateway.clone())
        .merge(reports::routes(gateway))
}

/// The routes that applications poll.
pub(crate) fn cached_routes(gateway: &Gateway) -> Router {
    Router::new()
        .route("/api/v1/instances", get(services::instances))
        .route("/api/v1/config", get(config::read))
        .with_state(gateway.clone())
}

pub(crate) async fn unknown_path(uri: Uri) -> ApiError {
    ApiError::not_found(format!(
        "cannot route the request: unknown path {}; use a path from /api/v1/openapi.json",
        uri.path()
    ))
}

pub(crate) async fn unknown_method(method: Method, uri: Uri) -> ApiError {
    let message =
        format!("cannot serve {method} {}: the method is not allowed; use one from the `Allow` header", uri.path());
    ApiError::new(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", message)
}

/// Checks the name of a service, an application or a profile. The SDK checks its characters.
pub(crate) fn check_name(field: &str, name: &str) -> Result<(), ApiError> {
    if name.len() > NAME_BYTES_MAX {
        return Err(ApiError::invalid(
            field,
            format!("the name has {} bytes, over the limit of {NAME_BYTES_MAX} bytes; use a shorter one", name.len()),
        ));
    }
    if name.split('/').any(|segment| matches!(segment, "" | "." | "..")) {
        let expected = "expected a name with no empty, `.` or `..` segment";
        return Err(ApiError::invalid(field, format!("{expected}, not {name:?}")));
    }
    Ok(())
}

#[cfg(test)]
pub(crate) mod contract {
    use crate::openapi::tests::api::Api;

    pub(crate) fn describe(api: &mut Api) {
        super::config::contract::describe(api);
        super::config_history::contract::describe(api);
        super::reports::contract::describe(api);
        super::services::contract::describe(api);
        super::status::contract::describe(api);
    }
}
