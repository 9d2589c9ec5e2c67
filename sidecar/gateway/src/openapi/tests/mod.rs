//! Generates the OpenAPI document and the console's TypeScript types, and compares them with the committed files.
//!
//! If both were written by hand, every field would be defined three times.

pub(crate) mod api;
mod publish;
mod typescript;

use std::{env, fs, path::Path};

use serde_json::Value;

use self::api::Api;

fn described() -> Api {
    let mut api = Api::new();
    crate::api::contract::describe(&mut api);
    crate::console::contract::describe(&mut api);
    crate::holds::contract::describe(&mut api);
    crate::registrar::contract::describe(&mut api);
    api
}

#[test]
fn openapi_document_is_current() {
    check("src/openapi/openapi.json", &format!("{:#}\n", publish::document(described())));
}

#[test]
fn types_of_the_console_are_current() {
    check("src/console/static/responses.d.ts", &typescript::declarations(described().responses.definitions()));
}

/// Compares a file with `expected`, or rewrites it if `QUORATE_GENERATE` is set.
fn check(file: &str, expected: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
    if env::var_os("QUORATE_GENERATE").is_some() {
        return fs::write(path, expected).unwrap();
    }
    let is_current = fs::read_to_string(path).unwrap() == expected;
    assert!(is_current, "{file} is stale: run QUORATE_GENERATE=1 cargo test --workspace --lib openapi::");
}

/// Adds the fields of `other` to `into`, recursively. A reference replaces the schema that it is added to.
fn merge(into: &mut Value, other: &Value) {
    let (Some(own), Some(added)) = (into.as_object_mut(), other.as_object()) else {
        *into = other.clone();
        return;
    };
    if added.contains_key("$ref") {
        own.clear();
    }
    for (name, value) in added {
        merge(own.entry(name).or_insert(Value::Null), value);
    }
}

/// The name of the Rust type that a schema refers to.
fn referenced_type(schema: &Value) -> Option<&str> {
    schema["$ref"].as_str()?.strip_prefix("#/$defs/")
}

/// The values of an enum. schemars lists documented variants as alternatives.
fn variants(schema: &Value) -> Option<Vec<Value>> {
    if let Some(values) = schema["enum"].as_array() {
        return Some(values.clone());
    }
    schema["oneOf"].as_array()?.iter().map(|variant| variant.get("const").cloned()).collect()
}
