//! Protobuf message descriptors, parsed from `messages.txt`.

use super::Error;
use serde_json::{Map, Value};
use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::sync::OnceLock;

const DESCRIPTOR_TEXT: &str = include_str!("messages.txt");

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
pub(super) enum Cardinality {
    Single,
    List,
    Map,
}

#[derive(Debug)]
pub(super) struct Field {
    pub(super) name: &'static str,
    pub(super) type_: Type,
    pub(super) cardinality: Cardinality,
    pub(super) keeps_zero: bool,
}

/// `meta.k8s.io/v1beta1` uses this message too.
const PARTIAL_METADATA: &str = "meta.v1.PartialObjectMetadata";
const V1BETA1_PARTIAL_METADATA_LIST: &str = "meta.v1beta1.PartialObjectMetadataList";

/// The fields of a message by number.
pub(super) type Fields = BTreeMap<u32, Field>;

/// Returns the message name and fields of a kind. The package is the first label of the API group, except for
/// `DeleteOptions` (sent in any group) and `Status`, which are in `meta`.
pub(super) fn message_for_kind(api_version: &str, kind: &str) -> Result<(&'static str, &'static Fields), Error> {
    let (group, version) = api_version.split_once('/').unwrap_or(("core", api_version));
    let name = match (api_version, kind) {
        (_, "DeleteOptions") | ("v1", "Status") => format!("meta.v1.{kind}"),
        ("meta.k8s.io/v1beta1", "PartialObjectMetadata") => PARTIAL_METADATA.to_owned(),
        _ => format!("{}.{version}.{kind}", group.split('.').next().unwrap_or_default()),
    };
    let descriptor = descriptors().get_key_value(name.as_str()).map(|(name, fields)| (name.as_ref(), fields));
    descriptor.ok_or_else(|| Error::UnknownType(format!("{api_version} {kind}")))
}

pub(super) fn message_fields(name: &str) -> Result<&'static Fields, Error> {
    descriptors().get(name).ok_or_else(|| Error::UnknownType(name.to_owned()))
}

/// Returns the message name for an OpenAPI component: its last three segments.
pub(super) fn message_name(component: &str) -> &str {
    component.rmatch_indices('.').nth(2).map_or(component, |(dot, _)| &component[dot + 1..])
}

/// Whether Go's `omitempty` omits `field` when it has this value. `component` is the OpenAPI name of the enclosing
/// type.
pub(crate) fn is_omitted(component: &str, field: &str, value: &Value) -> bool {
    let descriptor = descriptors().get(message_name(component)).and_then(|fields| find_field(fields, field));
    descriptor.is_some_and(|field| {
        !field.keeps_zero
            && match field.cardinality {
                Cardinality::Single => is_zero(field.type_, value),
                Cardinality::List => value.as_array().is_some_and(Vec::is_empty),
                Cardinality::Map => value.as_object().is_some_and(Map::is_empty),
            }
    })
}

/// Looks up a field by JSON name, including inlined messages.
fn find_field(fields: &'static Fields, name: &str) -> Option<&'static Field> {
    fields.values().find_map(|field| match (field.name, field.type_) {
        (".", Type::Message(inner)) => find_field(descriptors().get(inner)?, name),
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
pub(super) fn descriptors() -> &'static HashMap<Cow<'static, str>, Fields> {
    static MESSAGES: OnceLock<HashMap<Cow<'static, str>, Fields>> = OnceLock::new();
    MESSAGES.get_or_init(|| {
        let mut messages: HashMap<Cow<'static, str>, Fields> = HashMap::new();
        let (mut current_message, mut listable_kinds) = (None, Vec::new());
        for line in DESCRIPTOR_TEXT.lines() {
            match (line.strip_prefix("  "), current_message) {
                (Some(line), Some(message)) => {
                    if let Some((number, field)) = parse_field(line) {
                        if field.type_ == Type::Message("meta.v1.ObjectMeta") && number == 1 {
                            listable_kinds.push(message);
                        }
                        messages.entry(Cow::Borrowed(message)).or_default().insert(number, field);
                    }
                }
                _ => {
                    messages.entry(Cow::Borrowed(line)).or_default();
                    current_message = Some(line);
                }
            }
        }
        let lists = listable_kinds.into_iter().map(|item| (format!("{item}List"), item));
        for (list, item) in lists.chain([(V1BETA1_PARTIAL_METADATA_LIST.to_owned(), PARTIAL_METADATA)]) {
            let fields = list_descriptor(&list, item);
            messages.insert(list.into(), fields);
        }
        messages
    })
}

/// The field numbers of a list message.
pub(super) struct ListLayout {
    pub(super) metadata: u32,
    pub(super) items: u32,
}

impl ListLayout {
    pub(super) fn of(list_message: &str) -> Self {
        match list_message {
            V1BETA1_PARTIAL_METADATA_LIST => Self { metadata: 2, items: 1 },
            _ => Self { metadata: 1, items: 2 },
        }
    }
}

fn list_descriptor(list: &str, item: &'static str) -> Fields {
    let layout = ListLayout::of(list);
    let field = |name, type_, cardinality| Field { name, type_: Type::Message(type_), cardinality, keeps_zero: false };
    [
        (layout.metadata, field("metadata", "meta.v1.ListMeta", Cardinality::Single)),
        (layout.items, field("items", item, Cardinality::List)),
    ]
    .into()
}

fn parse_field(line: &'static str) -> Option<(u32, Field)> {
    let mut words = line.split(' ');
    let (number, name, type_name) = (words.next()?.parse().ok()?, words.next()?, words.next()?);
    let (type_name, keeps_zero) = type_name.strip_suffix('!').map_or((type_name, false), |type_name| (type_name, true));
    let (cardinality, type_name) = match (type_name.strip_prefix("[]"), type_name.strip_prefix("{}")) {
        (Some(type_name), _) => (Cardinality::List, type_name),
        (_, Some(type_name)) => (Cardinality::Map, type_name),
        _ => (Cardinality::Single, type_name),
    };
    let type_ = match type_name {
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
    Some((number, Field { name, type_, cardinality, keeps_zero }))
}
