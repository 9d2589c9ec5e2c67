//! Encodes an instance as one JSON object, with the fields in Curator's order.
//!
//! When writing: nulls are included, and `enabled` only if it is false, because old Java readers do not know it. When
//! reading: every field may be missing, unknown ones are ignored unless there are no others, and the payload may have
//! any shape.

use serde::{Serialize, Serializer};
use serde_json::{Map, Value};

use super::{Instance, Payload, ServiceType, UriSpec, packed::PackedPayload};
use crate::json_size::{VALUES_MAX, has_too_many_values};

/// A template can repeat a long variable thousands of times.
const URI_VARIABLE_BYTES_MAX: usize = 4_096;

/// Why the data of a node is not a valid instance.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BadInstance {
    #[error("expected a JSON object: {0}")]
    Json(serde_json::Error),
    #[error("invalid value {1:.80} for field {0}: expected {2}")]
    Field(&'static str, String, &'static str),
    #[error("none of its fields belongs to an instance, as when a lock uses the path of the service")]
    Unrelated,
    #[error("it has more than {} JSON values", VALUES_MAX)]
    TooManyValues,
    #[error("the variables of its URI template expand to more than {} bytes", URI_VARIABLE_BYTES_MAX)]
    UriTooLong,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Written<'a> {
    name: &'a str,
    id: &'a str,
    address: Option<&'a str>,
    port: Option<u16>,
    ssl_port: Option<u16>,
    payload: &'a Payload,
    #[serde(rename = "registrationTimeUTC")]
    registration_time_utc: i64,
    service_type: ServiceType,
    uri_spec: Option<&'a UriSpec>,
    #[serde(skip_serializing_if = "is_true")]
    enabled: bool,
}

fn is_true(flag: &bool) -> bool {
    *flag
}

impl Serialize for ServiceType {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

pub(crate) fn write(instance: &Instance) -> Vec<u8> {
    let instance = &instance.as_stored();
    let written = Written {
        name: &instance.name,
        id: &instance.id,
        address: instance.address.as_deref(),
        port: instance.port,
        ssl_port: instance.tls_port,
        payload: &instance.payload.unpack(),
        registration_time_utc: instance.registered_at_ms,
        service_type: instance.service_type,
        uri_spec: instance.uri_spec.as_ref(),
        enabled: instance.enabled,
    };
    serde_json::to_vec(&written).expect("all keys are strings")
}

/// Parses a node. The name and the id are `service` and `node`, whatever the data says, because the access policy protects
/// only the path.
pub(crate) fn read(service: &str, node: &str, data: &[u8]) -> Result<Instance, BadInstance> {
    if has_too_many_values(data) {
        return Err(BadInstance::TooManyValues);
    }
    let mut fields: Map<String, Value> = serde_json::from_slice(data).map_err(BadInstance::Json)?;
    let count = fields.len();
    let mut take = |key: &'static str| fields.remove(key).filter(|value| !value.is_null());
    for key in ["name", "id"] {
        text(key, take(key))?;
    }
    let instance = Instance {
        name: service.to_owned(),
        id: node.to_owned(),
        address: text("address", take("address"))?,
        port: port("port", take("port"))?,
        tls_port: port("sslPort", take("sslPort"))?,
        payload: PackedPayload::of_node(Payload::read(take("payload").unwrap_or(Value::Null)), data),
        registered_at_ms: take("registrationTimeUTC").and_then(|value| value.as_i64()).unwrap_or(0),
        service_type: take("serviceType").and_then(|value| ServiceType::read(value.as_str()?)).unwrap_or_default(),
        uri_spec: take("uriSpec").and_then(|value| serde_json::from_value(value).ok()).map(UriSpec::shared),
        enabled: match take("enabled") {
            None => true,
            Some(Value::Bool(enabled)) => enabled,
            Some(other) => return Err(BadInstance::Field("enabled", other.to_string(), "true or false")),
        },
    };
    if instance.uri_spec.as_ref().is_some_and(|spec| spec.expands_beyond(&instance, URI_VARIABLE_BYTES_MAX)) {
        return Err(BadInstance::UriTooLong);
    }
    if count > 0 && fields.len() == count { Err(BadInstance::Unrelated) } else { Ok(instance) }
}

fn text(key: &'static str, value: Option<Value>) -> Result<Option<String>, BadInstance> {
    match value {
        None => Ok(None),
        Some(Value::String(text)) => Ok(Some(text)),
        Some(other) => Err(BadInstance::Field(key, other.to_string(), "a string")),
    }
}

/// Java also accepts a quoted number.
fn port(key: &'static str, value: Option<Value>) -> Result<Option<u16>, BadInstance> {
    let Some(value) = value else { return Ok(None) };
    let port = match &value {
        Value::Number(number) => number.as_u64().and_then(|number| u16::try_from(number).ok()),
        Value::String(text) => text.trim().parse().ok(),
        _ => None,
    };
    port.map(Some).ok_or_else(|| BadInstance::Field(key, value.to_string(), "a port number up to 65535"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An instance as registered by a Spring application.
    const SPRING: &str = r#"{"name":"cloud-provider-payment","id":"6d4e5121-6c17-4023-8f7b-8922f8b70cae","address":"DESKTOP-26GC398","port":8005,"sslPort":null,"payload":{"@class":"org.springframework.cloud.zookeeper.discovery.ZookeeperInstance","id":"application-1","name":"cloud-provider-payment","metadata":{"instance_status":"UP"}},"registrationTimeUTC":1610116500446,"serviceType":"DYNAMIC","uriSpec":{"parts":[{"value":"scheme","variable":true},{"value":"://","variable":false},{"value":"address","variable":true},{"value":":","variable":false},{"value":"port","variable":true}]}}"#;

    #[test]
    fn spring_instance_json_round_trips_byte_for_byte() {
        let instance =
            read("cloud-provider-payment", "6d4e5121-6c17-4023-8f7b-8922f8b70cae", SPRING.as_bytes()).unwrap();

        assert_eq!(instance.uri(), "http://DESKTOP-26GC398:8005");
        assert!(instance.is_up());
        assert_eq!(String::from_utf8(write(&instance)).unwrap(), SPRING);
    }

    #[test]
    fn built_instance_serializes_like_spring() {
        let built = Instance::builder("cloud-provider-payment")
            .id("6d4e5121-6c17-4023-8f7b-8922f8b70cae")
            .address("DESKTOP-26GC398")
            .port(8005)
            .registered_at_ms(1_610_116_500_446)
            .build()
            .unwrap();

        // Spring uses its application context id as the payload id; Quorate uses the instance id.
        let expected = SPRING.replace("application-1", "6d4e5121-6c17-4023-8f7b-8922f8b70cae");
        assert_eq!(String::from_utf8(write(&built)).unwrap(), expected);
    }

    #[test]
    fn disabled_instance_is_serialized_with_enabled_false() {
        let off = Instance::builder("a").id("1").address("h").port(1).registered_at_ms(0).enabled(false);
        let off = off.build_for(&super::super::PayloadProfile::None).unwrap();

        let json = String::from_utf8(write(&off)).unwrap();

        assert!(
            json.starts_with(r#"{"name":"a","id":"1","address":"h","port":1,"sslPort":null,"payload":null,"#),
            "{json}"
        );
        assert!(json.ends_with(r#","enabled":false}"#), "{json}");
    }

    #[test]
    fn disabled_or_zero_weight_instance_is_serialized_as_out_of_service() {
        let built = |builder: super::super::InstanceBuilder| {
            let written = write(&builder.address("h").port(1).build().unwrap());
            read("", "", &written).unwrap().status().map(str::to_owned)
        };

        assert_eq!(built(Instance::builder("a").enabled(false)).unwrap(), "OUT_OF_SERVICE");
        assert_eq!(built(Instance::builder("a").weight(0)).unwrap(), "OUT_OF_SERVICE");
        assert_eq!(built(Instance::builder("a").weight(0).status(super::super::Status::Down)).unwrap(), "DOWN");
        assert_eq!(built(Instance::builder("a")).unwrap(), "UP");
    }

    #[test]
    fn every_field_may_be_missing() {
        let instance = read("orders", "a1", b"{}").unwrap();

        assert_eq!((instance.name(), instance.id()), ("orders", "a1"));
        assert_eq!((instance.address(), instance.port()), (None, None));
        assert!(instance.is_up());
    }

    #[test]
    fn unknown_fields_and_unexpected_types_are_tolerated() {
        let json = br#"{"id":"a1","port":"8080","serviceType":"NEW","uriSpec":7,"payload":[1],"since":3}"#;

        let instance = read("orders", "a1", json).unwrap();

        assert_eq!(instance.port(), Some(8080));
        assert_eq!(instance.service_type(), ServiceType::Dynamic);
        assert_eq!(instance.uri_spec(), None);
    }

    #[test]
    fn malformed_instance_json_is_rejected() {
        for data in
            [&b""[..], b"null", b"[]", b"{", b"\x1f\x8b", br#"{"port":70000}"#, br#"{"port":-1}"#, br#"{"id":5}"#]
        {
            assert!(read("orders", "a1", data).is_err(), "{data:?}");
        }
    }

    #[test]
    fn instance_that_would_expand_too_far_is_rejected() {
        let parse = |value: Value| read("a", "1", value.to_string().as_bytes()).map(drop);
        let parts = vec![serde_json::json!({ "value": "address", "variable": true }); 100];

        let uri = parse(serde_json::json!({ "address": "a".repeat(100), "uriSpec": { "parts": parts } }));
        assert!(matches!(uri, Err(BadInstance::UriTooLong)));
        assert!(matches!(parse(serde_json::json!({ "payload": vec![0; 20_000] })), Err(BadInstance::TooManyValues)));
        parse(serde_json::json!({ "payload": "\",".repeat(40_000) })).unwrap();
    }

    #[test]
    fn custom_payload_takes_about_the_memory_of_its_text() {
        let items = vec![serde_json::json!({ "a": 1 }); 1_000];
        let value = serde_json::json!({ "metadata": { "zone": "b" }, "items": items });
        let data = serde_json::json!({ "payload": value }).to_string();
        let mut instance = None;

        let counted = allocation_counter::measure(|| instance = read("a", "1", data.as_bytes()).ok());

        assert!(counted.bytes_current < 2 * data.len() as i64);
        let instance = instance.unwrap();
        assert_eq!(*instance.payload(), Payload::Other { class: None, value });
        assert_eq!(instance.metadata_entries().collect::<Vec<_>>(), [("zone", "b")]);
    }
}
