//! Checks that no message, field, enum value or method of the previous release has changed.
//!
//! `integration/released_api/protocols.txt` has a line for each item.

use std::{collections::BTreeSet, path::Path};

use prost::Message;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FileDescriptorSet, ServiceDescriptorProto, field_descriptor_proto::Label,
};

const FILES: [&str; 6] = [
    "quorate/v1/tree.proto",
    "quorate/v1/session.proto",
    "quorate/v1/admin.proto",
    "quorate/peer/v1/command.proto",
    "quorate/peer/v1/peer.proto",
    "quorate/peer/v1/feed.proto",
];

#[test]
fn released_protocol_definitions_are_unchanged() -> anyhow::Result<()> {
    let definitions = definitions(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../proto/proto"));

    quorate_testkit::released::check("protocols", &definitions)
}

fn definitions(folder: &Path) -> BTreeSet<String> {
    let compiled = protox::compile(FILES, [folder]).unwrap().encode_to_vec();
    let mut lines = BTreeSet::new();
    for file in FileDescriptorSet::decode(compiled.as_slice()).unwrap().file {
        let package = file.package();
        file.message_type.iter().for_each(|message| add_message(package, message, &mut lines));
        file.enum_type.iter().for_each(|values| add_enum(package, values, &mut lines));
        file.service.iter().for_each(|service| add_service(package, service, &mut lines));
    }
    lines
}

fn add_message(within: &str, message: &DescriptorProto, lines: &mut BTreeSet<String>) {
    let name = format!("{within}.{}", message.name());
    lines.insert(format!("message {name}"));
    for field in &message.field {
        let repeated = if field.label() == Label::Repeated { "repeated " } else { "" };
        // A field must not move to another `oneof`, because setting it would then clear other fields.
        let one_of = field.oneof_index.map_or("", |index| message.oneof_decl[index as usize].name());
        let kind = format!("{:?} {}", field.r#type(), field.type_name());
        let line = format!("{name} {} = {}: {repeated}{} {one_of}", field.name(), field.number(), kind.trim_end());
        lines.insert(line.trim_end().to_owned());
    }
    message.nested_type.iter().for_each(|nested| add_message(&name, nested, lines));
    message.enum_type.iter().for_each(|values| add_enum(&name, values, lines));
}

fn add_enum(within: &str, values: &EnumDescriptorProto, lines: &mut BTreeSet<String>) {
    for value in &values.value {
        lines.insert(format!("{within}.{} {} = {}", values.name(), value.name(), value.number()));
    }
}

fn add_service(within: &str, service: &ServiceDescriptorProto, lines: &mut BTreeSet<String>) {
    for call in &service.method {
        let asks = call.client_streaming();
        let answers = call.server_streaming();
        let kinds = format!("{} (stream: {asks}) gives {} (stream: {answers})", call.input_type(), call.output_type());
        lines.insert(format!("{within}.{}/{} takes {kinds}", service.name(), call.name()));
    }
}
