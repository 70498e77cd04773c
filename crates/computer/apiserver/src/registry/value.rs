//! The stored form of an object: a small header that selectors read, and the JSON that is sent.
//!
//! ```text
//! tombstone   0
//! object      1, splice: u32, json: u32, labels, fields, json bytes
//! pairs       count: u32, then per pair two strings of length: u32 and bytes
//! ```
//!
//! `splice` is where `metadata` begins inside: there the resource version goes, and for reads of
//! every cluster the annotation that names the cluster.

use super::respond::USUAL_BYTES;
use apimachinery::selector::Labels;
use apimachinery::status::ApiError;
use bytes::Bytes;
use serde_json::{Map, Value};
use std::io::Write as _;
use store::Revision;

/// Annotation that names the cluster of an object in a read of every cluster.
pub const CLUSTER_ANNOTATION: &str = "kcp.io/cluster";

const TOMBSTONE: u8 = 0;
const OBJECT: u8 = 1;
const HEAD: usize = 9;

/// What is stored under an object's key.
#[derive(Clone, Debug)]
pub(super) enum Stored {
    /// An object.
    Object(Object),
    /// An object of the base layer was deleted.
    Tombstone,
}

/// A stored object.
#[derive(Clone, Debug)]
pub(super) struct Object {
    bytes: Bytes,
    splice: usize,
    json: usize,
}

/// The value that stands for a deleted object of the base layer.
pub(super) fn tombstone() -> Bytes {
    Bytes::from_static(&[TOMBSTONE])
}

impl Stored {
    /// Reads a stored value.
    pub(super) fn decode(bytes: &Bytes) -> Result<Self, ApiError> {
        match bytes.first() {
            Some(&TOMBSTONE) => Ok(Self::Tombstone),
            Some(&OBJECT) => {
                let number = |at| u32_at(bytes, at).ok_or_else(damaged);
                let (splice, json) = (number(1)?, number(5)?);
                if json > splice || splice > bytes.len() {
                    return Err(damaged());
                }
                Ok(Self::Object(Object { bytes: bytes.clone(), splice, json }))
            }
            _ => Err(damaged()),
        }
    }

    /// The object, unless it is a tombstone.
    pub(super) fn object(self) -> Option<Object> {
        match self {
            Self::Object(object) => Some(object),
            Self::Tombstone => None,
        }
    }
}

impl Object {
    /// The stored form of `object`; `fields` are its selectable fields.
    pub(super) fn encode<'a>(object: &Value, fields: impl IntoIterator<Item = (&'a str, String)>) -> Self {
        let mut bytes = Vec::with_capacity(USUAL_BYTES);
        bytes.resize(HEAD, 0);
        let labels = object["metadata"]["labels"].as_object();
        let labels: Vec<(&str, &str)> =
            labels.into_iter().flatten().filter_map(|(key, value)| Some((key.as_str(), value.as_str()?))).collect();
        pairs(&mut bytes, &labels);
        let fields: Vec<(&str, String)> = fields.into_iter().collect();
        pairs(&mut bytes, &fields);
        let json = bytes.len();
        let splice = write_json(&mut bytes, object);
        bytes[0] = OBJECT;
        // A body is bounded far below 4 GiB.
        bytes[1..5].copy_from_slice(&u32::try_from(splice).unwrap_or(u32::MAX).to_be_bytes());
        bytes[5..9].copy_from_slice(&u32::try_from(json).unwrap_or(u32::MAX).to_be_bytes());
        // It may be kept for long.
        bytes.shrink_to_fit();
        Self { bytes: bytes.into(), splice, json }
    }

    /// What to put into the store.
    pub(super) fn bytes(&self) -> Bytes {
        self.bytes.clone()
    }

    /// Bytes of its JSON.
    pub(super) fn len(&self) -> usize {
        self.bytes.len() - self.json
    }

    /// A label of the object, or one of its selectable fields.
    fn pair(&self, fields: bool, key: &str) -> Option<&str> {
        let mut at = HEAD;
        if fields {
            at = skip(&self.bytes, at)?;
        }
        let count = u32_at(&self.bytes, at)?;
        at += 4;
        for _ in 0..count {
            let (name, next) = text_at(&self.bytes, at)?;
            let (value, next) = text_at(&self.bytes, next)?;
            if name == key.as_bytes() {
                return std::str::from_utf8(value).ok();
            }
            at = next;
        }
        None
    }

    /// Whether there may be a field of this name somewhere in it.
    pub(super) fn mentions(&self, field: &str) -> bool {
        std::str::from_utf8(&self.bytes[self.json..]).map_or(true, |json| json.contains(field))
    }

    /// A selectable field.
    pub(super) fn field(&self, path: &str) -> Option<&str> {
        self.pair(true, path)
    }

    /// Writes the object as clients see it. In reads of every cluster `cluster` is named, and who manages which fields is
    /// left out: they are for controllers, who do not ask for it and would keep it.
    pub(super) fn write(&self, out: &mut Vec<u8>, revision: Revision, cluster: Option<&str>) {
        const ANNOTATIONS: &[u8] = b"\"annotations\":{";
        let (before, after) = (&self.bytes[self.json..self.splice], &self.bytes[self.splice..]);
        out.reserve(before.len() + after.len() + 128);
        out.extend_from_slice(before);
        // Writing to a Vec cannot fail.
        let _ = write!(out, "\"resourceVersion\":\"{revision}\"");
        let (mut after, rest) = match cluster {
            Some(_) => without_managers(after),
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

    /// The object without resource version.
    pub(super) fn bare(&self) -> Result<Value, ApiError> {
        serde_json::from_slice(&self.bytes[self.json..]).map_err(|_| damaged())
    }

    /// The object as clients see it.
    pub(super) fn value(&self, revision: Revision, cluster: Option<&str>) -> Result<Value, ApiError> {
        let mut json = Vec::new();
        self.write(&mut json, revision, cluster);
        serde_json::from_slice(&json).map_err(|_| damaged())
    }
}

impl Labels for Object {
    fn label(&self, key: &str) -> Option<&str> {
        self.pair(false, key)
    }
}

/// Writes the object without resource version and cluster annotation; returns where its metadata
/// begins inside.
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
    let splice = out.len();
    let metadata = fields.get("metadata").and_then(Value::as_object).unwrap_or(&empty);
    let mut first = true;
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
        member(out, &mut first, key, value);
    }
    out.push(b'}');
    first = false;
    for (key, value) in fields.iter().filter(|(key, _)| !matches!(key.as_str(), "apiVersion" | "kind" | "metadata")) {
        member(out, &mut first, key, value);
    }
    out.push(b'}');
    splice
}

/// What is before and what is behind `managedFields` among the members of metadata, of which `json` begins with the first.
fn without_managers(json: &[u8]) -> (&[u8], &[u8]) {
    const NAME: &[u8] = b"\"managedFields\":";
    let mut at = 0;
    while json.get(at) == Some(&b'"') {
        let end = end_of_member(json, at);
        let last = json.get(end) != Some(&b',');
        if json[at..].starts_with(NAME) {
            // With one of the commas around it.
            return if last { (&json[..at.saturating_sub(1)], &json[end..]) } else { (&json[..at], &json[end + 1..]) };
        }
        if last {
            break;
        }
        at = end + 1;
    }
    (json, &[])
}

/// Where the member of an object ends that begins at `at`, in JSON without spaces.
fn end_of_member(json: &[u8], mut at: usize) -> usize {
    let (mut depth, mut quoted) = (0, false);
    while let Some(byte) = json.get(at) {
        match byte {
            b'\\' if quoted => at += 1,
            b'"' => quoted = !quoted,
            _ if quoted => {}
            b',' | b'}' if depth == 0 => break,
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth -= 1,
            _ => {}
        }
        at += 1;
    }
    at.min(json.len())
}

fn member(out: &mut Vec<u8>, first: &mut bool, key: &str, value: &Value) {
    let leading = std::mem::take(first);
    if !leading {
        out.push(b',');
    }
    // Neither writing to a Vec nor a JSON value can fail.
    let _ = serde_json::to_writer(&mut *out, key);
    out.push(b':');
    let _ = serde_json::to_writer(&mut *out, value);
}

fn pairs(out: &mut Vec<u8>, pairs: &[(impl AsRef<str>, impl AsRef<str>)]) {
    number(out, pairs.len());
    for (key, value) in pairs {
        for text in [key.as_ref(), value.as_ref()] {
            number(out, text.len());
            out.extend_from_slice(text.as_bytes());
        }
    }
}

/// Counts and lengths are bounded by the size of a body, far below 4 GiB.
fn number(out: &mut Vec<u8>, number: usize) {
    out.extend_from_slice(&u32::try_from(number).unwrap_or(u32::MAX).to_be_bytes());
}

fn u32_at(bytes: &[u8], at: usize) -> Option<usize> {
    let bytes = bytes.get(at..at.checked_add(4)?)?;
    usize::try_from(u32::from_be_bytes(bytes.try_into().ok()?)).ok()
}

fn text_at(bytes: &[u8], at: usize) -> Option<(&[u8], usize)> {
    let length = u32_at(bytes, at)?;
    let start = at + 4;
    let end = start.checked_add(length)?;
    Some((bytes.get(start..end)?, end))
}

/// Where the pairs that start at `at` end.
fn skip(bytes: &[u8], at: usize) -> Option<usize> {
    let mut next = at + 4;
    for _ in 0..u32_at(bytes, at)? {
        next = text_at(bytes, text_at(bytes, next)?.1)?.1;
    }
    Some(next)
}

fn damaged() -> ApiError {
    tracing::error!("a stored object is damaged");
    ApiError::internal("a stored object is damaged")
}
