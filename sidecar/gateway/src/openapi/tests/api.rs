//! Collects the operations that the `contract` modules describe, with the schemas of their Rust types.

use schemars::{JsonSchema, SchemaGenerator, generate::SchemaSettings};
use serde::{
    Deserializer, Serialize,
    de::{self, DeserializeOwned, Visitor},
    forward_to_deserialize_any,
};
use serde_json::{Value, json};

use super::merge;

/// The schema of the name of a service, an application or a profile.
pub(crate) const NAME: &str = "#/components/schemas/Name";
pub(crate) const SESSION_ID: &str = "^0x[0-9a-fA-F]{1,16}$";

/// The errors that any operation can return.
const ERRORS: [u16; 5] = [400, 401, 403, 429, 503];
/// The further errors of an operation that has a request body.
const WRITE_ERRORS: [u16; 3] = [413, 415, 504];

pub(crate) struct Api {
    /// Its schemas refer to the definitions of the two generators.
    pub(super) document: Value,
    pub(super) requests: SchemaGenerator,
    pub(super) responses: SchemaGenerator,
}

#[must_use = "an operation is complete once it has a response"]
pub(crate) struct Operation<'a> {
    json: &'a mut Value,
    responses: &'a mut SchemaGenerator,
}

impl Api {
    pub(super) fn new() -> Self {
        let mut api = Self {
            document: serde_json::from_str(include_str!("shared.json")).unwrap(),
            requests: SchemaSettings::draft2020_12().for_deserialize().into_generator(),
            responses: SchemaSettings::draft2020_12().for_serialize().into_generator(),
        };
        api.document["info"]["version"] = env!("CARGO_PKG_VERSION").into();
        _ = api.operation("/api/v1/openapi.json", "get").errors(&ERRORS);
        api
    }

    /// Adds an operation whose parameters are the fields of `Query`. A field without a comment is a shared parameter.
    pub(crate) fn get<Query: JsonSchema + DeserializeOwned>(
        &mut self,
        path: &str,
        id: &str,
        summary: &str,
    ) -> Operation<'_> {
        let query = Query::json_schema(&mut self.requests).to_value();
        // Generated clients can have positional arguments, so the order matters.
        let parameters: Vec<_> = fields_in_order::<Query>().iter().map(|name| self.parameter(name, &query)).collect();
        self.operation(path, "get")
            .with("operationId", id)
            .with("summary", summary)
            .with("parameters", parameters)
            .errors(&ERRORS)
    }

    pub(crate) fn post<Body: JsonSchema>(&mut self, path: &str, id: &str, summary: &str) -> Operation<'_> {
        let schema = self.requests.subschema_for::<Body>();
        let body = json!({ "required": true, "content": { "application/json": { "schema": schema } } });
        let operation = self.operation(path, "post").with("operationId", id).with("summary", summary);
        operation.with("requestBody", body).errors(&ERRORS).errors(&WRITE_ERRORS)
    }

    /// Adds keywords to the fields of `T`, for what their types do not express. `"required": true` makes one required.
    pub(crate) fn constrain<T: JsonSchema>(&mut self, mut fields: Value) {
        let name = T::schema_name();
        let schema =
            self.requests.definitions_mut().get_mut(&*name).or(self.responses.definitions_mut().get_mut(&*name));
        let schema = schema.unwrap_or_else(|| panic!("no operation uses {name} yet"));
        for (field, keywords) in fields.as_object_mut().unwrap() {
            if keywords.as_object_mut().unwrap().remove("required").is_some() {
                schema["required"].as_array_mut().unwrap().push(field.as_str().into());
            }
            let property = schema["properties"].get_mut(field);
            merge(property.unwrap_or_else(|| panic!("{name} has no field {field}")), keywords);
        }
    }

    /// Adds a named schema, and returns a reference to it.
    pub(crate) fn component(&mut self, name: &str, schema: Value) -> Value {
        self.document["components"]["schemas"][name] = schema;
        json!({ "$ref": format!("#/components/schemas/{name}") })
    }

    pub(crate) fn response_schema<T: JsonSchema>(&mut self) -> Value {
        self.responses.subschema_for::<T>().to_value()
    }

    fn operation(&mut self, path: &str, method: &str) -> Operation<'_> {
        Operation { json: &mut self.document["paths"][path][method], responses: &mut self.responses }
    }

    fn parameter(&self, name: &str, query: &Value) -> Value {
        let mut schema = query["properties"][name].clone();
        let keywords = schema.as_object_mut().unwrap();
        let description = keywords.remove("description");
        if description.is_none() && self.document["components"]["parameters"].get(name).is_some() {
            return json!({ "$ref": format!("#/components/parameters/{name}") });
        }
        keywords.retain(|keyword, value| keyword != "default" || value != "");
        // An optional parameter is left out, and is never null.
        if let Some(kind) = schema["type"].get(0).cloned() {
            schema["type"] = kind;
        }
        let is_required = query["required"].as_array().is_some_and(|required| required.contains(&name.into()));
        json!({ "name": name, "in": "query", "required": is_required, "description": description, "schema": schema })
    }
}

impl Operation<'_> {
    pub(crate) fn with(self, field: &str, value: impl Serialize) -> Self {
        self.json[field] = json!(value);
        self
    }

    /// Adds fields to a parameter.
    pub(crate) fn parameter(self, name: &str, fields: Value) -> Self {
        let parameters = self.json["parameters"].as_array_mut().unwrap();
        let parameter = parameters.iter_mut().find(|parameter| parameter["name"] == name);
        merge(parameter.unwrap_or_else(|| panic!("there is no parameter {name}")), &fields);
        self
    }

    pub(crate) fn describe_parameter(self, name: &str, description: &str) -> Self {
        self.parameter(name, json!({ "description": description }))
    }

    /// Declares that a parameter names a service or an application.
    pub(crate) fn name_parameter(self, name: &str) -> Self {
        self.parameter(name, json!({ "example": "orders", "schema": { "$ref": NAME } }))
    }

    /// Sets the example of the request body.
    pub(crate) fn example(self, body: Value) -> Self {
        self.json["requestBody"]["content"]["application/json"]["example"] = body;
        self
    }

    pub(crate) fn errors(self, statuses: &[u16]) -> Self {
        for status in statuses {
            self.json["responses"][status.to_string()] = json!({ "$ref": "#/components/responses/Error" });
        }
        self
    }

    pub(crate) fn returns<T: JsonSchema>(self, description: &str) {
        let schema = self.responses.subschema_for::<T>().to_value();
        self.respond(description, &schema);
    }

    /// For the response to a blocking read, to which `Gateway::respond` adds two fields.
    pub(crate) fn returns_view<T: JsonSchema>(self, description: &str) {
        self.responses.subschema_for::<T>();
        let mut schema = T::json_schema(self.responses).to_value();
        schema.as_object_mut().unwrap().remove("description");
        for (field, component) in [("index", "Index"), ("stale_ms", "StaleMs")] {
            schema["properties"][field] = json!({ "$ref": format!("#/components/schemas/{component}") });
            schema["required"].as_array_mut().unwrap().push(field.into());
        }
        self.respond(description, &schema);
    }

    fn respond(self, description: &str, schema: &Value) {
        self.json["responses"]["200"] =
            json!({ "description": description, "content": { "application/json": { "schema": schema } } });
    }
}

/// The keywords for the length of a string.
pub(crate) fn length(min: usize, max: usize) -> Value {
    json!({ "minLength": min, "maxLength": max })
}

/// The keywords for a string that has one of these values.
pub(crate) fn one_of(values: &[&str]) -> Value {
    json!({ "enum": values })
}

/// Returns the fields of a struct in the order of their declaration, which serde passes to a deserializer.
fn fields_in_order<T: DeserializeOwned>() -> &'static [&'static str] {
    let mut fields: &[&str] = &[];
    // The deserializer always fails.
    _ = T::deserialize(FieldNames(&mut fields));
    fields
}

struct FieldNames<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for FieldNames<'_> {
    type Error = de::value::Error;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        *self.0 = fields;
        self.deserialize_any(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(de::Error::custom("there is no value"))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct newtype_struct seq
        tuple tuple_struct map enum identifier ignored_any
    }
}
