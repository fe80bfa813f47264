//! The client API as JSON Schema (OpenAPI 3.1 dialect), derived from the protobuf descriptors.
//! Comments in the `.proto` files become descriptions.

use std::collections::BTreeMap;

use prost::Message as _;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    FileDescriptorSet,
};
use serde_json::{Map, Value, json};

include!(concat!(env!("OUT_DIR"), "/kinds.rs"));

/// The description and message types of one RPC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RpcSchema {
    /// The RPC's comment in its `.proto` file.
    pub description: String,
    pub request: String,
    pub response: String,
}

/// The types and RPCs of the client API.
#[derive(Clone, Debug, Default)]
pub struct ApiSchema {
    /// The JSON Schema of each message and enum, by name.
    pub types: Map<String, Value>,
    /// The RPCs, by method name.
    pub rpcs: BTreeMap<String, RpcSchema>,
}

/// Field numbers in `descriptor.proto`, which form the path of a source comment.
const MESSAGES: i32 = 4;
const ENUMS: i32 = 5;
const SERVICES: i32 = 6;
const PARTS: i32 = 2;

impl ApiSchema {
    pub fn client_api() -> Self {
        // The embedded descriptors always decode; a test checks that.
        let files = FileDescriptorSet::decode(crate::DESCRIPTORS).unwrap_or_default().file;
        let mut schema = Self::default();
        for file in files.iter().filter(|file| CLIENT_FILES.contains(&file.name())) {
            schema.add(file);
        }
        schema
    }

    fn add(&mut self, file: &FileDescriptorProto) {
        let comments = comments(file);
        let comment = |path: &[i32]| comments.get(path).cloned().unwrap_or_default();
        for (at, message) in (0..).zip(&file.message_type) {
            let fields = (0..).zip(&message.field).filter(|(_, it)| it.name() != GRPC_ONLY);
            let fields = fields.map(|(place, field)| {
                let mut shape = nullable(shape(message, field));
                describe(&mut shape, comment(&[MESSAGES, at, PARTS, place]));
                (field.name().to_owned(), shape)
            });
            let fields: Map<String, Value> = fields.collect();
            let mut definition = json!({"type": "object", "properties": fields});
            describe(&mut definition, comment(&[MESSAGES, at]));
            self.types.insert(message.name().to_owned(), definition);
        }
        for (at, choice) in (0..).zip(&file.enum_type) {
            let values = (0..).zip(&choice.value).filter(|(_, value)| value.number() != 0);
            let (mut words, mut lines) = (Vec::new(), vec![comment(&[ENUMS, at])]);
            for (place, value) in values {
                let word = word(choice, value.name());
                let comment = comment(&[ENUMS, at, PARTS, place]);
                lines.extend((!comment.is_empty()).then(|| format!("- `{word}`: {comment}")));
                words.push(word);
            }
            let mut definition = json!({"type": "string", "enum": words});
            describe(&mut definition, lines.join("\n").trim().to_owned());
            self.types.insert(choice.name().to_owned(), definition);
        }
        for (at, service) in (0..).zip(&file.service) {
            for (place, call) in (0..).zip(&service.method) {
                let message = |name: &str| name.rsplit('.').next().unwrap_or_default().to_owned();
                let (request, response) = (message(call.input_type()), message(call.output_type()));
                let description = comment(&[SERVICES, at, PARTS, place]);
                self.rpcs
                    .insert(call.name().to_owned(), RpcSchema { description, request, response });
            }
        }
    }
}

/// The leading comment of each element of a file, joined into one line and keyed by source path.
fn comments(file: &FileDescriptorProto) -> BTreeMap<Vec<i32>, String> {
    let places = file.source_code_info.iter().flat_map(|info| &info.location);
    let comment = places.filter(|place| !place.leading_comments().is_empty());
    comment
        .map(|place| {
            let lines = place.leading_comments().lines().map(str::trim);
            (place.path.clone(), lines.collect::<Vec<_>>().join(" ").trim().to_owned())
        })
        .collect()
}

fn describe(definition: &mut Value, comment: String) {
    if !comment.is_empty() {
        definition["description"] = comment.into();
    }
}

/// An enum value's JSON name, as in `json::names`: `WAIT_CODE_NOT_DUE` of `WaitCode` is `not_due`.
fn word(choice: &EnumDescriptorProto, name: &str) -> String {
    let capitals = choice.name().chars().filter(char::is_ascii_uppercase).count();
    name.splitn(capitals + 1, '_').last().unwrap_or_default().to_ascii_lowercase()
}

/// The JSON Schema of a field's value.
fn shape(message: &DescriptorProto, field: &FieldDescriptorProto) -> Value {
    let name = field.name();
    let refers = |to: &str| {
        let to = to.rsplit('.').next().unwrap_or_default();
        json!({"$ref": format!("#/components/schemas/{to}")})
    };
    let is_map = message.nested_type.iter().any(|nested| {
        nested.options.as_ref().is_some_and(|options| options.map_entry())
            && field.type_name().ends_with(&format!(".{}.{}", message.name(), nested.name()))
    });
    if is_map {
        let values = match (message.name(), name) {
            (_, "namespace_quotas") => json!({"type": "integer", "minimum": 0}),
            // Only this map has messages as values, and each of them is a plain array in JSON.
            ("LatestRunsResponse", _) => json!({"type": "array", "items": refers("Run")}),
            _ => json!({"type": "string"}),
        };
        return json!({"type": "object", "additionalProperties": values});
    }
    let one = match field.r#type() {
        Type::Enum | Type::Message | Type::Group => refers(field.type_name()),
        Type::String => json!({"type": "string"}),
        Type::Bool => json!({"type": "boolean"}),
        // Any JSON value. Other bytes are `{"base64": "…"}`.
        Type::Bytes => json!({}),
        Type::Int64 if TIMESTAMPS.contains(&name) || name.ends_with("_at") => {
            json!({"type": "string", "format": "date-time"})
        }
        Type::Int64 if DURATIONS.contains(&name) => {
            json!({"type": "string", "examples": ["1h30m"]})
        }
        Type::Uint32 | Type::Uint64 | Type::Fixed32 | Type::Fixed64 => {
            json!({"type": "integer", "minimum": 0})
        }
        Type::Int32
        | Type::Int64
        | Type::Sint32
        | Type::Sint64
        | Type::Sfixed32
        | Type::Sfixed64 => json!({"type": "integer"}),
        Type::Float | Type::Double => json!({"type": "number"}),
    };
    match field.label() {
        Label::Repeated => json!({"type": "array", "items": one}),
        Label::Optional | Label::Required => one,
    }
}

/// Also allows null, which represents an absent value.
fn nullable(shape: Value) -> Value {
    match shape.get("type").cloned() {
        Some(Value::String(kind)) if kind != "array" && kind != "boolean" => {
            let mut shape = shape;
            shape["type"] = json!([kind, "null"]);
            shape
        }
        None if shape.get("$ref").is_some() => json!({"anyOf": [shape, {"type": "null"}]}),
        Some(_) | None => shape,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::names::{Named, number};
    use crate::v1;

    #[test]
    fn types_and_rpcs_have_descriptions() {
        let schema = ApiSchema::client_api();
        let status = &schema.types["Task"]["properties"]["status"];
        assert_eq!(status["anyOf"][0]["$ref"], "#/components/schemas/TaskStatus");
        let at = &schema.types["Run"]["properties"]["scheduled_for"];
        assert_eq!(at["format"], "date-time", "{at}");
        let labels = &schema.types["Worker"]["properties"]["labels"];
        assert_eq!(labels["additionalProperties"]["type"], "string", "{labels}");
        let list = &schema.rpcs["ListTasks"];
        assert_eq!((&*list.request, &*list.response), ("ListTasksRequest", "ListTasksResponse"));
        assert!(list.description.starts_with("Tasks that match"), "{list:?}");
        assert!(schema.rpcs.values().all(|call| !call.response.is_empty()));
    }

    #[test]
    fn enum_values_match_the_json_mapping() {
        fn check<E: Named>(schema: &ApiSchema, name: &str) {
            let words = schema.types[name]["enum"].as_array().expect("words");
            assert_eq!(words.len(), E::NAMES.len());
            for word in words {
                number::<E>(word.as_str().expect("a word")).expect("it is known");
            }
        }
        let schema = ApiSchema::client_api();
        check::<v1::WaitCode>(&schema, "WaitCode");
        check::<v1::DstFold>(&schema, "DstFold");
        check::<v1::Act>(&schema, "Act");
    }
}
