//! A virtual resource that lists and watches the custom resources of all clusters, for in-process controllers.
//!
//! The garbage collector must see every object with owner references, including objects of kinds created after startup.
//! Each item has the object's type and metadata, and is named `<plural>.<group>/<name>`.

use super::Registry;
use super::watch::{EventStream, WatchError, bookmark_line, error_event};
use crate::codec::Encoding;
use crate::storage::custom_kinds::is_custom;
use crate::storage::encoding::Stored;
use crate::storage::keys::{self, OBJECTS_PREFIX};
use crate::storage::selection::{ContinueToken, ListOptions};
use crate::storage::store_error;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::try_join_all;
use serde::Deserialize;
use serde_json::{Value, json};
use std::num::NonZeroUsize;
use store::shards::ShardMask;
use store::{Change, Entry, KeyRange, RangeOptions, Revision, Store, WatchItem};

/// The resource name, in the API group [`api::GROUP`].
pub(crate) const RESOURCE: &str = "customobjects";
/// The number of key ranges that are checked for entries at the same time.
const CONCURRENT_PROBES: usize = 32;

/// The fields that a `CustomObject` needs. Decoding skips the others, however large they are.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Envelope {
    #[serde(default)]
    api_version: String,
    #[serde(default)]
    kind: String,
    metadata: Value,
}

/// Returns one page as a `CustomObjectList`.
pub(crate) async fn list(registry: &Registry, options: ListOptions) -> Result<Value, ApiError> {
    let limit = options.limit.unwrap_or(usize::MAX);
    let start_key = options.continue_token.as_ref().map(|token| Bytes::from(token.start.clone())).unwrap_or_default();
    let requested_revision = options.continue_token.and_then(|token| token.revision());
    let mut ranges = custom_key_ranges(registry);
    ranges.retain(|range| range.end.as_ref().is_none_or(|end| *end > start_key));
    let revision = retain_occupied(registry.store().as_ref(), &mut ranges, requested_revision).await?;
    let (mut items, mut next_token) = (Vec::new(), None);
    'gaps: for mut range in ranges {
        range.start = range.start.max(start_key.clone());
        loop {
            let page_size = NonZeroUsize::new(registry.options().page_entries);
            let page = registry
                .store()
                .range(&range, RangeOptions { at: Some(revision), limit: page_size })
                .await
                .map_err(store_error)?;
            for entry in &page.entries {
                if items.len() == limit {
                    let start = String::from_utf8_lossy(&entry.key).into_owned();
                    next_token = Some(ContinueToken::new(page.revision, start).encode());
                    break 'gaps;
                }
                items.extend(to_item(entry, entry.modified));
            }
            match page.entries.last().filter(|_| page.more) {
                Some(last) => range.start = [&last.key[..], &[0]].concat().into(),
                None => break,
            }
        }
    }
    let resource_version = revision.to_string();
    let list = json!({
        "kind": "CustomObjectList", "apiVersion": format!("{}/{}", api::GROUP, api::VERSION),
        "metadata": {"resourceVersion": resource_version, "continue": next_token}, "items": items,
    });
    Ok(list)
}

/// Streams JSON events for the changes after a revision, which defaults to the current one.
pub(crate) async fn watch(
    registry: &Registry,
    after: Option<Revision>,
    shards: Option<ShardMask>,
) -> Result<EventStream, WatchError> {
    let after = after.unwrap_or_else(|| registry.store().revision());
    let shards = shards.unwrap_or(ShardMask::ALL);
    let changes = registry.store().watch_shards(&KeyRange::prefix(OBJECTS_PREFIX), after, shards).await?;
    let registry = registry.clone();
    Ok(changes.filter_map(move |item| std::future::ready(encode_events(&registry, item).map(Bytes::from))).boxed())
}

/// The key ranges between those of the kinds that were registered at startup. All custom resources lie in these gaps.
pub(crate) fn custom_key_ranges(registry: &Registry) -> Vec<KeyRange> {
    let mut registered: Vec<KeyRange> =
        registry.definitions().iter().map(|kind| KeyRange::prefix(kind.key_prefix().to_owned())).collect();
    registered.sort_by(|a, b| a.start.cmp(&b.start));
    registered.dedup_by(|a, b| a.start == b.start);
    let all_objects = KeyRange::prefix(OBJECTS_PREFIX);
    let mut gaps = Vec::with_capacity(registered.len() + 1);
    let mut start = all_objects.start;
    for range in registered {
        gaps.push(KeyRange { start, end: Some(range.start) });
        start = range.end.unwrap_or_default();
    }
    gaps.push(KeyRange { start, end: all_objects.end });
    gaps.retain(|gap| !gap.is_empty());
    gaps
}

/// Removes the ranges that are empty at the revision `at`, which defaults to the newest, and returns that revision.
///
/// There is a range for each built-in kind, and almost all are empty. Reading them in sequence would take about a hundred
/// round trips to the store, and a replica serves new shards only after this list.
pub(crate) async fn retain_occupied(
    store: &dyn Store,
    ranges: &mut Vec<KeyRange>,
    at: Option<Revision>,
) -> Result<Revision, ApiError> {
    let revision = match at {
        Some(revision) => revision,
        None => {
            let no_object = KeyRange::key(Bytes::from(OBJECTS_PREFIX));
            store.range(&no_object, RangeOptions::default()).await.map_err(store_error)?.revision
        }
    };
    let options = RangeOptions { at: Some(revision), limit: Some(NonZeroUsize::MIN) };
    let mut occupied = Vec::new();
    for chunk in ranges.chunks(CONCURRENT_PROBES) {
        let probes: Vec<_> = chunk.iter().map(|range| store.range(range, options)).collect();
        let pages = try_join_all(probes).await.map_err(store_error)?;
        for (range, page) in chunk.iter().zip(pages) {
            if !page.entries.is_empty() || page.more {
                occupied.push(range.clone());
            }
        }
    }
    *ranges = occupied;
    Ok(revision)
}

/// Encodes the events for one item of the store's watch. Returns `None` if there are none.
fn encode_events(registry: &Registry, item: Result<WatchItem, store::Error>) -> Option<Vec<u8>> {
    match item {
        Ok(WatchItem::Changes { revision, changes }) => {
            let mut out = Vec::new();
            for change in &changes {
                if let Some(event) = custom_event(registry, change, revision) {
                    out.extend(format!("{event}\n").into_bytes());
                }
            }
            (!out.is_empty()).then_some(out)
        }
        // The bookmark lets the client resume from this revision.
        Ok(WatchItem::Progress(revision)) => Some(bookmark_line("CustomObject", revision)),
        Err(error) => Some(error_event(&store_error(error), Encoding::Json)),
    }
}

fn custom_event(registry: &Registry, change: &Change, revision: Revision) -> Option<Value> {
    if !is_custom(registry.definitions(), change.key()) {
        return None;
    }
    let (event, entry) = match change {
        // The deletion of a base object stores a tombstone.
        Change::Put { entry, .. } if matches!(Stored::decode(&entry.value), Ok(Stored::Tombstone)) => {
            ("DELETED", change.previous()?)
        }
        Change::Put { entry, .. } if change.previous().is_some() => ("MODIFIED", entry),
        Change::Put { entry, .. } => ("ADDED", entry),
        Change::Delete { previous } => ("DELETED", previous),
    };
    Some(json!({"type": event, "object": to_item(entry, revision)?}))
}

/// Converts a stored object to a `CustomObject`. Returns `None` for any other entry, and for an unreadable object.
pub(crate) fn to_item(entry: &Entry, revision: Revision) -> Option<Value> {
    let (resource, cluster) = key_parts(&entry.key)?;
    let mut json = Vec::new();
    Stored::readable_object(entry)?.write(&mut json, revision, Some(cluster));
    let Envelope { api_version, kind, mut metadata } = serde_json::from_slice(&json).ok()?;
    let version = api_version.rsplit('/').next().unwrap_or_default().to_owned();
    let name = metadata["name"].as_str().unwrap_or_default();
    metadata["name"] = format!("{resource}/{name}").into();
    let namespaced = !metadata["namespace"].is_null();
    Some(json!({
        "apiVersion": format!("{}/{}", api::GROUP, api::VERSION), "kind": "CustomObject", "metadata": metadata,
        "of": {
            "group": resource.group, "version": version, "kind": kind, "plural": resource.resource,
            "namespaced": namespaced,
        },
    }))
}

/// The kind and the cluster that a key belongs to.
fn key_parts(key: &[u8]) -> Option<(GroupResource, &str)> {
    if !keys::is_well_formed(key) {
        return None;
    }
    let mut parts = std::str::from_utf8(key).ok()?.strip_prefix(OBJECTS_PREFIX)?.splitn(4, '/');
    let (group, resource, cluster) = (parts.next()?, parts.next()?, parts.next()?);
    Some((GroupResource { group: group.to_owned(), resource: resource.to_owned() }, cluster))
}

#[cfg(test)]
mod tests {
    use super::*;
    use store::{Memory, Op, Txn};

    #[tokio::test]
    async fn only_the_ranges_with_entries_at_the_revision_are_retained() {
        let store = Memory::default();
        let put = |key: &'static str| {
            let ops = vec![Op::Put { key: key.into(), value: "v".into() }];
            store.commit(Txn { conditions: Vec::new(), ops })
        };
        let range = |index: usize| KeyRange::prefix(format!("r/{index:02}/"));
        let all_ranges: Vec<_> = (0..3 * CONCURRENT_PROBES).map(range).collect();
        put("r/03/a").await.unwrap();
        put("r/70/a").await.unwrap();
        let mut ranges = all_ranges.clone();
        let revision = retain_occupied(&store, &mut ranges, None).await.unwrap();
        assert_eq!(ranges, [range(3), range(70)]);

        put("r/40/a").await.unwrap();
        let mut ranges = all_ranges;
        assert_eq!(retain_occupied(&store, &mut ranges, Some(revision)).await.unwrap(), revision);
        assert_eq!(ranges, [range(3), range(70)]);
    }
}
