//! `GET openapi.json`: the contract of the HTTP API, merged from one handwritten part per feature.

use std::sync::LazyLock;

use axum::{Router, http::header, routing::get};
use serde_json::{Value, json};

const PARTS: [&str; 7] = [
    include_str!("openapi/core.json"),
    include_str!("openapi/registrations.json"),
    include_str!("openapi/locks.json"),
    include_str!("openapi/inspect.json"),
    include_str!("openapi/console.json"),
    include_str!("openapi/usage.json"),
    include_str!("openapi/history.json"),
];

/// The errors that any operation can return, and those that an operation with a request body can.
const ERRORS: [&str; 5] = ["400", "401", "403", "429", "503"];
const WRITE_ERRORS: [&str; 3] = ["413", "415", "504"];

static DOCUMENT: LazyLock<String> = LazyLock::new(|| format!("{:#}\n", document()));

pub(crate) fn routes() -> Router {
    let serve = async || ([(header::CONTENT_TYPE, "application/json")], DOCUMENT.as_str());
    Router::new().route("/api/v1/openapi.json", get(serve))
}

fn document() -> Value {
    let mut document = json!({ "info": { "version": env!("CARGO_PKG_VERSION") } });
    for part in PARTS {
        merge(&mut document, serde_json::from_str(part).expect("each part is valid JSON"));
    }
    let paths = document["paths"].as_object_mut().into_iter().flat_map(|paths| paths.values_mut());
    for operation in paths.filter_map(Value::as_object_mut).flat_map(|path| path.values_mut()) {
        let write_errors = operation.get("requestBody").map(|_| WRITE_ERRORS).into_iter().flatten();
        let Some(responses) = operation.get_mut("responses").and_then(Value::as_object_mut) else { continue };
        for status in ERRORS.into_iter().chain(write_errors) {
            responses.entry(status).or_insert_with(|| json!({ "$ref": "#/components/responses/Error" }));
        }
    }
    add_integer_formats(&mut document);
    document
}

/// Gives each integer a format. Without one, generators choose 32 bits, which is too few for tokens and timestamps.
fn add_integer_formats(value: &mut Value) {
    let kind = &value["type"];
    if kind == "integer" || kind.as_array().is_some_and(|kinds| kinds.iter().any(|kind| kind == "integer")) {
        let is_small = value["maximum"].as_u64().is_some_and(|maximum| i32::try_from(maximum).is_ok());
        value["format"] = if is_small { "int32" } else { "int64" }.into();
    }
    match value {
        Value::Array(items) => items.iter_mut().for_each(add_integer_formats),
        Value::Object(fields) => fields.values_mut().for_each(add_integer_formats),
        _ => {}
    }
}

fn merge(into: &mut Value, part: Value) {
    match (into, part) {
        (Value::Object(into), Value::Object(part)) => {
            part.into_iter().for_each(|(name, value)| merge(into.entry(name).or_insert(Value::Null), value));
        }
        (into, part) => {
            assert!(into.is_null(), "two parts of the OpenAPI document define the same item: {into} and {part}");
            *into = part;
        }
    }
}
