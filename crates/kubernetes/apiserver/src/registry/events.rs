//! Encodes watch events, and shares the encoded bytes between watches that use the same format.

use crate::codec::{Encoding, Representation, to_partial_metadata};
use crate::storage::Kind;
use crate::storage::list::Item;
use apimachinery::protobuf;
use apimachinery::status::ApiError;
use apimachinery::table::IncludeObject;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use std::collections::HashMap;
use std::io::Write as _;
use std::sync::Arc;
use store::Revision;

/// The output format of a watch event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct EventFormat {
    pub(super) representation: Representation,
    pub(super) encoding: Encoding,
    pub(super) include: IncludeObject,
    /// Whether a Table includes its column definitions.
    pub(super) include_columns: bool,
    /// Whether objects are annotated with their cluster.
    pub(super) all_clusters: bool,
}

/// Recently encoded events. A small cache is enough, because all watchers receive a change at about the same time.
#[derive(Debug)]
pub(super) struct EventCache {
    max_bytes: usize,
    entries: Mutex<Entries>,
}

#[derive(Debug, Default)]
struct Entries {
    events: HashMap<EventKey, CachedEvent>,
    total_bytes: usize,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct EventKey {
    revision: Revision,
    key: Bytes,
    event_type: &'static str,
    /// The address of the [`Kind`], which distinguishes the versions of a resource.
    kind_address: usize,
    format: EventFormat,
}

#[derive(Debug)]
struct CachedEvent {
    encoded: Bytes,
    /// Keeps the kind alive, so that its address is not reused.
    _kind: Arc<Kind>,
}

impl EventCache {
    /// Creates a cache that is cleared whenever it would exceed `max_bytes`.
    pub(super) fn new(max_bytes: usize) -> Self {
        Self { max_bytes, entries: Mutex::default() }
    }

    /// Returns the encoded event for the object at `key`, from the cache if possible.
    pub(super) fn get_or_encode(
        &self,
        event_type: &'static str,
        key: &Bytes,
        kind: &Arc<Kind>,
        item: &Item,
        format: EventFormat,
    ) -> Result<Bytes, ApiError> {
        let address = Arc::as_ptr(kind).addr();
        let event_key =
            EventKey { revision: item.revision, key: key.clone(), event_type, kind_address: address, format };
        if let Some(cached) = self.entries().events.get(&event_key) {
            return Ok(cached.encoded.clone());
        }
        // Encode outside the lock, because large objects are slow.
        let encoded = Bytes::from(encode_event(event_type, kind, item, format)?);
        let mut entries = self.entries();
        if entries.total_bytes + encoded.len() > self.max_bytes {
            *entries = Entries::default();
        }
        entries.total_bytes += encoded.len();
        entries.events.insert(event_key, CachedEvent { encoded: encoded.clone(), _kind: kind.clone() });
        Ok(encoded)
    }

    pub(super) fn clear(&self) {
        *self.entries() = Entries::default();
    }

    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock()
    }
}

/// Encodes a BOOKMARK or ERROR event. The server builds these objects, so encoding is not expected to fail.
pub(super) fn encode_control_event(event_type: &str, object: &Value, encoding: Encoding) -> Vec<u8> {
    match encoding {
        Encoding::Protobuf => protobuf::encode_event(event_type, object).unwrap_or_else(|error| {
            tracing::error!(%error, event_type, "an event could not be written");
            Vec::new()
        }),
        _ => format!("{}\n", json!({"type": event_type, "object": object})).into_bytes(),
    }
}

/// Encodes an object's event as a JSON line or a protobuf frame.
pub(super) fn encode_event(
    event_type: &str,
    kind: &Kind,
    item: &Item,
    format: EventFormat,
) -> Result<Vec<u8>, ApiError> {
    if format.encoding == Encoding::Protobuf {
        let object = item.value(format.all_clusters)?;
        let object = match format.representation {
            Representation::PartialMetadata(version) => to_partial_metadata(&object, version),
            _ => object,
        };
        return protobuf::encode_event(event_type, &object).map_err(ApiError::internal);
    }
    let mut out = Vec::with_capacity(item.object.len() + 256);
    // Writing to a Vec cannot fail.
    let _ = write!(out, "{{\"type\":\"{event_type}\",\"object\":");
    match format.representation {
        Representation::Object => item.write(&mut out, format.all_clusters),
        Representation::PartialMetadata(version) => {
            let _ = write!(out, "{}", to_partial_metadata(&item.value(format.all_clusters)?, version));
        }
        Representation::Table(version) => {
            let object = item.value(format.all_clusters)?;
            let mut table = apimachinery::table::render(kind, [&object], jiff::Timestamp::now(), format.include);
            table["metadata"]["resourceVersion"] = item.revision.to_string().into();
            version.convert_table(&mut table);
            if !format.include_columns {
                table["columnDefinitions"] = Value::Null;
            }
            let _ = write!(out, "{table}");
        }
    }
    out.extend_from_slice(b"}\n");
    Ok(out)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::codec::MetaVersion;
    use crate::storage::kinds::StorageVersion;

    #[test]
    fn watches_with_the_same_format_share_encoded_events() {
        let definition = apimachinery::builtin::all().iter().find(|d| d.names.plural == "configmaps").unwrap();
        let kind = Arc::new(Kind::new(definition.clone(), StorageVersion::Same));
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "x", "namespace": "n"}});
        let item = |revision| Item { object: kind.encode(&object), revision: Revision(revision), key: "c/n/x".into() };
        let format = EventFormat {
            representation: Representation::Object,
            encoding: Encoding::Json,
            include: IncludeObject::default(),
            include_columns: false,
            all_clusters: false,
        };
        let cache = EventCache::new(400);
        let get_or_encode = |revision, format| {
            cache
                .get_or_encode("ADDED", &Bytes::from("r/core/configmaps/c/n/x"), &kind, &item(revision), format)
                .unwrap()
        };
        let first = get_or_encode(1, format);
        assert_eq!(serde_json::from_slice::<Value>(&first).unwrap()["object"]["metadata"]["resourceVersion"], "1");
        assert_eq!(get_or_encode(1, format).as_ptr(), first.as_ptr());
        let partial = get_or_encode(
            1,
            EventFormat { representation: Representation::PartialMetadata(MetaVersion::V1), ..format },
        );
        assert_ne!(partial, first);
        // Older entries are evicted at the size limit.
        (2..10).for_each(|revision| drop(get_or_encode(revision, format)));
        assert!(cache.entries().total_bytes <= 400);
        assert_ne!(get_or_encode(1, format).as_ptr(), first.as_ptr());
        cache.clear();
        assert!(cache.entries().events.is_empty());
    }
}
