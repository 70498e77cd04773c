//! The storage encoding: a small binary header that selectors can read, followed by the object's JSON.
//!
//! ```text
//! tombstone   0
//! object      1, splice_offset: u32, json_offset: u32, labels: pairs, fields: pairs, JSON bytes
//! pairs       count: u32, then two strings per pair, each as length: u32 and bytes
//! ```
//!
//! `json_offset` is the start of the JSON. `splice_offset` follows the opening brace of `metadata`, where reads insert
//! the resource version and the cluster annotation without parsing the JSON.

use super::nesting;
use crate::codec::TYPICAL_OBJECT_BYTES;
use apimachinery::selector::Labels;
use apimachinery::status::ApiError;
use bytes::Bytes;
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use std::io::Write as _;
use store::{Entry, Revision};

/// The annotation that names an object's cluster in lists and watches across all clusters that the server hosts.
pub(crate) const CLUSTER_ANNOTATION: &str = "kcp.io/cluster";

const TOMBSTONE: u8 = 0;
const OBJECT: u8 = 1;
const HEADER_BYTES: usize = 9;

/// The value at an object's key.
#[derive(Clone, Debug)]
pub(crate) enum Stored {
    Object(Object),
    /// Marks the deletion of a default object that the cluster would otherwise serve from memory.
    Tombstone,
}

/// An object in the storage encoding.
#[derive(Clone, Debug)]
pub(crate) struct Object {
    bytes: Bytes,
    splice_offset: usize,
    json_offset: usize,
}

/// The encoded [`Stored::Tombstone`].
pub(crate) fn tombstone() -> Bytes {
    Bytes::from_static(&[TOMBSTONE])
}

impl Stored {
    /// Checks the header of a stored value. Does not parse the JSON.
    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, ApiError> {
        match bytes.first() {
            Some(&TOMBSTONE) => Ok(Self::Tombstone),
            Some(&OBJECT) => {
                let read_offset = |offset| u32_at(bytes, offset).ok_or_else(corrupt);
                let (splice_offset, json_offset) = (read_offset(1)?, read_offset(5)?);
                if json_offset > splice_offset || splice_offset > bytes.len() {
                    return Err(corrupt());
                }
                Ok(Self::Object(Object { bytes: bytes.clone(), splice_offset, json_offset }))
            }
            _ => Err(corrupt()),
        }
    }

    /// The object of an entry, for a read across all clusters. An unreadable object is logged and skipped, so that it
    /// affects only its own cluster.
    pub(crate) fn readable_object(entry: &Entry) -> Option<Object> {
        match Self::decode(&entry.value) {
            Ok(Self::Tombstone) => None,
            Ok(Self::Object(object)) if object.has_valid_json() => Some(object),
            _ => {
                let key = String::from_utf8_lossy(&entry.key);
                tracing::error!(?key, "skipping a stored object that is corrupt; delete it");
                None
            }
        }
    }

    /// The object, unless it is a tombstone.
    pub(crate) fn object(self) -> Option<Object> {
        match self {
            Self::Object(object) => Some(object),
            Self::Tombstone => None,
        }
    }
}

impl Object {
    /// Encodes `object`. `fields` are stored in the header.
    pub(crate) fn encode<'a>(object: &Value, fields: impl IntoIterator<Item = (&'a str, String)>) -> Self {
        let mut bytes = Vec::with_capacity(TYPICAL_OBJECT_BYTES);
        bytes.resize(HEADER_BYTES, 0);
        let labels = object["metadata"]["labels"].as_object();
        let labels: Vec<(&str, &str)> =
            labels.into_iter().flatten().filter_map(|(key, value)| Some((key.as_str(), value.as_str()?))).collect();
        write_pairs(&mut bytes, &labels);
        let fields: Vec<(&str, String)> = fields.into_iter().collect();
        write_pairs(&mut bytes, &fields);
        let json_offset = bytes.len();
        let splice_offset = write_json(&mut bytes, object);
        bytes[0] = OBJECT;
        // The offsets fit in 32 bits, because the size limit of request bodies is far below 4 GiB.
        bytes[1..5].copy_from_slice(&u32::try_from(splice_offset).unwrap_or(u32::MAX).to_be_bytes());
        bytes[5..9].copy_from_slice(&u32::try_from(json_offset).unwrap_or(u32::MAX).to_be_bytes());
        // Caches may retain the buffer for a long time.
        bytes.shrink_to_fit();
        Self { bytes: bytes.into(), splice_offset, json_offset }
    }

    /// The complete encoded value.
    pub(crate) fn bytes(&self) -> Bytes {
        self.bytes.clone()
    }

    /// The JSON, which has no resource version.
    pub(crate) fn json(&self) -> Bytes {
        self.bytes.slice(self.json_offset..)
    }

    /// The size of the JSON.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len() - self.json_offset
    }

    /// Looks up `key` in the header's fields, or in its labels if `in_fields` is false.
    fn header_value(&self, in_fields: bool, key: &str) -> Option<&str> {
        let mut offset = HEADER_BYTES;
        if in_fields {
            offset = skip_pairs(&self.bytes, offset)?;
        }
        let count = u32_at(&self.bytes, offset)?;
        offset += 4;
        for _ in 0..count {
            let (name, next) = string_at(&self.bytes, offset)?;
            let (value, next) = string_at(&self.bytes, next)?;
            if name == key.as_bytes() {
                return std::str::from_utf8(value).ok();
            }
            offset = next;
        }
        None
    }

    /// Iterates over the keys and values of the labels.
    pub(crate) fn labels(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut offset = HEADER_BYTES + 4;
        (0..u32_at(&self.bytes, HEADER_BYTES).unwrap_or(0)).map_while(move |_| {
            let (key, next) = string_at(&self.bytes, offset)?;
            let (value, next) = string_at(&self.bytes, next)?;
            offset = next;
            Some((key, value))
        })
    }

    /// Checks the syntax of the JSON without decoding it.
    pub(crate) fn has_valid_json(&self) -> bool {
        serde_json::from_slice::<&RawValue>(&self.bytes[self.json_offset..]).is_ok()
    }

    /// A cheap substring test. If it returns false, the JSON has no field with this name.
    pub(crate) fn may_contain_field(&self, field: &str) -> bool {
        std::str::from_utf8(&self.bytes[self.json_offset..]).map_or(true, |json| json.contains(field))
    }

    /// Looks up a field in the header.
    pub(crate) fn field(&self, path: &str) -> Option<&str> {
        self.header_value(true, path)
    }

    /// Appends the JSON with its resource version. For an all-cluster read, pass `cluster`: the output then has the
    /// cluster annotation and omits `managedFields`, which controllers would cache but never use.
    pub(crate) fn write(&self, out: &mut Vec<u8>, revision: Revision, cluster: Option<&str>) {
        const ANNOTATIONS: &[u8] = b"\"annotations\":{";
        let (before, after) = (&self.bytes[self.json_offset..self.splice_offset], &self.bytes[self.splice_offset..]);
        out.reserve(before.len() + after.len() + 128);
        out.extend_from_slice(before);
        // Writing to a Vec cannot fail.
        let _ = write!(out, "\"resourceVersion\":\"{revision}\"");
        let (mut after, rest) = match cluster {
            Some(_) => split_at_managed_fields(after),
            None => (after, [].as_slice()),
        };
        if let Some(cluster) = cluster {
            let _ = write!(out, ",\"annotations\":{{\"{CLUSTER_ANNOTATION}\":\"{cluster}\"");
            match after.strip_prefix(ANNOTATIONS) {
                Some(others) => after = others,
                None => out.push(b'}'),
            }
        }
        if after.first().or(rest.first()) != Some(&b'}') {
            out.push(b',');
        }
        out.extend_from_slice(after);
        out.extend_from_slice(rest);
    }

    /// Parses the JSON, which has no resource version.
    pub(crate) fn parse(&self) -> Result<Value, ApiError> {
        nesting::parse(&self.bytes[self.json_offset..]).ok_or_else(corrupt)
    }

    /// Parses the output of [`Self::write`].
    pub(crate) fn value(&self, revision: Revision, cluster: Option<&str>) -> Result<Value, ApiError> {
        let mut json = Vec::new();
        self.write(&mut json, revision, cluster);
        nesting::parse(&json).ok_or_else(corrupt)
    }
}

impl Labels for Object {
    fn label(&self, key: &str) -> Option<&str> {
        self.header_value(false, key)
    }
}

/// Writes the JSON without the resource version and the cluster annotation. Returns the splice offset.
fn write_json(out: &mut Vec<u8>, object: &Value) -> usize {
    let empty = Map::new();
    let fields = object.as_object().unwrap_or(&empty);
    out.push(b'{');
    for key in ["apiVersion", "kind"] {
        if let Some(value) = fields.get(key) {
            // Writing to a Vec cannot fail.
            let _ = write!(out, "\"{key}\":{value},");
        }
    }
    out.extend_from_slice(b"\"metadata\":{");
    let splice_offset = out.len();
    let metadata = fields.get("metadata").and_then(Value::as_object).unwrap_or(&empty);
    let mut is_first = true;
    for (key, value) in metadata.iter().filter(|(key, _)| *key != "resourceVersion") {
        let value = match (key.as_str(), value.as_object()) {
            ("annotations", Some(annotations)) if annotations.contains_key(CLUSTER_ANNOTATION) => {
                let mut annotations = annotations.clone();
                annotations.remove(CLUSTER_ANNOTATION);
                if annotations.is_empty() {
                    continue;
                }
                &Value::Object(annotations)
            }
            _ => value,
        };
        write_member(out, &mut is_first, key, value);
    }
    out.push(b'}');
    is_first = false;
    for (key, value) in fields.iter().filter(|(key, _)| !matches!(key.as_str(), "apiVersion" | "kind" | "metadata")) {
        write_member(out, &mut is_first, key, value);
    }
    out.push(b'}');
    splice_offset
}

/// Returns the bytes before and after the `managedFields` member. `json` starts at the first member of `metadata`.
fn split_at_managed_fields(json: &[u8]) -> (&[u8], &[u8]) {
    const NAME: &[u8] = b"\"managedFields\":";
    let mut offset = 0;
    while json.get(offset) == Some(&b'"') {
        let end = end_of_member(json, offset);
        let is_last = json.get(end) != Some(&b',');
        if json[offset..].starts_with(NAME) {
            // Also drop one adjacent comma.
            return if is_last {
                (&json[..offset.saturating_sub(1)], &json[end..])
            } else {
                (&json[..offset], &json[end + 1..])
            };
        }
        if is_last {
            break;
        }
        offset = end + 1;
    }
    (json, &[])
}

/// The end offset of the object member that starts at `offset`. The JSON must be compact.
fn end_of_member(json: &[u8], mut offset: usize) -> usize {
    let (mut depth, mut in_string) = (0, false);
    while let Some(byte) = json.get(offset) {
        match byte {
            b'\\' if in_string => offset += 1,
            b'"' => in_string = !in_string,
            _ if in_string => {}
            b',' | b'}' if depth == 0 => break,
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth -= 1,
            _ => {}
        }
        offset += 1;
    }
    offset.min(json.len())
}

fn write_member(out: &mut Vec<u8>, is_first: &mut bool, key: &str, value: &Value) {
    let was_first = std::mem::take(is_first);
    if !was_first {
        out.push(b',');
    }
    // Serializing a JSON value to a Vec cannot fail.
    let _ = serde_json::to_writer(&mut *out, key);
    out.push(b':');
    let _ = serde_json::to_writer(&mut *out, value);
}

fn write_pairs(out: &mut Vec<u8>, pairs: &[(impl AsRef<str>, impl AsRef<str>)]) {
    write_u32(out, pairs.len());
    for (key, value) in pairs {
        for text in [key.as_ref(), value.as_ref()] {
            write_u32(out, text.len());
            out.extend_from_slice(text.as_bytes());
        }
    }
}

/// Appends a count or a length. It fits in 32 bits, because the size limit of request bodies is far below 4 GiB.
fn write_u32(out: &mut Vec<u8>, number: usize) {
    out.extend_from_slice(&u32::try_from(number).unwrap_or(u32::MAX).to_be_bytes());
}

fn u32_at(bytes: &[u8], offset: usize) -> Option<usize> {
    let bytes = bytes.get(offset..offset.checked_add(4)?)?;
    usize::try_from(u32::from_be_bytes(bytes.try_into().ok()?)).ok()
}

fn string_at(bytes: &[u8], offset: usize) -> Option<(&[u8], usize)> {
    let length = u32_at(bytes, offset)?;
    let start = offset + 4;
    let end = start.checked_add(length)?;
    Some((bytes.get(start..end)?, end))
}

/// The end offset of the pairs that start at `offset`.
fn skip_pairs(bytes: &[u8], offset: usize) -> Option<usize> {
    let mut next = offset + 4;
    for _ in 0..u32_at(bytes, offset)? {
        next = string_at(bytes, string_at(bytes, next)?.1)?.1;
    }
    Some(next)
}

fn corrupt() -> ApiError {
    tracing::error!("a stored object is corrupt");
    ApiError::internal("a stored object is corrupt")
}

/// The error of a list that contains an unreadable object. `key` ends in its namespace and name. The details
/// name the object, so that the deletion of its namespace or CRD can remove it.
pub(crate) fn corrupt_in_list(key: &str) -> ApiError {
    let parts = super::keys::KeyParts::parse(key.as_bytes(), "");
    let (namespace, name) = (parts.and_then(|parts| parts.namespace), parts.map(|parts| parts.name));
    ApiError::internal(format!("the stored object {key:?} is corrupt; delete it by name")).with_details(
        serde_json::json!({"name": name, "namespace": namespace, "causes": [{"reason": "CorruptObject"}]}),
    )
}
