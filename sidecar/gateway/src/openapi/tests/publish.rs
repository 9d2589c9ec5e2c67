//! Turns the schemas of the Rust types into the published ones, in a form that client generators handle well.

use serde_json::{Map, Value, json};

use super::{api::Api, referenced_type, variants};

/// The Rust types that are named schemas, with their names. Generated clients use these names, so they must not
/// change. All other types are written inline. If two types have the same name, the later one defines it.
const COMPONENTS: [(&str, &str); 22] = [
    ("Change", "SettingChange"),
    ("ChangeJson", "KeyChange"),
    ("CheckDefinition", "Check"),
    ("Definition", "Registration"),
    ("Deregister", "InstanceName"),
    ("EntryJson", "HistoryEntry"),
    ("HistoryPage", "HistoryPage"),
    ("InstanceJson", "Instance"),
    ("Job", "Job"),
    ("Lease", "Lease"),
    ("LoadJson", "SessionLoad"),
    ("Lock", "LockQueue"),
    ("MaskedValue", "MaskedValue"),
    ("PlainSetting", "PlainSetting"),
    ("Problem", "Problem"),
    ("Registered", "Instance"),
    ("RollbackJson", "Rollback"),
    ("RollbackRequest", "RollbackRequest"),
    ("Session", "SessionDetails"),
    ("SetStatus", "StatusChange"),
    ("SettingJson", "Setting"),
    ("SizeJson", "SubtreeSize"),
];

type Definitions = Map<String, Value>;

pub(super) fn document(mut api: Api) -> Value {
    let mut definitions = api.responses.take_definitions(false);
    for schema in definitions.values_mut() {
        remove_null_from_omitted_fields(schema);
    }
    let response_components: Vec<_> =
        COMPONENTS.iter().filter(|(rust_name, _)| definitions.contains_key(*rust_name)).collect();
    for (name, mut schema) in api.requests.take_definitions(false) {
        remove_annotations(&mut schema);
        assert!(definitions.insert(name.clone(), schema).is_none(), "a request and a response are both named {name}");
    }
    let mut document = api.document;
    for (rust_name, name) in COMPONENTS {
        document["components"]["schemas"][name] = definitions[rust_name].clone();
    }
    publish(&mut document, &definitions);
    for (_, name) in response_components {
        open_enums(&mut document["components"]["schemas"][name]);
    }
    for path in document["paths"].as_object_mut().unwrap().values_mut() {
        for operation in path.as_object_mut().unwrap().values_mut() {
            open_enums(&mut operation["responses"]);
        }
    }
    document
}

/// Generated clients reject a whole response for one value that an `enum` does not list, so responses have plain strings.
fn open_enums(value: &mut Value) {
    let Some(keywords) = value.as_object_mut() else { return };
    keywords.values_mut().for_each(open_enums);
    let Some(values) = keywords.remove("enum") else { return };
    // Generators ignore the extension, but copy the description.
    let names: Vec<_> = values.as_array().unwrap().iter().filter_map(Value::as_str).collect();
    let own = value["description"].as_str().unwrap_or_default();
    let description = format!("{own} One of `{}`, or a value that a later version adds.", names.join("`, `"));
    value["description"] = description.trim_start().into();
    value["x-extensible-enum"] = values;
}

/// serde omits such a field instead of writing null.
fn remove_null_from_omitted_fields(schema: &mut Value) {
    let required = schema["required"].as_array().cloned().unwrap_or_default();
    for (name, field) in fields(schema) {
        if let Some(kind) = field["type"].get(0).cloned()
            && !required.contains(&name.as_str().into())
        {
            field["type"] = kind;
        }
    }
}

/// Some generators make a field required if it has a default, and split a type that has a write-only field.
fn remove_annotations(schema: &mut Value) {
    for (_, field) in fields(schema) {
        field.as_object_mut().unwrap().retain(|keyword, _| keyword != "default" && keyword != "writeOnly");
    }
}

fn fields(schema: &mut Value) -> impl Iterator<Item = (&String, &mut Value)> {
    schema.get_mut("properties").and_then(Value::as_object_mut).into_iter().flatten()
}

fn publish(value: &mut Value, definitions: &Definitions) {
    if let Some(items) = value.as_array_mut() {
        return items.iter_mut().for_each(|item| publish(item, definitions));
    }
    if !value.is_object() {
        return;
    }
    resolve_reference(value, definitions);
    simplify_nullable(value, definitions);
    refer_to_shared_fields(value);
    set_integer_format(value);
    if let Some(description) = value["description"].as_str() {
        assert!(!description.contains("[`"), "a description has a link for rustdoc: {description}");
        value["description"] = description.replace('\n', " ").into();
    }
    let keywords = value.as_object_mut().unwrap();
    keywords.retain(|keyword, value| keyword != "additionalProperties" || *value != true);
    for child in keywords.values_mut() {
        publish(child, definitions);
    }
}

/// Replaces a reference to a Rust type with one to its component, or with its definition.
fn resolve_reference(schema: &mut Value, definitions: &Definitions) {
    let Some(rust_name) = referenced_type(schema) else { return };
    if let Some((_, name)) = COMPONENTS.iter().find(|(known, _)| *known == rust_name) {
        *schema = json!({ "$ref": format!("#/components/schemas/{name}") });
        return;
    }
    let mut definition = definitions[rust_name].clone();
    if let Some(values) = variants(&definition) {
        definition = json!({ "type": "string", "enum": values });
    }
    // The comment of the field describes it better than that of its type.
    definition.as_object_mut().unwrap().remove("description");
    if let Some(description) = schema.get("description") {
        definition["description"] = description.clone();
    }
    *schema = definition;
}

/// Replaces the `anyOf` of an optional struct or enum.
fn simplify_nullable(schema: &mut Value, definitions: &Definitions) {
    let Some(mut alternatives) = schema.as_object_mut().unwrap().remove("anyOf") else { return };
    resolve_reference(&mut alternatives[0], definitions);
    if alternatives[0].get("$ref").is_some() {
        schema["oneOf"] = alternatives;
        return;
    }
    super::merge(schema, &alternatives[0]);
    schema["type"] = json!([schema["type"], "null"]);
    if let Some(Value::Array(values)) = schema.get_mut("enum") {
        values.push(Value::Null);
    }
}

fn refer_to_shared_fields(schema: &mut Value) {
    for (name, field) in fields(schema) {
        let component = match name.as_str() {
            // A problem has a field of this name too, which is never null.
            "next" if field["type"].is_array() => "Next",
            "stale_ms" => "StaleMs",
            _ => continue,
        };
        *field = json!({ "$ref": format!("#/components/schemas/{component}") });
    }
}

/// Without a format that they know, generators choose 32 bits, which is too few for tokens and timestamps.
fn set_integer_format(schema: &mut Value) {
    if schema["type"] == "integer" || schema["type"][0] == "integer" {
        let is_small = schema["maximum"].as_u64().is_some_and(|maximum| i32::try_from(maximum).is_ok());
        schema["format"] = if is_small { "int32" } else { "int64" }.into();
    }
}
