//! The web console: its static files, and the routes for its node browser, its search and its editor.
//!
//! The pages in `static/` are plain ES modules that use the public HTTP API with the visitor's credential. They make no
//! judgments of their own: problems come from `quorate_reports`, which the command line also uses.
//!
//! A page is updated within about two seconds. The server caches the lists of locks, jobs and sessions, so a large one
//! can be up to ten seconds further behind.

use axum::{
    Router,
    routing::{get, post},
};

use crate::gateway::Gateway;

mod files;
mod mask;
mod nodes;
mod search;

pub(crate) fn routes(gateway: &Gateway) -> Router {
    Router::new()
        .route("/api/v1/nodes", get(nodes::node))
        .route("/api/v1/nodes/children", get(nodes::children))
        .route("/api/v1/search", get(search::search))
        .route("/api/v1/config/mask", post(mask::mask))
        .with_state(gateway.clone())
        .merge(files::routes())
}

#[cfg(test)]
pub(crate) mod contract {
    use crate::openapi::tests::api::Api;

    pub(crate) fn describe(api: &mut Api) {
        super::mask::contract::describe(api);
        super::nodes::contract::describe(api);
        super::search::contract::describe(api);
    }
}
