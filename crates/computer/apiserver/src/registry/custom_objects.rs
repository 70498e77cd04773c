//! A virtual resource that lists and watches the custom resources of all clusters, for in-process controllers.
//!
//! The garbage collector must see every object with owner references, including objects of kinds created after startup.
//! Each item has the object's type and metadata, and is named `<plural>.<group>/<name>`.

use super::Registry;
use super::watch::{EventStream, WatchError, bookmark_line, error_event};
use crate::codec::Encoding;
use crate::storage::custom_kinds::is_custom;
use crate::storage::encoding::{Object, Stored};
use crate::storage::keys::{self, OBJECTS_PREFIX};
use crate::storage::selection::{ContinueToken, ListOptions};
use crate::storage::store_error;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use bytes::Bytes;
use futures_util::StreamExt as _;
use serde_json::{Value, json};
use std::num::NonZeroUsize;
use store::{Change, KeyRange, RangeOptions, Revision, WatchItem};

/// The resource name, in the API group [`api::GROUP`].
pub(crate) const RESOURCE: &str = "customobjects";

/// Returns one page as a `CustomObjectList`.
pub(crate) async fn list(registry: &Registry, options: ListOptions) -> Result<Value, ApiError> {
    let limit = options.limit.unwrap_or(usize::MAX);
    let start_key = options.continue_token.as_ref().map(|token| Bytes::from(token.start.clone())).unwrap_or_default();
    let mut revision = options.continue_token.and_then(|token| token.revision());
    let (mut items, mut next_token) = (Vec::new(), None);
    'gaps: for mut range in custom_key_ranges(registry) {
        if range.end.as_ref().is_some_and(|end| *end <= start_key) {
            continue;
        }
        range.start = range.start.max(start_key.clone());
        loop {
            let page_size = NonZeroUsize::new(registry.options().page_entries);
            let page = registry
                .store()
                .range(&range, RangeOptions { at: revision, limit: page_size })
                .await
                .map_err(store_error)?;
            revision = Some(page.revision);
            for entry in &page.entries {
                if items.len() == limit {
                    let start = String::from_utf8_lossy(&entry.key).into_owned();
                    next_token = Some(ContinueToken::new(page.revision, start).encode());
                    break 'gaps;
                }
                if let Some(object) = Stored::decode(&entry.value)?.object() {
                    items.extend(to_item(&entry.key, &object, entry.modified)?);
                }
            }
            match page.entries.last().filter(|_| page.more) {
                Some(last) => range.start = [&last.key[..], &[0]].concat().into(),
                None => break,
            }
        }
    }
    let resource_version = revision.unwrap_or_else(|| registry.store().revision()).to_string();
    let list = json!({
        "kind": "CustomObjectList", "apiVersion": format!("{}/{}", api::GROUP, api::VERSION),
        "metadata": {"resourceVersion": resource_version, "continue": next_token}, "items": items,
    });
    Ok(list)
}

/// Streams JSON events for the changes after a revision, which defaults to the current one.
pub(crate) async fn watch(registry: &Registry, after: Option<Revision>) -> Result<EventStream, WatchError> {
    let after = after.unwrap_or_else(|| registry.store().revision());
    let changes = registry.store().watch(&KeyRange::prefix(OBJECTS_PREFIX), after).await?;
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

/// Encodes the events for one item of the store's watch. Returns `None` if there are none.
fn encode_events(registry: &Registry, item: Result<WatchItem, store::Error>) -> Option<Vec<u8>> {
    match item {
        Ok(WatchItem::Changes { revision, changes }) => {
            let mut out = Vec::new();
            for change in &changes {
                match custom_event(registry, change, revision) {
                    Ok(Some(event)) => out.extend(format!("{event}\n").into_bytes()),
                    Ok(None) => {}
                    Err(error) => out.extend(error_event(&error, Encoding::Json)),
                }
            }
            (!out.is_empty()).then_some(out)
        }
        // The bookmark lets the client resume from this revision.
        Ok(WatchItem::Progress(revision)) => Some(bookmark_line("CustomObject", revision)),
        Err(error) => Some(error_event(&store_error(error), Encoding::Json)),
    }
}

fn custom_event(registry: &Registry, change: &Change, revision: Revision) -> Result<Option<Value>, ApiError> {
    if !is_custom(registry.definitions(), change.key()) {
        return Ok(None);
    }
    let decode = |value: &Bytes| Ok::<_, ApiError>(Stored::decode(value)?.object());
    let before = change.previous().map(|entry| decode(&entry.value)).transpose()?.flatten();
    let after = match change {
        Change::Put { entry, .. } => decode(&entry.value)?,
        Change::Delete { .. } => None,
    };
    let (event, object) = match (before, after) {
        (None, Some(after)) => ("ADDED", after),
        (Some(_), Some(after)) => ("MODIFIED", after),
        (Some(before), None) => ("DELETED", before),
        (None, None) => return Ok(None),
    };
    let item = to_item(change.key(), &object, revision)?;
    Ok(item.map(|item| json!({"type": event, "object": item})))
}

/// Converts a stored object to a `CustomObject`.
pub(crate) fn to_item(key: &[u8], object: &Object, revision: Revision) -> Result<Option<Value>, ApiError> {
    let Some((resource, cluster)) = key_parts(key) else { return Ok(None) };
    let mut object = object.value(revision, Some(cluster))?;
    let api_version = object["apiVersion"].as_str().unwrap_or_default();
    let version = api_version.rsplit('/').next().unwrap_or_default().to_owned();
    let mut metadata = object["metadata"].take();
    let name = metadata["name"].as_str().unwrap_or_default();
    metadata["name"] = format!("{resource}/{name}").into();
    let namespaced = !metadata["namespace"].is_null();
    Ok(Some(json!({
        "apiVersion": format!("{}/{}", api::GROUP, api::VERSION), "kind": "CustomObject", "metadata": metadata,
        "of": {
            "group": resource.group, "version": version, "kind": object["kind"], "plural": resource.resource,
            "namespaced": namespaced,
        },
    })))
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
