//! The custom resources of every cluster as one list and one watch, for the controllers of this process.
//!
//! Who collects garbage must know of every object that has owners, also of kinds that did not exist when
//! the process started. An item says what the object is and has its metadata; its name is
//! `<plural>.<group>/<name>`.

use super::accept::Encoding;
use super::custom::is_custom;
use super::query::{Continue, ListOptions, given, revision};
use super::value::{Object, Stored};
use super::watch::{bookmark_line, error_event, error_response, lifetime, stream_response};
use super::{Registry, failure, respond};
use crate::request::RequestInfo;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use bytes::Bytes;
use controller_runtime::{Body, BoxError};
use futures_util::StreamExt as _;
use http::{Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use serde_json::{Value, json};
use std::num::NonZeroUsize;
use store::{Change, KeyRange, RangeOptions, Revision, WatchItem};

/// What the list is called, in the product's own group.
pub(super) const RESOURCE: &str = "customobjects";
/// What the keys of all objects begin with.
const OBJECTS: &str = "r/";

impl Registry {
    pub(super) async fn serve_custom_objects(&self, info: &RequestInfo) -> Result<Response<Body>, ApiError> {
        match info.verb.as_str() {
            "list" => self.list_custom_objects(info).await,
            "watch" => self.watch_custom_objects(info).await,
            verb => Err(ApiError::method_not_supported(api::GROUP, RESOURCE, verb)),
        }
    }

    /// Where there can be custom resources: between the built-in kinds.
    fn gaps(&self) -> Vec<KeyRange> {
        let mut taken: Vec<KeyRange> =
            self.definitions().iter().map(|kind| KeyRange::prefix(kind.prefix().to_owned())).collect();
        taken.sort_by(|a, b| a.start.cmp(&b.start));
        taken.dedup_by(|a, b| a.start == b.start);
        let whole = KeyRange::prefix(OBJECTS);
        let mut gaps = Vec::with_capacity(taken.len() + 1);
        let mut start = whole.start;
        for range in taken {
            gaps.push(KeyRange { start, end: Some(range.start) });
            start = range.end.unwrap_or_default();
        }
        gaps.push(KeyRange { start, end: whole.end });
        gaps.retain(|gap| !gap.is_empty());
        gaps
    }

    async fn list_custom_objects(&self, info: &RequestInfo) -> Result<Response<Body>, ApiError> {
        let options = ListOptions::parse(info)?;
        let limit = options.limit.unwrap_or(usize::MAX);
        let from = options.from.as_ref().map(|from| Bytes::from(from.start.clone())).unwrap_or_default();
        let mut at = options.from.and_then(|from| from.revision());
        let (mut items, mut rest) = (Vec::new(), None);
        'gaps: for mut range in self.gaps() {
            if range.end.as_ref().is_some_and(|end| *end <= from) {
                continue;
            }
            range.start = range.start.max(from.clone());
            loop {
                let page = NonZeroUsize::new(self.options().page_entries);
                let found = self.store().range(&range, RangeOptions { at, limit: page }).await.map_err(failure)?;
                at = Some(found.revision);
                for entry in &found.entries {
                    if items.len() == limit {
                        let start = String::from_utf8_lossy(&entry.key).into_owned();
                        rest = Some(Continue::new(found.revision, start).encode());
                        break 'gaps;
                    }
                    if let Some(object) = Stored::decode(&entry.value)?.object() {
                        items.extend(self.item(&entry.key, &object, entry.modified)?);
                    }
                }
                match found.entries.last().filter(|_| found.more) {
                    Some(last) => range.start = [&last.key[..], &[0]].concat().into(),
                    None => break,
                }
            }
        }
        let version = at.unwrap_or_else(|| self.store().revision()).to_string();
        let list = json!({
            "kind": "CustomObjectList", "apiVersion": format!("{}/{}", api::GROUP, api::VERSION),
            "metadata": {"resourceVersion": version, "continue": rest}, "items": items,
        });
        Ok(respond::json_bytes(StatusCode::OK, serde_json::to_vec(&list).map_err(ApiError::internal)?))
    }

    async fn watch_custom_objects(&self, info: &RequestInfo) -> Result<Response<Body>, ApiError> {
        let after = given(info, "resourceVersion").map(revision).transpose()?;
        let after = after.unwrap_or_else(|| self.store().revision());
        let changes = match self.store().watch(&KeyRange::prefix(OBJECTS), after).await {
            Ok(changes) => changes,
            Err(error @ store::Error::Compacted { .. }) => {
                return Ok(error_response(&failure(error), Encoding::Json));
            }
            Err(error) => return Err(failure(error)),
        };
        let lifetime = lifetime(info, self.options().watch_lifetime)?;
        let registry = self.clone();
        let events = changes.filter_map(move |item| {
            let frame = registry.frame(item);
            async move { frame.map(|frame| Ok::<_, BoxError>(Frame::data(Bytes::from(frame)))) }
        });
        let events = events.take_until(tokio::time::sleep(lifetime));
        Ok(stream_response(StreamBody::new(events).boxed_unsync(), Encoding::Json))
    }

    /// The events of one item of the store's watch; `None` when it has none.
    fn frame(&self, item: Result<WatchItem, store::Error>) -> Option<Vec<u8>> {
        match item {
            Ok(WatchItem::Changes { revision, changes }) => {
                let mut out = Vec::new();
                for change in &changes {
                    match self.custom_event(change, revision) {
                        Ok(Some(event)) => out.extend(format!("{event}\n").into_bytes()),
                        Ok(None) => {}
                        Err(error) => out.extend(error_event(&error, Encoding::Json)),
                    }
                }
                (!out.is_empty()).then_some(out)
            }
            // The client begins its next watch there.
            Ok(WatchItem::Progress(revision)) => Some(bookmark_line("CustomObject", revision)),
            Err(error) => Some(error_event(&failure(error), Encoding::Json)),
        }
    }

    fn custom_event(&self, change: &Change, revision: Revision) -> Result<Option<Value>, ApiError> {
        if !is_custom(self.definitions(), change.key()) {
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
        let item = self.item(change.key(), &object, revision)?;
        Ok(item.map(|item| json!({"type": event, "object": item})))
    }

    /// An object as the list tells it.
    fn item(&self, key: &[u8], object: &Object, revision: Revision) -> Result<Option<Value>, ApiError> {
        let Some((resource, cluster)) = place(key) else { return Ok(None) };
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
}

/// The kind and the cluster that a key belongs to.
fn place(key: &[u8]) -> Option<(GroupResource, &str)> {
    let mut parts = std::str::from_utf8(key).ok()?.strip_prefix(OBJECTS)?.splitn(4, '/');
    let (group, resource, cluster) = (parts.next()?, parts.next()?, parts.next()?);
    Some((GroupResource { group: group.to_owned(), resource: resource.to_owned() }, cluster))
}
