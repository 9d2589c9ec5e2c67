//! Translates Consul's service definitions into the registrar's.

use std::collections::BTreeMap;

use quorate_recipes::{
    discovery::{Instance, InstanceBuilder},
    internal::parse_weight,
};
use serde_json::Value;

use super::{
    check,
    extras::{Extras, TaggedAddress},
    fields::Fields,
    render,
};
use crate::{
    ApiError,
    checks::Trust,
    registrar::{Definition, Surroundings},
};

/// Returns the id in Consul, and the definition.
pub(super) async fn parse(
    mut fields: Fields,
    trust: Trust,
    surroundings: &Surroundings,
) -> Result<(String, Definition), ApiError> {
    let service: String = fields.require("Name")?;
    let id = fields.take("ID")?.unwrap_or_else(|| service.clone());
    let mut definition = Definition { service, address: fields.take("Address")?, ..Definition::default() };
    let mut extras = Extras {
        id: id.contains('/').then(|| id.clone()),
        enable_tag_override: fields.take("EnableTagOverride")?.unwrap_or(false),
        ..Extras::default()
    };
    parse_meta(&mut fields, &mut definition, &mut extras)?;
    parse_tags(&mut fields, &mut definition, &mut extras)?;
    let port = fields.take("Port")?;
    extras.has_no_port = port.is_none();
    definition.port = port.unwrap_or(if definition.tls == Some(true) { 443 } else { 80 });
    for (tag, tagged) in fields.take::<BTreeMap<String, Value>>("TaggedAddresses")?.unwrap_or_default() {
        let mut tagged = Fields::new(format_args!("TaggedAddresses.{tag}"), tagged)?;
        let address = tagged.take("Address")?.unwrap_or_default();
        let port = tagged.take("Port")?.unwrap_or(0);
        tagged.finish()?;
        extras.tagged_addresses.insert(tag, TaggedAddress { address, port });
    }
    let checks = fields.objects("Check", "Checks")?;
    let count = checks.len();
    for ((name, check), number) in checks.into_iter().zip(1..) {
        definition.set_check(check::parse(Fields::new(name, check)?, render::check_id(&id, number, count))?);
    }
    fields.ignore(&["Token", "Locality"]);
    fields.finish()?;
    definition.fill_address(trust, surroundings).await;
    let translate = |error| ApiError::from(error).rename_field(|field| consul_field(field, count));
    let address = definition.resolve_address(trust).map_err(translate)?;
    definition.id = Some(render::instance_id(&id, &address));
    definition.consul = Some(extras.encode());
    Ok((id, Definition { address: Some(address), ..definition }))
}

/// Parses `Meta` and `Weights`, which both can set the weight.
fn parse_meta(fields: &mut Fields, definition: &mut Definition, extras: &mut Extras) -> Result<(), ApiError> {
    let mut metadata: BTreeMap<String, String> = fields.take("Meta")?.unwrap_or_default();
    let sent_weight = metadata.remove("weight");
    definition.weight = sent_weight.as_deref().and_then(parse_weight);
    if let Some(weights) = fields.take("Weights")? {
        let mut weights = Fields::new("Weights", weights)?;
        definition.weight = weights.take("Passing")?.filter(|passing| *passing != 1).or(definition.weight);
        extras.warning_weight = Some(weights.take("Warning")?.unwrap_or(0)).filter(|warning| *warning != 1);
        weights.finish()?;
    }
    if sent_weight != definition.weight.map(|weight| weight.to_string()) {
        extras.meta.insert("weight".into(), sent_weight);
    }
    definition.tls = Some(metadata.get("secure").is_some_and(|secure| secure == "true"));
    definition.zone = metadata.remove("zone");
    let sample = sample(|instance| metadata.iter().fold(instance, |instance, (key, value)| instance.meta(key, value)));
    let custom: BTreeMap<_, _> = sample.custom_metadata().map(|(key, value)| (key.into(), value.into())).collect();
    let reserved = metadata.into_iter().filter(|(key, _)| !custom.contains_key(key));
    extras.meta.extend(reserved.map(|(key, value)| (key, Some(value))));
    definition.metadata = Some(custom);
    Ok(())
}

fn parse_tags(fields: &mut Fields, definition: &mut Definition, extras: &mut Extras) -> Result<(), ApiError> {
    let Some(sent) = fields.take::<Vec<String>>("Tags")? else { return Ok(()) };
    let tags: Vec<_> = sent.iter().filter(|tag| !tag.trim().is_empty()).cloned().collect();
    let sample = sample(|instance| tags.iter().fold(instance, InstanceBuilder::tag));
    extras.tags = Some(sent).filter(|sent| !sample.tags().eq(sent.iter().map(String::as_str)));
    definition.tags = Some(tags);
    Ok(())
}

/// An instance that shows how tags or metadata are stored.
fn sample(describe: impl FnOnce(InstanceBuilder) -> InstanceBuilder) -> Instance {
    describe(Instance::builder("a").id("a").address("a").port(1)).build().expect("no tag is blank")
}

/// Gives Consul's behavior to a definition that version 0.3.0 has stored, if it came from Consul's routes. That version
/// did not record the route, but these definitions have an id and defaults of a distinct form.
pub(crate) fn upgrade(definition: &mut Definition) {
    let suffix = render::instance_id("", definition.address.as_deref().unwrap_or_default());
    let Some(id) = definition.id.as_ref().and_then(|id| id.strip_suffix(&suffix)) else { return };
    let count = definition.checks.len();
    if definition.tls.is_none() || definition.checks.iter().any(|check| check.remove_after_ms.is_none()) {
        return;
    }
    for (check, number) in definition.checks.iter_mut().zip(1..) {
        check.id.get_or_insert_with(|| render::check_id(id, number, count));
        check.remove_after_ms.take_if(|ms| *ms == 0);
        check.consul = Some(Box::default());
    }
    definition.consul = Some(String::new());
}

/// Translates the path of a field in a parsed definition with `checks` checks back to Consul's names.
pub(crate) fn consul_field(field: &str, checks: usize) -> String {
    let translate = |name| match name {
        "service" => "Name",
        "id" => "ID",
        "address" => "Address",
        "tags" => "Tags",
        "metadata" => "Meta",
        "checks[0]" if checks == 1 => "Check",
        "method" => "Method",
        "headers" => "Header",
        "http" => "HTTP",
        "grpc" => "GRPC",
        name => name,
    };
    field.split('.').map(translate).collect::<Vec<_>>().join(".").replace("checks", "Checks")
}
