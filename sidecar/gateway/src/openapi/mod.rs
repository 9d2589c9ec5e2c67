//! `GET openapi.json`: the contract of the HTTP API.
//!
//! A test generates the document from the types of the requests and responses, whose field comments become its
//! descriptions. Each file with routes describes its operations in a module named `contract`.

use axum::{Router, http::header, routing::get};

#[cfg(test)]
pub(crate) mod tests;

pub(crate) fn routes() -> Router {
    let serve = async || ([(header::CONTENT_TYPE, "application/json")], include_str!("openapi.json"));
    Router::new().route("/api/v1/openapi.json", get(serve))
}
