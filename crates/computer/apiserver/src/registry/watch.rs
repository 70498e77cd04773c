//! Translates changes in the store to watch events for the selected objects.
//!
//! A watch covers one of the server's clusters or all of them. *Base objects* are defaults, such as the system
//! Namespaces, that a cluster serves without storing them. The store has no previous value for the first change to one.

mod consumers;

use super::Registry;
use super::events::{self, EventFormat};
use crate::codec::{Encoding, Representation};
use crate::storage::encoding::{Object, Stored};
use crate::storage::keys::{self, KeyParts};
use crate::storage::list::{Item, range};
use crate::storage::selection::{ListOptions, Selection};
use crate::storage::{Kind, LogicalClusterRecord, store_error};
use apimachinery::status::ApiError;
use apimachinery::table::IncludeObject;
use bytes::Bytes;
use futures_util::StreamExt as _;
use serde_json::json;
use std::sync::Arc;
use store::{Change, Entry, KeyRange, Revision, WatchItem, WatchStream};
use tokio::time::Instant;

const INITIAL_EVENTS_END: &str = "k8s.io/initial-events-end";

/// The state of one watch.
struct Watcher {
    registry: Registry,
    kind: Arc<Kind>,
    cluster_record: Option<LogicalClusterRecord>,
    selection: Selection,
    representation: Representation,
    encoding: Encoding,
    include: IncludeObject,
    /// Whether a Table with column definitions has been sent.
    columns_sent: bool,
    bookmarks: bool,
    /// When the next bookmark is due.
    next_bookmark: Instant,
    /// The latest revision that has been processed.
    last_revision: Revision,
    /// Set for a watch across the clusters that bind an APIExport.
    consumers: Option<Box<consumers::Consumers>>,
}

/// The phase of a watch.
enum Phase {
    Initial { items: std::vec::IntoIter<Item>, send_end_bookmark: bool },
    Following,
    Ended,
}

/// The parameters of a watch.
pub(crate) struct WatchOptions {
    pub(crate) selection: Selection,
    pub(crate) resource_version: Option<Revision>,
    pub(crate) send_initial_events: Option<bool>,
    pub(crate) representation: Representation,
    pub(crate) encoding: Encoding,
    pub(crate) include: IncludeObject,
    pub(crate) bookmarks: bool,
}

/// Encoded watch events. Each item holds one or more complete events.
pub(crate) type EventStream = futures_util::stream::BoxStream<'static, Bytes>;

/// The reason that a watch did not start.
pub(crate) enum WatchError {
    /// The requested resource version has been compacted.
    Expired(ApiError),
    Failed(ApiError),
}

impl From<store::Error> for WatchError {
    fn from(error: store::Error) -> Self {
        match error {
            store::Error::Compacted { .. } => Self::Expired(store_error(error)),
            _ => Self::Failed(store_error(error)),
        }
    }
}

impl Registry {
    /// Watches one cluster, or all clusters if `cluster_record` is `None`.
    pub(crate) async fn watch(
        &self,
        kind: &Arc<Kind>,
        cluster_record: Option<&LogicalClusterRecord>,
        options: WatchOptions,
    ) -> Result<EventStream, WatchError> {
        let (requested, send_initial) = (options.resource_version, options.send_initial_events);
        let range = range(kind, cluster_record, &options.selection);
        if let (Some(grant), Some(requested)) = (kind.grant(), requested.filter(|revision| revision.0 > 0))
            && send_initial != Some(true)
        {
            grant.check_revision(requested).map_err(WatchError::Expired)?;
        }
        let watcher = Watcher::new(self, kind, cluster_record, options);
        let from_now = requested.is_none_or(|revision| revision.0 == 0);
        let send_existing = send_initial.unwrap_or(from_now);
        // A watch that starts before the cluster's creation gets ADDED events for the base objects.
        let created_at = cluster_record.map(LogicalClusterRecord::revision);
        let (start_revision, phase) = if let Some(created_at) =
            created_at.filter(|created_at| !from_now && !send_existing && requested < Some(*created_at))
        {
            let options = ListOptions { exact_revision: Some(created_at), ..ListOptions::default() };
            match self.storage().list_page(kind, cluster_record, &watcher.selection, &options).await {
                Ok(page) => (page.revision, Phase::Initial { items: page.items.into_iter(), send_end_bookmark: false }),
                Err(error) if error.code == 410 => return Err(WatchError::Expired(error)),
                Err(error) => return Err(WatchError::Failed(error)),
            }
        } else if send_existing {
            let options = ListOptions { min_revision: requested, ..ListOptions::default() };
            let page = self
                .storage()
                .list_page(kind, cluster_record, &watcher.selection, &options)
                .await
                .map_err(WatchError::Failed)?;
            let send_end_bookmark = send_initial == Some(true);
            (page.revision, Phase::Initial { items: page.items.into_iter(), send_end_bookmark })
        } else if from_now {
            (self.store().revision(), Phase::Following)
        } else {
            (requested.unwrap_or_default(), Phase::Following)
        };
        watcher.start(&range, start_revision, phase).await
    }
}

/// Encodes a JSON bookmark for a virtual resource.
pub(crate) fn bookmark_line(kind: &str, revision: Revision) -> Vec<u8> {
    let object = json!({"kind": kind, "metadata": {"resourceVersion": revision.to_string()}});
    events::encode_control_event("BOOKMARK", &object, Encoding::Json)
}

pub(crate) fn error_event(error: &ApiError, encoding: Encoding) -> Vec<u8> {
    events::encode_control_event("ERROR", &error.to_status(), encoding)
}

impl Watcher {
    fn new(
        registry: &Registry,
        kind: &Arc<Kind>,
        cluster_record: Option<&LogicalClusterRecord>,
        options: WatchOptions,
    ) -> Self {
        Self {
            registry: registry.clone(),
            kind: kind.clone(),
            cluster_record: cluster_record.cloned(),
            selection: options.selection,
            representation: options.representation,
            encoding: options.encoding,
            include: options.include,
            columns_sent: false,
            bookmarks: options.bookmarks,
            next_bookmark: Instant::now() + registry.options().bookmark_interval,
            last_revision: Revision(0),
            consumers: None,
        }
    }

    /// Streams the events of `phase`, and then the changes to `range` after `revision`.
    async fn start(mut self, range: &KeyRange, revision: Revision, phase: Phase) -> Result<EventStream, WatchError> {
        self.last_revision = revision;
        let changes = self.registry.store().watch(range, revision).await?;
        let events =
            futures_util::stream::unfold((self, changes, phase), |(mut watcher, mut changes, mut phase)| async {
                let frame = watcher.next_events(&mut changes, &mut phase).await?;
                Some((frame, (watcher, changes, phase)))
            });
        Ok(events.boxed())
    }

    /// The next events; `None` when the watch has ended.
    async fn next_events(&mut self, changes: &mut WatchStream, phase: &mut Phase) -> Option<Bytes> {
        loop {
            match phase {
                Phase::Initial { items, send_end_bookmark } => match items.next() {
                    Some(item) => {
                        let format = self.format();
                        return Some(match events::encode_event("ADDED", &self.kind, &item, format) {
                            Ok(event) => event.into(),
                            Err(error) => self.end_with(phase, &error),
                        });
                    }
                    None => {
                        let send_end_bookmark = *send_end_bookmark;
                        *phase = Phase::Following;
                        if send_end_bookmark {
                            return Some(self.bookmark(true));
                        }
                    }
                },
                Phase::Following => match changes.next().await? {
                    Ok(WatchItem::Changes { revision, changes }) => {
                        self.last_revision = revision;
                        let mut encoded = Vec::new();
                        if let Err(error) = self.encode_changes(&mut encoded, revision, &changes).await {
                            encoded.push(self.end_with(phase, &error));
                        }
                        match encoded.as_slice() {
                            [] => {}
                            // Avoid copying bytes that other watches share.
                            [event] => return Some(event.clone()),
                            encoded => return Some(encoded.concat().into()),
                        }
                    }
                    Ok(WatchItem::Progress(revision)) => {
                        let is_bookmark_due = self.bookmarks && Instant::now() >= self.next_bookmark;
                        if is_bookmark_due && revision >= self.last_revision {
                            self.last_revision = revision;
                            return Some(self.bookmark(false));
                        }
                    }
                    // End the stream. The client resumes from its last resource version.
                    Err(store::Error::WatchLagged | store::Error::Closed) => return None,
                    Err(error) => return Some(self.end_with(phase, &store_error(error))),
                },
                Phase::Ended => return None,
            }
        }
    }

    async fn encode_changes(
        &mut self,
        out: &mut Vec<Bytes>,
        revision: Revision,
        changes: &[Change],
    ) -> Result<(), ApiError> {
        if let Some(consumers) = &mut self.consumers {
            let events = Box::pin(consumers.events(revision, changes)).await?;
            for (event, item) in &events {
                let format = self.format();
                out.push(events::encode_event(event, &self.kind, item, format)?.into());
            }
            // Without the bookmark, the client would resume from the older version of an object that became visible.
            if self.bookmarks && events.iter().any(|(_, item)| item.revision != revision) {
                out.push(self.bookmark(false));
            }
            return Ok(());
        }
        for change in changes {
            if let Some((event, item)) = self.classify(change, revision).await? {
                let format = self.format();
                out.push(self.registry.events().get_or_encode(event, change.key(), &self.kind, &item, format)?);
            }
        }
        Ok(())
    }

    /// The format of the next event. Only the first Table includes column definitions.
    fn format(&mut self) -> EventFormat {
        let include_columns =
            self.representation == Representation::Table && !std::mem::replace(&mut self.columns_sent, true);
        let (representation, encoding, include) = (self.representation, self.encoding, self.include);
        EventFormat { representation, encoding, include, include_columns, all_clusters: self.cluster_record.is_none() }
    }

    /// Maps a change to an event type and an object, or to `None` if the selection is not affected.
    async fn classify(&self, change: &Change, revision: Revision) -> Result<Option<(&'static str, Item)>, ApiError> {
        let prefix = self.kind.key_prefix();
        let Some(key_parts) = KeyParts::parse(change.key(), prefix) else { return Ok(None) };
        let Some(key) = std::str::from_utf8(change.key()).ok().and_then(|key| key.strip_prefix(prefix)) else {
            return Ok(None);
        };
        let item = |object| Item { object, revision, key: key.to_owned() };
        let before = match change.previous() {
            Some(entry) => self.decode(entry).await?,
            // The change may replace a base object. All-cluster watches do not include those.
            None => self.cluster_record.as_ref().and_then(|cluster_record| {
                let relative = keys::relative(key_parts.namespace, key_parts.name);
                self.registry.storage().base().get(&self.kind, cluster_record, &relative)
            }),
        };
        let after = match change {
            Change::Put { entry, .. } => self.decode(entry).await?,
            Change::Delete { .. } => None,
        };
        let before = before.filter(|object| self.selection.matches(key_parts, object));
        let after = after.filter(|object| self.selection.matches(key_parts, object));
        Ok(match (before, after) {
            (None, Some(after)) => Some(("ADDED", item(after))),
            (Some(_), Some(after)) => Some(("MODIFIED", item(after))),
            (Some(before), None) => Some(("DELETED", item(before))),
            (None, None) => None,
        })
    }

    async fn decode(&self, entry: &Entry) -> Result<Option<Object>, ApiError> {
        // A watch of all clusters must not end because of one cluster's object.
        let object = match self.cluster_record {
            None => Stored::decode(&entry.value).ok().and_then(Stored::object),
            Some(_) => Stored::decode(&entry.value)?.object(),
        };
        match object {
            Some(object) => self
                .registry
                .storage()
                .convert_from_storage(&self.kind, self.cluster_record.as_ref(), object)
                .await
                .map(Some),
            None => Ok(None),
        }
    }

    fn bookmark(&mut self, ends_initial_events: bool) -> Bytes {
        self.next_bookmark = Instant::now() + self.registry.options().bookmark_interval;
        let mut metadata = json!({"resourceVersion": self.last_revision.to_string(), "creationTimestamp": null});
        if ends_initial_events {
            metadata["annotations"] = json!({INITIAL_EVENTS_END: "true"});
        }
        let object = match self.representation {
            Representation::Object => json!({
                "kind": self.kind.gvk.kind, "apiVersion": self.kind.gvk.api_version(), "metadata": metadata,
            }),
            Representation::PartialMetadata => {
                json!({"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": metadata})
            }
            Representation::Table => {
                let partial =
                    json!({"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": metadata});
                json!({
                    "kind": "Table", "apiVersion": "meta.k8s.io/v1",
                    "metadata": {"resourceVersion": self.last_revision.to_string()},
                    "columnDefinitions": null, "rows": [{"cells": [], "object": partial}],
                })
            }
        };
        events::encode_control_event("BOOKMARK", &object, self.encoding).into()
    }

    /// Ends the watch with an ERROR event.
    fn end_with(&self, phase: &mut Phase, error: &ApiError) -> Bytes {
        *phase = Phase::Ended;
        error_event(error, self.encoding).into()
    }
}
