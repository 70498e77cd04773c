//! Encodes the OpenAPI v2 document as protobuf, the only encoding in which kubectl requests it.
//!
//! Static tables map JSON members to the fields of google/gnostic's `OpenAPIv2.proto`. They cover only the members that
//! our documents use.

use crate::protobuf::wire::{put_bytes, put_double, put_nested, put_number};
use serde_json::Value;

/// The protobuf encoding of a JSON value. Arrays become repeated fields, except in [`Type::Any`].
enum Type {
    Text,
    Number,
    Double,
    Bool,
    /// Arbitrary JSON, stored in a YAML string field (JSON is valid YAML).
    Any,
    /// A list of any JSON.
    AnyList,
    Message(&'static Message),
    /// A message with the value in this field.
    Wrapped(u32, &'static Type),
    /// A message in which this field repeats. Each entry has a name in field 1 and a value in field 2.
    Map(u32, &'static Type),
    /// A parameter; the message type depends on its `in` member.
    Parameter,
    /// `additionalProperties`: a schema or a boolean.
    AdditionalProperties,
}

/// Maps JSON members to field numbers. `extensions` is the field for `x-*` members.
struct Message {
    members: &'static [(&'static str, u32, Type)],
    extensions_field: u32,
}

const TEXT: Type = Type::Text;
static SCHEMA: Type = Type::Message(&SCHEMA_FIELDS);
static SCHEMA_FIELDS: Message = Message {
    members: &[
        ("$ref", 1, TEXT),
        ("format", 2, TEXT),
        ("title", 3, TEXT),
        ("description", 4, TEXT),
        ("default", 5, Type::Any),
        ("multipleOf", 6, Type::Double),
        ("maximum", 7, Type::Double),
        ("exclusiveMaximum", 8, Type::Bool),
        ("minimum", 9, Type::Double),
        ("exclusiveMinimum", 10, Type::Bool),
        ("maxLength", 11, Type::Number),
        ("minLength", 12, Type::Number),
        ("pattern", 13, TEXT),
        ("maxItems", 14, Type::Number),
        ("minItems", 15, Type::Number),
        ("uniqueItems", 16, Type::Bool),
        ("maxProperties", 17, Type::Number),
        ("minProperties", 18, Type::Number),
        ("required", 19, TEXT),
        ("enum", 20, Type::AnyList),
        ("additionalProperties", 21, Type::AdditionalProperties),
        ("type", 22, Type::Wrapped(1, &TEXT)),
        ("items", 23, Type::Wrapped(1, &SCHEMA)),
        ("properties", 25, Type::Map(1, &SCHEMA)),
    ],
    extensions_field: 31,
};
const RESPONSE: Type = Type::Message(&RESPONSE_FIELDS);
static RESPONSE_FIELDS: Message =
    Message { members: &[("description", 1, TEXT), ("schema", 2, Type::Wrapped(1, &SCHEMA))], extensions_field: 5 };
const OPERATION: Type = Type::Message(&OPERATION_FIELDS);
static OPERATION_FIELDS: Message = Message {
    members: &[
        ("tags", 1, TEXT),
        ("summary", 2, TEXT),
        ("description", 3, TEXT),
        ("operationId", 5, TEXT),
        ("produces", 6, TEXT),
        ("consumes", 7, TEXT),
        ("parameters", 8, Type::Parameter),
        ("responses", 9, Type::Map(1, &Type::Wrapped(1, &RESPONSE))),
        ("schemes", 10, TEXT),
        ("deprecated", 11, Type::Bool),
    ],
    extensions_field: 13,
};
const PATH: Type = Type::Message(&PATH_FIELDS);
static PATH_FIELDS: Message = Message {
    members: &[
        ("get", 2, OPERATION),
        ("put", 3, OPERATION),
        ("post", 4, OPERATION),
        ("delete", 5, OPERATION),
        ("options", 6, OPERATION),
        ("head", 7, OPERATION),
        ("patch", 8, OPERATION),
        ("parameters", 9, Type::Parameter),
    ],
    extensions_field: 10,
};
static BODY_PARAMETER: Message = Message {
    members: &[
        ("description", 1, TEXT),
        ("name", 2, TEXT),
        ("in", 3, TEXT),
        ("required", 4, Type::Bool),
        ("schema", 5, Type::Message(&SCHEMA_FIELDS)),
    ],
    extensions_field: 6,
};
static QUERY_PARAMETER: Message = Message {
    members: &[
        ("required", 1, Type::Bool),
        ("in", 2, TEXT),
        ("description", 3, TEXT),
        ("name", 4, TEXT),
        ("type", 6, TEXT),
        ("uniqueItems", 20, Type::Bool),
    ],
    extensions_field: 23,
};
static PATH_PARAMETER: Message = Message {
    members: &[
        ("required", 1, Type::Bool),
        ("in", 2, TEXT),
        ("description", 3, TEXT),
        ("name", 4, TEXT),
        ("type", 5, TEXT),
        ("uniqueItems", 19, Type::Bool),
    ],
    extensions_field: 22,
};
const API_KEY: Type = Type::Message(&API_KEY_FIELDS);
static API_KEY_FIELDS: Message = Message {
    members: &[("type", 1, TEXT), ("name", 2, TEXT), ("in", 3, TEXT), ("description", 4, TEXT)],
    extensions_field: 5,
};
static DOCUMENT: Message = Message {
    members: &[
        ("swagger", 1, TEXT),
        (
            "info",
            2,
            Type::Message(&Message {
                members: &[("title", 1, TEXT), ("version", 2, TEXT), ("description", 3, TEXT)],
                extensions_field: 7,
            }),
        ),
        ("paths", 8, Type::Map(2, &PATH)),
        ("definitions", 9, Type::Map(1, &SCHEMA)),
        ("security", 12, Type::Map(1, &Type::Wrapped(1, &TEXT))),
        ("securityDefinitions", 13, Type::Map(1, &Type::Wrapped(2, &API_KEY))),
    ],
    extensions_field: 16,
};

/// The document as a `openapi.v2.Document`.
pub(super) fn encode_document(value: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    encode_message(&mut out, &DOCUMENT, value);
    out
}

fn encode_message(out: &mut Vec<u8>, message: &Message, value: &Value) {
    for (name, value) in value.as_object().into_iter().flatten() {
        if let Some((_, field, type_)) = message.members.iter().find(|(member, ..)| member == name) {
            encode_field(out, *field, type_, value);
        } else if name.starts_with("x-") {
            put_nested(out, message.extensions_field, |out| {
                put_bytes(out, 1, name.as_bytes());
                encode_field(out, 2, &Type::Any, value);
            });
        } else {
            report_unencodable(format_args!("no field is known for {name:?}"));
        }
    }
}

fn encode_field(out: &mut Vec<u8>, field: u32, type_: &Type, value: &Value) {
    match (type_, value) {
        (Type::Any, value) => put_nested(out, field, |out| put_bytes(out, 2, value.to_string().as_bytes())),
        (Type::AnyList, Value::Array(values)) => {
            values.iter().for_each(|value| encode_field(out, field, &Type::Any, value))
        }
        (Type::Wrapped(inner_field, type_), value) => {
            put_nested(out, field, |out| encode_field(out, *inner_field, type_, value))
        }
        (type_, Value::Array(values)) => values.iter().for_each(|value| encode_field(out, field, type_, value)),
        (Type::Text, Value::String(text)) => put_bytes(out, field, text.as_bytes()),
        (Type::Bool, Value::Bool(value)) => put_number(out, field, u64::from(*value)),
        (Type::Number, Value::Number(number)) => put_number(out, field, number.as_u64().unwrap_or_default()),
        (Type::Double, Value::Number(number)) => put_double(out, field, number.as_f64().unwrap_or_default()),
        (Type::Message(members), value) => put_nested(out, field, |out| encode_message(out, members, value)),
        (Type::Map(entry_field, type_), Value::Object(entries)) => put_nested(out, field, |out| {
            for (name, value) in entries {
                put_nested(out, *entry_field, |out| {
                    put_bytes(out, 1, name.as_bytes());
                    encode_field(out, 2, type_, value);
                });
            }
        }),
        (Type::AdditionalProperties, Value::Bool(value)) => {
            put_nested(out, field, |out| put_number(out, 2, u64::from(*value)))
        }
        (Type::AdditionalProperties, value) => put_nested(out, field, |out| encode_field(out, 1, &SCHEMA, value)),
        (Type::Parameter, value) => put_nested(out, field, |out| encode_parameter(out, value)),
        (_, value) => report_unencodable(format_args!("{value} is not of the type of its field {field}")),
    }
}

/// Encodes a `ParametersItem`. Its field 1 is a `Parameter`, which holds a `BodyParameter` (field 1) or a
/// `NonBodyParameter` (field 2). The latter holds a query parameter (field 3) or a path parameter (field 4).
fn encode_parameter(out: &mut Vec<u8>, value: &Value) {
    put_nested(out, 1, |out| match value["in"].as_str() {
        Some("body") => put_nested(out, 1, |out| encode_message(out, &BODY_PARAMETER, value)),
        Some("path") => put_nested(out, 2, |out| put_nested(out, 4, |out| encode_message(out, &PATH_PARAMETER, value))),
        _ => put_nested(out, 2, |out| put_nested(out, 3, |out| encode_message(out, &QUERY_PARAMETER, value))),
    });
}

/// Fails a unit test. A server omits the value instead.
fn report_unencodable(reason: std::fmt::Arguments<'_>) {
    if cfg!(test) {
        panic!("{reason}");
    }
}
