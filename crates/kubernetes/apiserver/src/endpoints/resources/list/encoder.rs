//! Encodes lists a few objects at a time, because a whole list can be a hundred times larger when it is decoded.

use crate::codec::{Encoding, Representation, to_partial_metadata};
use crate::endpoints::resources::accept::Accept;
use crate::request::{RequestInfo, query};
use crate::storage::Kind;
use crate::storage::list::Item;
use apimachinery::parse::yaml;
use apimachinery::status::ApiError;
use apimachinery::table::{self, IncludeObject};
use jiff::Timestamp;
use serde_json::{Value, json};
use std::sync::Arc;

/// The typical number of bytes added to a stored object: its resource version and a comma.
const ITEM_OVERHEAD_BYTES: usize = 48;
/// Objects are decoded in groups of about this stored size. Other tasks run between the groups.
const GROUP_BYTES: usize = 64 << 10;

/// Encodes a list as JSON or YAML, page by page.
pub(super) struct TextEncoder {
    kind: Arc<Kind>,
    accept: Accept,
    include: IncludeObject,
    all_clusters: bool,
    /// The text before the items. The first page takes it.
    head: String,
    /// The text after the items.
    tail: String,
    has_items: bool,
}

impl TextEncoder {
    pub(super) fn new(
        kind: &Arc<Kind>,
        accept: Accept,
        info: &RequestInfo,
        metadata: &Value,
        all_clusters: bool,
    ) -> Result<Self, ApiError> {
        let is_table = matches!(accept.representation, Representation::Table(_));
        let include = if is_table { query::include_object(info)? } else { IncludeObject::default() };
        let (api_version, list_kind) = list_type(kind, accept.representation);
        let (head, tail) = if accept.is_plain_json() {
            let head =
                format!(r#"{{"kind":"{list_kind}","apiVersion":"{api_version}","metadata":{metadata},"items":["#);
            (head, "]}".to_owned())
        } else if let Representation::Table(version) = accept.representation {
            let mut empty = table::render(kind, [], Timestamp::now(), include);
            version.convert_table(&mut empty);
            empty["metadata"] = metadata.clone();
            split_at_list(&empty, "rows", accept.encoding)?
        } else {
            let empty = json!({"kind": list_kind, "apiVersion": api_version, "metadata": metadata, "items": []});
            split_at_list(&empty, "items", accept.encoding)?
        };
        Ok(Self { kind: Arc::clone(kind), accept, include, all_clusters, head, tail, has_items: false })
    }

    /// Encodes the next part of the list.
    pub(super) async fn page(&mut self, items: &[Item], is_last: bool) -> Result<Vec<u8>, ApiError> {
        let mut out = std::mem::take(&mut self.head).into_bytes();
        if self.accept.is_plain_json() {
            out.reserve(items.iter().map(|item| item.object.len() + ITEM_OVERHEAD_BYTES).sum::<usize>() + 256);
            for item in items {
                self.start_item(&mut out);
                item.write(&mut out, self.all_clusters);
            }
        } else {
            for (index, group) in groups(items).enumerate() {
                if index > 0 {
                    tokio::task::yield_now().await;
                }
                self.write_converted(&mut out, group)?;
            }
        }
        if is_last {
            if self.accept.encoding == Encoding::Yaml && !self.has_items {
                out.extend_from_slice(b" []");
            }
            out.extend_from_slice(self.tail.as_bytes());
        }
        Ok(out)
    }

    fn start_item(&mut self, out: &mut Vec<u8>) {
        let follows_item = std::mem::replace(&mut self.has_items, true);
        match self.accept.encoding {
            Encoding::Yaml => out.push(b'\n'),
            _ if follows_item => out.push(b','),
            _ => {}
        }
    }

    fn write_converted(&mut self, out: &mut Vec<u8>, items: &[Item]) -> Result<(), ApiError> {
        let objects: Vec<Value> = items.iter().map(|item| item.value(self.all_clusters)).collect::<Result<_, _>>()?;
        let converted = match self.accept.representation {
            Representation::Object => objects,
            Representation::PartialMetadata(version) => {
                objects.iter().map(|object| to_partial_metadata(object, version)).collect()
            }
            Representation::Table(version) => {
                let mut table = table::render(&self.kind, &objects, Timestamp::now(), self.include);
                version.convert_table(&mut table);
                table["rows"].as_array_mut().map(std::mem::take).unwrap_or_default()
            }
        };
        for value in converted {
            self.start_item(out);
            if self.accept.encoding == Encoding::Yaml {
                let text = yaml::from_json(&Value::Array(vec![value]));
                out.extend_from_slice(text.strip_suffix('\n').unwrap_or(&text).as_bytes());
            } else {
                serde_json::to_writer(&mut *out, &value).map_err(ApiError::internal)?;
            }
        }
        Ok(())
    }
}

/// Encodes a whole list as protobuf.
pub(super) async fn protobuf(
    kind: &Kind,
    representation: Representation,
    metadata: &Value,
    items: &[Item],
    all_clusters: bool,
) -> Result<Vec<u8>, ApiError> {
    let (api_version, kind) = list_type(kind, representation);
    let mut list = apimachinery::protobuf::List::new(&api_version, &kind, metadata).map_err(ApiError::internal)?;
    for (index, group) in groups(items).enumerate() {
        if index > 0 {
            tokio::task::yield_now().await;
        }
        for item in group {
            list.push(&item.value(all_clusters)?).map_err(ApiError::internal)?;
        }
    }
    Ok(list.finish())
}

/// The API version and the kind of a list other than a Table.
fn list_type(kind: &Kind, representation: Representation) -> (String, String) {
    match representation {
        Representation::PartialMetadata(version) => {
            (version.api_version().to_owned(), "PartialObjectMetadataList".to_owned())
        }
        _ => (kind.gvk.api_version(), format!("{}List", kind.gvk.kind)),
    }
}

/// Encodes an object whose top-level `field` is an empty list. Returns the text before and after the list's items.
fn split_at_list(object: &Value, field: &str, encoding: Encoding) -> Result<(String, String), ApiError> {
    let (text, before, skipped, after) = match encoding {
        Encoding::Yaml => (yaml::from_json(object), format!("\n{field}:"), " []", ""),
        _ => (object.to_string(), format!("\"{field}\":["), "", "]"),
    };
    let start = text.rfind(&[&before, skipped, after].concat());
    let items_at = start.ok_or_else(|| ApiError::internal("a list has no items field"))? + before.len();
    Ok((text[..items_at].to_owned(), text[items_at + skipped.len()..].to_owned()))
}

/// Splits `items` into groups of at most [`GROUP_BYTES`], or of one larger item.
fn groups(mut items: &[Item]) -> impl Iterator<Item = &[Item]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fitting = items.iter().take_while(|item| {
            bytes += item.object.len();
            bytes <= GROUP_BYTES
        });
        let (group, rest) = items.split_at_checked(fitting.count().max(1))?;
        items = rest;
        Some(group)
    })
}
