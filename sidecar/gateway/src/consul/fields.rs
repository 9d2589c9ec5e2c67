//! Reads JSON objects as leniently as Consul does.

use std::{fmt::Display, time::Duration};

use serde::de::DeserializeOwned;
use serde_json::Value;

use super::params::duration;
use crate::{
    ApiError,
    error::reword_type,
    strict::{normalize_numbers, not_an_object},
};

/// The fields of a JSON object that are set and have not been read yet. Names ignore case and underscores.
pub(super) struct Fields {
    prefix: String,
    unread: Vec<(String, Value)>,
}

impl Fields {
    pub(super) fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let invalid = |error| ApiError::bad_request(format!("cannot parse the request body as JSON: {error}"));
        Self::root("body", serde_json::from_slice(body).map_err(invalid)?)
    }

    /// An object whose name does not precede those of its fields in errors.
    pub(super) fn root(name: &str, mut value: Value) -> Result<Self, ApiError> {
        normalize_numbers(&mut value);
        Ok(Self { prefix: String::new(), ..Self::new(name, value)? })
    }

    pub(super) fn new(name: impl Display, value: Value) -> Result<Self, ApiError> {
        let Value::Object(fields) = value else {
            return Err(ApiError::invalid(&name.to_string(), not_an_object(&value)));
        };
        Ok(Self { prefix: format!("{name}."), unread: fields.into_iter().filter(|(_, value)| is_set(value)).collect() })
    }

    pub(super) fn take<T: DeserializeOwned>(&mut self, name: &str) -> Result<Option<T>, ApiError> {
        let position = self.unread.iter().position(|(own, _)| is_named(own, name));
        let value = position.map(|position| serde_json::from_value::<T>(self.unread.remove(position).1));
        value.transpose().map_err(|error| self.invalid(name, reword_type(&error.to_string())))
    }

    pub(super) fn require<T: DeserializeOwned>(&mut self, name: &str) -> Result<T, ApiError> {
        self.take(name)?.ok_or_else(|| self.invalid(name, "it is missing, empty or 0; set it"))
    }

    /// A duration is text, or a number of nanoseconds.
    pub(super) fn millis(&mut self, name: &str) -> Result<Option<u64>, ApiError> {
        let time = match self.take::<Value>(name)? {
            None => return Ok(None),
            Some(Value::String(text)) => duration(&format!("{}{name}", self.prefix), &text)?,
            Some(other) => {
                let invalid = || self.invalid(name, format!("expected a duration such as \"30s\", not {other}"));
                Duration::from_nanos(other.as_u64().ok_or_else(invalid)?)
            }
        };
        Ok(time.as_millis().try_into().ok().filter(|millis| *millis > 0))
    }

    /// Takes the object in the field `one` and those in the list `many`, with their paths. Omits empty ones.
    pub(super) fn objects(&mut self, one: &str, many: &str) -> Result<Vec<(String, Value)>, ApiError> {
        let mut objects = Vec::new();
        for name in [one, many] {
            match self.take(name)? {
                Some(Value::Array(list)) => {
                    objects.extend(
                        list.into_iter().zip(0..).map(|(item, n)| (format!("{}{name}[{n}]", self.prefix), item)),
                    );
                }
                value => objects.extend(value.map(|value| (format!("{}{name}", self.prefix), value))),
            }
        }
        objects.retain(|(_, object)| !is_blank(object));
        Ok(objects)
    }

    pub(super) fn ignore(&mut self, names: &[&str]) {
        self.unread.retain(|(own, _)| !names.iter().any(|name| is_named(own, name)));
    }

    /// Rejects the unread fields, unless they have their default value.
    pub(super) fn finish(&self) -> Result<(), ApiError> {
        let defaults = [("Namespace", "default"), ("Partition", "default"), ("Kind", "typical")];
        let is_default =
            |name, value: &Value| defaults.iter().any(|(own, default)| is_named(name, own) && value == default);
        match self.unread.iter().find(|(name, value)| !is_blank(value) && !is_default(name, value)) {
            Some((name, _)) => Err(self.invalid(name, "Quorate does not support this field here; remove it")),
            None => Ok(()),
        }
    }

    /// An empty `name` stands for the object itself.
    pub(super) fn invalid(&self, name: &str, reason: impl ToString) -> ApiError {
        let path = format!("{}{name}", self.prefix);
        ApiError::invalid(if path.is_empty() { "body" } else { path.trim_end_matches('.') }, reason)
    }
}

fn is_named(key: &str, name: &str) -> bool {
    key.replace('_', "").eq_ignore_ascii_case(name)
}

/// Whether a structure contains nothing but zero values.
fn is_blank(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.values().all(is_blank),
        // Clients format an unset duration as `0s` or `0ms`.
        Value::String(text) if text.ends_with('s') => duration("", text).is_ok_and(|time| time.is_zero()),
        value => !is_set(value),
    }
}

/// Clients send the zero value for fields that their user has not set.
fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(value) => *value,
        Value::Number(number) => number.as_u64() != Some(0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        // A map of metadata may have only empty values.
        Value::Object(fields) => fields.values().any(|value| value.is_string() || is_set(value)),
    }
}
