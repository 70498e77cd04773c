//! Estimates the memory that JSON takes once it is decoded, in one pass and without allocating.
//!
//! The size of the JSON says little about it. A `serde_json::Value` needs 640 bytes for `{"a":0}`. The structs that the
//! controllers cache hold their optional fields inline, so the smallest Volume takes kilobytes. The size of such a struct
//! follows from its schema.

#[cfg(test)]
mod tests;

use super::encoding::Stored;
use super::keys::OBJECTS_PREFIX;
use super::kinds::Definitions;
use super::sharing::grants;
use apimachinery::definition::GroupResource;
use apimachinery::schema::{Schema, object_meta};
use apimachinery::status::ApiError;
use bytes::Bytes;
use serde_json::Value;
use std::io::BufRead as _;

/// Maximum decoded size of a request body or an object of an account.
pub(crate) const MAX_DECODED_BYTES: u64 = 32 << 20;
/// Maximum size of the fields that the controllers decode and then drop, such as the schemas of a CRD.
const MAX_TRIMMED_BYTES: u64 = 3 * MAX_DECODED_BYTES;
/// The number of decoded copies that a write holds: the input, the old and the new object, and their managed fields.
pub(crate) const COPIES_PER_WRITE: u64 = 4;

/// A cache's key and index entries for one object.
const CACHE_ENTRY_BYTES: u64 = 512;
/// Parsers refuse deeper nesting.
const MAX_DEPTH: usize = 160;
const VALUE_BYTES: u64 = size_of::<Value>() as u64;
const STRING_BYTES: u64 = size_of::<String>() as u64;
/// The number of entries for which a node of a `BTreeMap` has room, and the fewest that a split leaves in it.
const MAP_NODE_CAPACITY: u64 = 11;
const MAP_NODE_MIN_ENTRIES: u64 = 5;
/// The recursive type of a CRD's schema. Its nested occurrences have this prefix, and no properties.
const SCHEMA_COMPONENT: &str = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaProps";

/// The decoded sizes of one object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DecodedSize {
    /// As a `Value`, which requests use.
    pub(crate) value: u64,
    /// In the controllers' caches.
    pub(crate) cached: u64,
    /// Decoded by the controllers, but not cached.
    trimmed: u64,
}

impl DecodedSize {
    /// Measures an entry of the store. Only an intact object is ever decoded, so any other entry has no size.
    pub(crate) fn of_entry(definitions: &Definitions, key: &[u8], value: &Bytes) -> Self {
        let Some((layout, trimmed_fields)) = cache_layout(definitions, key) else { return Self::default() };
        let Ok(Stored::Object(object)) = Stored::decode(value) else { return Self::default() };
        Self::measure(&object.json(), layout, trimmed_fields)
    }

    fn measure(json: &[u8], layout: Layout<'_>, trimmed_fields: &[&str]) -> Self {
        let mut scanner = Scanner { rest: json, trimmed_fields, crd_schema: None, size: Self::default() };
        let heap_bytes = scanner.value(layout, 0);
        let cached = match layout {
            Layout::Ignored => 0,
            _ => CACHE_ENTRY_BYTES + scanner.slot_bytes(layout) + heap_bytes,
        };
        Self { cached, ..scanner.size }
    }

    /// Fails with 413 if a size is above its maximum and larger than it was `before`.
    pub(crate) fn check(self, before: Self) -> Result<(), ApiError> {
        let sizes = [
            (self.value, before.value, MAX_DECODED_BYTES),
            (self.cached, before.cached, MAX_DECODED_BYTES),
            (self.trimmed, before.trimmed, MAX_TRIMMED_BYTES),
        ];
        match sizes.into_iter().find(|(after, before, max_bytes)| after > max_bytes && after > before) {
            Some((bytes, _, max_bytes)) => Err(too_large(bytes, max_bytes)),
            None => Ok(()),
        }
    }
}

/// The size of `json` as a `Value`. For malformed JSON, it covers what a parser builds before it fails.
pub(crate) fn value_bytes(json: &[u8]) -> u64 {
    DecodedSize::measure(json, Layout::Ignored, &[]).value
}

/// The 413 error for an object that would take `bytes` once it is decoded.
pub(crate) fn too_large(bytes: u64, max_bytes: u64) -> ApiError {
    let message = format!(
        "the object would take about {bytes} bytes of memory when decoded, and the limit is {max_bytes}; shorten its \
         longest lists and maps, or split it into several objects"
    );
    ApiError::new(413, "RequestEntityTooLarge", message)
}

/// The Rust type into which a part of an object is decoded.
#[derive(Clone, Copy)]
enum Layout<'a> {
    Ignored,
    /// A `Value`.
    FreeForm,
    /// An object of which only the metadata is decoded.
    Metadata,
    Typed(&'a Schema),
}

/// How the controllers cache the object at `key`, and which of its fields they drop after decoding. Returns `None` if
/// the key is not that of an object.
fn cache_layout<'a>(definitions: &'a Definitions, key: &[u8]) -> Option<(Layout<'a>, &'static [&'static str])> {
    let path = std::str::from_utf8(key).ok()?.strip_prefix(OBJECTS_PREFIX)?;
    let mut segments = path.split('/');
    let (group, resource) = (segments.next()?, segments.next()?);
    let trimmed_fields: &[&str] = match (group, resource) {
        _ if resource.ends_with(grants::RESOURCE_SUFFIX) => return None,
        ("core", "events") => return Some((Layout::Ignored, &[])),
        // The only custom resources that controllers cache whole.
        ("external-secrets.io" | "gateway.networking.k8s.io" | "snapshot.storage.k8s.io", _) => {
            return Some((Layout::FreeForm, &[]));
        }
        ("core", "configmaps") if path.ends_with("/kube-root-ca.crt") => &["binaryData"],
        ("core", "configmaps" | "secrets") => &["data", "binaryData"],
        ("apiextensions.k8s.io", _) => &["openAPIV3Schema"],
        _ => &[],
    };
    let group = if group == "core" { "" } else { group };
    let kind = definitions.resource(&GroupResource { group: group.to_owned(), resource: resource.to_owned() });
    Some((kind.map_or(Layout::Metadata, |kind| Layout::Typed(&kind.schema)), trimmed_fields))
}

struct Scanner<'a> {
    rest: &'a [u8],
    trimmed_fields: &'a [&'a str],
    /// The expansion of [`SCHEMA_COMPONENT`] and its size, once the scan has entered a CRD's schema.
    crd_schema: Option<(&'a Schema, u64)>,
    size: DecodedSize,
}

impl<'a> Scanner<'a> {
    /// Consumes one value, and returns the bytes that it allocates in `layout`.
    fn value(&mut self, layout: Layout<'a>, depth: usize) -> u64 {
        let value_before = self.size.value;
        let typed_bytes = match self.peek() {
            None => 0,
            Some(_) if depth > MAX_DEPTH => {
                self.rest = &[];
                0
            }
            Some(b'"') => {
                let bytes = allocation(self.string().len() as u64);
                self.size.value += bytes;
                bytes
            }
            Some(b'[') => self.array(layout, depth),
            Some(b'{') => self.object(layout, depth),
            Some(_) => {
                let ends_scalar = |byte: &u8| matches!(byte, b',' | b']' | b'}' | b'[' | b'{' | b'"');
                let length = self.rest.iter().position(ends_scalar).unwrap_or(self.rest.len());
                self.rest = &self.rest[length.max(1)..];
                0
            }
        };
        match layout {
            Layout::Ignored => 0,
            Layout::FreeForm => self.size.value - value_before,
            Layout::Typed(schema) if is_free_form(schema) && !is_crd_schema(schema) => self.size.value - value_before,
            _ => typed_bytes,
        }
    }

    fn array(&mut self, layout: Layout<'a>, depth: usize) -> u64 {
        let item = match layout {
            Layout::Typed(schema) if is_crd_schema(schema) => layout,
            Layout::Typed(schema) => schema.items.as_deref().map_or(Layout::Ignored, Layout::Typed),
            _ => Layout::Ignored,
        };
        self.rest = &self.rest[1..];
        let (mut count, mut bytes) = (0, 0);
        while self.has_member(b']') {
            count += 1;
            bytes += self.value(item, depth + 1);
        }
        if count == 0 {
            return 0;
        }
        self.size.value += vector_bytes(count, VALUE_BYTES);
        bytes + vector_bytes(count, self.slot_bytes(item))
    }

    fn object(&mut self, layout: Layout<'a>, depth: usize) -> u64 {
        let schema = match layout {
            Layout::Typed(schema) if is_crd_schema(schema) => self.expand_crd_schema(schema),
            Layout::Typed(schema) => Some(schema),
            _ => None,
        };
        let map_values = schema.and_then(|schema| schema.additional_properties.as_deref());
        self.rest = &self.rest[1..];
        let (mut count, mut key_bytes, mut bytes) = (0, 0, 0);
        while self.has_member(b'}') {
            let name = if self.peek() == Some(b'"') { self.string() } else { &[] };
            if self.peek() == Some(b':') {
                self.rest = &self.rest[1..];
            }
            (count, key_bytes) = (count + 1, key_bytes + allocation(name.len() as u64));
            bytes += match (map_values, schema, layout) {
                (Some(values), ..) => self.value(Layout::Typed(values), depth + 1),
                (None, Some(schema), _) => self.field(schema, name, depth + 1),
                (None, None, Layout::Metadata) if name == b"metadata" => {
                    self.value(Layout::Typed(object_meta()), depth + 1)
                }
                _ => self.value(Layout::Ignored, depth + 1),
            };
        }
        self.size.value += key_bytes + map_bytes(count, VALUE_BYTES);
        bytes + map_values.map_or(0, |values| key_bytes + map_bytes(count, self.slot_bytes(Layout::Typed(values))))
    }

    /// Consumes the field `name` of a struct.
    fn field(&mut self, parent: &'a Schema, name: &[u8], depth: usize) -> u64 {
        let name = std::str::from_utf8(name).unwrap_or_default();
        // The controllers do not receive an object's own managed fields.
        let is_omitted = depth == 2 && name == "managedFields";
        let Some(schema) = parent.properties.get(name).filter(|_| !is_omitted) else {
            return self.value(Layout::Ignored, depth);
        };
        let mut bytes = self.value(Layout::Typed(schema), depth);
        if is_crd_schema(schema) {
            // A nested schema is boxed.
            bytes += self.slot_bytes(Layout::Typed(schema));
        }
        // The proxy's index entries for a host name are about as large as the name.
        if name == "hosts" {
            bytes *= 2;
        }
        if self.trimmed_fields.contains(&name) {
            self.size.trimmed += std::mem::take(&mut bytes);
        }
        bytes
    }

    fn expand_crd_schema(&mut self, schema: &'a Schema) -> Option<&'a Schema> {
        if self.crd_schema.is_none() && !schema.properties.is_empty() {
            self.crd_schema = Some((schema, inline_bytes(schema)));
        }
        self.crd_schema.map(|(expanded, _)| expanded)
    }

    /// The bytes that a value takes in its vector, map or box.
    fn slot_bytes(&self, layout: Layout<'_>) -> u64 {
        match layout {
            Layout::Ignored | Layout::FreeForm => VALUE_BYTES,
            Layout::Metadata => inline_bytes(object_meta()),
            Layout::Typed(schema) if is_crd_schema(schema) => self.crd_schema.map_or(VALUE_BYTES, |(_, bytes)| bytes),
            Layout::Typed(schema) => inline_bytes(schema),
        }
    }

    /// Skips separators, and returns whether a member precedes `close`. Otherwise, consumes `close`.
    fn has_member(&mut self, close: u8) -> bool {
        while let Some(byte) = self.peek() {
            if byte != b',' && byte != close {
                return true;
            }
            self.rest = &self.rest[1..];
            if byte == close {
                break;
            }
        }
        false
    }

    fn peek(&mut self) -> Option<u8> {
        self.rest = self.rest.trim_ascii_start();
        self.rest.first().copied()
    }

    /// Consumes a string, and returns its text with the escapes in place.
    fn string(&mut self) -> &'a [u8] {
        let start = &self.rest[1..];
        self.rest = start;
        // Reading from a slice cannot fail.
        while self.rest.skip_until(b'"').is_ok() && !self.rest.is_empty() {
            let text = &start[..start.len() - self.rest.len() - 1];
            let backslashes = text.iter().rev().take_while(|byte| **byte == b'\\').count();
            if backslashes % 2 == 0 {
                return text;
            }
        }
        start
    }
}

fn is_crd_schema(schema: &Schema) -> bool {
    schema.component.as_deref().is_some_and(|name| name.starts_with(SCHEMA_COMPONENT))
}

fn is_free_form(schema: &Schema) -> bool {
    schema.properties.is_empty() && schema.additional_properties.is_none() && schema.items.is_none()
}

/// The size of an optional field of this type.
fn inline_bytes(schema: &Schema) -> u64 {
    if !schema.properties.is_empty() {
        return schema.properties.values().map(|field| inline_bytes(field)).sum::<u64>().next_multiple_of(8);
    }
    match schema.type_.as_str() {
        "boolean" => 2,
        "integer" if schema.format == "int32" => 8,
        "integer" | "number" => 16,
        "string" | "array" => STRING_BYTES,
        _ => VALUE_BYTES,
    }
}

/// The size of a heap allocation, with the allocator's header and alignment.
fn allocation(bytes: u64) -> u64 {
    if bytes == 0 { 0 } else { (bytes + 8).next_multiple_of(16).max(32) }
}

/// The buffer of a vector that has grown by doubling. It starts with room for four items, unless they exceed 1 KiB.
fn vector_bytes(count: u64, item_bytes: u64) -> u64 {
    // The margin allows for the error in `item_bytes`.
    let min_capacity = if item_bytes <= 1280 { 4 } else { 1 };
    allocation(count.next_power_of_two().max(min_capacity) * item_bytes)
}

/// The nodes of a `BTreeMap` with string keys.
fn map_bytes(count: u64, value_bytes: u64) -> u64 {
    let nodes = if count <= MAP_NODE_CAPACITY { count.min(1) } else { count / MAP_NODE_MIN_ENTRIES + 1 };
    nodes * allocation(16 + MAP_NODE_CAPACITY * (STRING_BYTES + value_bytes))
}
