//! Protobuf message descriptors, parsed from `messages.txt`.

use super::Error;
use serde_json::{Map, Value};
use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::sync::OnceLock;

const TABLE: &str = include_str!("messages.txt");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Type {
    String,
    Int,
    Bool,
    Bytes,
    Double,
    Time,
    MicroTime,
    Quantity,
    IntOrString,
    /// A message with JSON in its first field.
    Json,
    /// A message with strings in its first field.
    Strings,
    Message(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    One,
    List,
    Map,
}

#[derive(Debug)]
pub(super) struct Field {
    pub(super) name: &'static str,
    pub(super) type_: Type,
    pub(super) shape: Shape,
    pub(super) keeps_zero: bool,
}

/// The fields of a message by number.
pub(super) type Fields = BTreeMap<u32, Field>;

/// Returns the message name and fields of a kind. The package is the first label of the API group, except for
/// `DeleteOptions` (sent in any group) and `Status`, which are in `meta`.
pub(super) fn message_of(api_version: &str, kind: &str) -> Result<(&'static str, &'static Fields), Error> {
    let (group, version) = api_version.split_once('/').unwrap_or(("core", api_version));
    let name = match (api_version, kind) {
        (_, "DeleteOptions") | ("v1", "Status") => format!("meta.v1.{kind}"),
        _ => format!("{}.{version}.{kind}", group.split('.').next().unwrap_or_default()),
    };
    let found = table().get_key_value(name.as_str()).map(|(name, fields)| (name.as_ref(), fields));
    found.ok_or_else(|| Error::UnknownType(format!("{api_version} {kind}")))
}

pub(super) fn message_fields(name: &str) -> Result<&'static Fields, Error> {
    table().get(name).ok_or_else(|| Error::UnknownType(name.to_owned()))
}

/// Returns the message name for an OpenAPI component: its last three segments.
pub(super) fn message_name(component: &str) -> &str {
    component.rmatch_indices('.').nth(2).map_or(component, |(at, _)| &component[at + 1..])
}

/// Whether Go's `omitempty` omits `field` when it has this value. `component` is the OpenAPI name of the enclosing
/// type.
pub(crate) fn is_omitted(component: &str, field: &str, value: &Value) -> bool {
    let found = table().get(message_name(component)).and_then(|fields| field_of(fields, field));
    found.is_some_and(|field| {
        !field.keeps_zero
            && match field.shape {
                Shape::One => is_zero(field.type_, value),
                Shape::List => value.as_array().is_some_and(Vec::is_empty),
                Shape::Map => value.as_object().is_some_and(Map::is_empty),
            }
    })
}

/// Looks up a field by JSON name, including inlined messages.
fn field_of(fields: &'static Fields, name: &str) -> Option<&'static Field> {
    fields.values().find_map(|field| match (field.name, field.type_) {
        (".", Type::Message(inner)) => field_of(table().get(inner)?, name),
        (field_name, _) => (field_name == name).then_some(field),
    })
}

/// Whether `value` is the zero value of its type.
pub(super) fn is_zero(type_: Type, value: &Value) -> bool {
    match (type_, value) {
        (_, Value::Null) => true,
        (Type::String | Type::Bytes, Value::String(text)) => text.is_empty(),
        (Type::Int | Type::IntOrString, value) => value.as_i64() == Some(0),
        (Type::Bool, value) => *value == Value::Bool(false),
        _ => false,
    }
}

/// Every message by name.
pub(super) fn table() -> &'static HashMap<Cow<'static, str>, Fields> {
    static MESSAGES: OnceLock<HashMap<Cow<'static, str>, Fields>> = OnceLock::new();
    MESSAGES.get_or_init(|| {
        let mut messages: HashMap<Cow<'static, str>, Fields> = HashMap::new();
        let (mut current, mut listed) = (None, Vec::new());
        for line in TABLE.lines() {
            match (line.strip_prefix("  "), current) {
                (Some(line), Some(message)) => {
                    if let Some((number, field)) = parse_field(line) {
                        if field.type_ == Type::Message("meta.v1.ObjectMeta") && number == 1 {
                            listed.push(message);
                        }
                        messages.entry(Cow::Borrowed(message)).or_default().insert(number, field);
                    }
                }
                _ => {
                    messages.entry(Cow::Borrowed(line)).or_default();
                    current = Some(line);
                }
            }
        }
        messages.extend(listed.into_iter().map(|item| (format!("{item}List").into(), list_of(item))));
        messages
    })
}

/// Builds the descriptor of a list kind; all have the same layout.
fn list_of(item: &'static str) -> Fields {
    let field = |name, type_, shape| Field { name, type_: Type::Message(type_), shape, keeps_zero: false };
    [(1, field("metadata", "meta.v1.ListMeta", Shape::One)), (2, field("items", item, Shape::List))].into()
}

fn parse_field(line: &'static str) -> Option<(u32, Field)> {
    let mut words = line.split(' ');
    let (number, name, code) = (words.next()?.parse().ok()?, words.next()?, words.next()?);
    let (code, keeps_zero) = code.strip_suffix('!').map_or((code, false), |code| (code, true));
    let (shape, code) = match (code.strip_prefix("[]"), code.strip_prefix("{}")) {
        (Some(code), _) => (Shape::List, code),
        (_, Some(code)) => (Shape::Map, code),
        _ => (Shape::One, code),
    };
    let type_ = match code {
        "string" => Type::String,
        "int" => Type::Int,
        "bool" => Type::Bool,
        "bytes" => Type::Bytes,
        "double" => Type::Double,
        "time" => Type::Time,
        "microtime" => Type::MicroTime,
        "quantity" => Type::Quantity,
        "intorstring" => Type::IntOrString,
        "json" => Type::Json,
        "strings" => Type::Strings,
        message => Type::Message(message),
    };
    Some((number, Field { name, type_, shape, keeps_zero }))
}
