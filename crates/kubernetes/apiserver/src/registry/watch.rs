//! Translates changes in the store to watch events for the selected objects.
//!
//! A watch covers one of the server's clusters or all of them. *Base objects* are defaults, such as the system
//! Namespaces, that a cluster serves without storing them. The store has no previous value for the first change to one.

mod consumers;
mod node_feeds;
mod queue;

pub(super) use node_feeds::NodeFeeds;

use super::Registry;
use super::events::{self, EventFormat};
use crate::codec::{Encoding, Representation};
use crate::concurrency::budget::{Charge, Purpose};
use crate::storage::encoding::{Object, Stored};
use crate::storage::keys::{self, KeyParts};
use crate::storage::kinds::is_core;
use crate::storage::list::{Item, Page, range};
use crate::storage::paging::{FIRST_PAGE_WAIT, NEXT_PAGE_WAIT, Pager};
use crate::storage::selection::{ContinueToken, ListOptions, Selection};
use crate::storage::{Kind, LogicalClusterRecord, store_error};
use apimachinery::status::ApiError;
use apimachinery::table::IncludeObject;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use store::shards::ShardMask;
use store::{Change, Entry, KeyRange, Revision, WatchItem, WatchStream};
use tokio::time::Instant;

const INITIAL_EVENTS_END: &str = "k8s.io/initial-events-end";
/// Maximum stored size of the objects that an account's watch reads at a time for its initial events.
const INITIAL_PAGE_BYTES: u64 = 1 << 20;
/// How long an event waits for room in the account's memory budget, before its watch ends.
const EVENT_WAIT: Duration = Duration::from_secs(2);

/// The state of one watch.
struct Watcher {
    registry: Registry,
    kind: Arc<Kind>,
    /// The watched cluster and selection, and the budget that pays for the events.
    pager: Pager,
    representation: Representation,
    encoding: Encoding,
    include: IncludeObject,
    /// Whether a Table with column definitions has been sent.
    columns_sent: bool,
    bookmarks: bool,
    shards: Option<ShardMask>,
    /// When the next bookmark is due.
    next_bookmark: Instant,
    /// The latest revision that has been processed.
    last_revision: Revision,
    /// Set for a watch across the clusters that bind an APIExport.
    consumers: Option<Box<consumers::Consumers>>,
}

/// The existing objects that a watch has yet to send.
struct InitialEvents {
    items: std::vec::IntoIter<Item>,
    /// Covers the page of `items` and its events. The events in the HTTP server's buffers share it.
    charge: Arc<Charge>,
    next_page: Option<ContinueToken>,
    send_end_bookmark: bool,
}

impl InitialEvents {
    fn new((page, charge): (Page, Charge), send_end_bookmark: bool) -> Self {
        Self { items: page.items.into_iter(), charge: Arc::new(charge), next_page: page.next_page, send_end_bookmark }
    }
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
    /// Limits the changes, but not the initial events, to these shards and `root`.
    pub(crate) shards: Option<ShardMask>,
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
        cluster_record: Option<&Arc<LogicalClusterRecord>>,
        options: WatchOptions,
    ) -> Result<EventStream, WatchError> {
        let (requested, send_initial) = (options.resource_version, options.send_initial_events);
        let range = range(kind, cluster_record.map(Arc::as_ref), &options.selection);
        if let (Some(grant), Some(requested)) = (kind.grant(), requested.filter(|revision| revision.0 > 0))
            && send_initial != Some(true)
        {
            grant.check_revision(requested).map_err(WatchError::Expired)?;
        }
        let watcher = Watcher::new(self, kind, cluster_record, options);
        let from_now = requested.is_none_or(|revision| revision.0 == 0);
        let send_existing = send_initial.unwrap_or(from_now);
        if let (Some(record), Some(requested)) = (cluster_record, requested)
            && !from_now
            && !send_existing
        {
            self.check_not_restored_since(record, requested).await?;
        }
        // A watch that starts before the cluster's creation gets ADDED events for the base objects.
        let created_at = cluster_record.map(|record| record.revision());
        let (start_revision, initial) = if let Some(created_at) =
            created_at.filter(|created_at| !from_now && !send_existing && requested < Some(*created_at))
        {
            let options = ListOptions { exact_revision: Some(created_at), ..ListOptions::default() };
            match watcher.pager.read(options, INITIAL_PAGE_BYTES, FIRST_PAGE_WAIT).await {
                Ok(read) => (read.0.revision, Some(InitialEvents::new(read, false))),
                Err(error) if error.code == 410 => return Err(WatchError::Expired(error)),
                Err(error) => return Err(WatchError::Failed(error)),
            }
        } else if send_existing {
            let options = ListOptions { min_revision: requested, ..ListOptions::default() };
            let read = watcher.pager.read(options, INITIAL_PAGE_BYTES, FIRST_PAGE_WAIT).await;
            let read = read.map_err(WatchError::Failed)?;
            (read.0.revision, Some(InitialEvents::new(read, send_initial == Some(true))))
        } else if from_now {
            (self.store().revision(), None)
        } else {
            (requested.unwrap_or_default(), None)
        };
        watcher.start(range, start_revision, initial).await
    }

    /// The store's changes do not describe a restore in place, which also resets base objects. The client must list.
    async fn check_not_restored_since(
        &self,
        record: &LogicalClusterRecord,
        requested: Revision,
    ) -> Result<(), WatchError> {
        match self.storage().restored_at(&record.name).await.map_err(WatchError::Failed)? {
            Some(oldest) if requested < oldest => Err(store::Error::Compacted { requested, oldest }.into()),
            _ => Ok(()),
        }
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
        cluster_record: Option<&Arc<LogicalClusterRecord>>,
        options: WatchOptions,
    ) -> Self {
        Self {
            registry: registry.clone(),
            kind: kind.clone(),
            pager: Pager::new(registry.storage(), kind, cluster_record, options.selection, Purpose::Watches),
            representation: options.representation,
            encoding: options.encoding,
            include: options.include,
            columns_sent: false,
            bookmarks: options.bookmarks,
            shards: options.shards,
            next_bookmark: Instant::now() + registry.options().bookmark_interval,
            last_revision: Revision(0),
            consumers: None,
        }
    }

    /// Streams the `initial` events, and then the changes to `range` after `revision`.
    async fn start(
        mut self,
        range: KeyRange,
        revision: Revision,
        initial: Option<InitialEvents>,
    ) -> Result<EventStream, WatchError> {
        self.last_revision = revision;
        // The store's queue is not charged, so it must not grow while an account's client reads the initial events.
        let is_deferred = initial.is_some() && self.pager.budget.is_some();
        let changes = if is_deferred { None } else { Some(self.watch_store(&range, revision).await?) };
        let (initial, changes) = match (initial, changes) {
            (None, Some(changes)) => return Ok(self.follow(changes)),
            unfinished => unfinished,
        };
        let once = |event: Bytes| stream::iter([event]).boxed();
        let parts = stream::unfold(Some((self, initial, changes, range)), move |state| async move {
            let (mut watcher, mut initial, changes, range) = state?;
            match watcher.next_initial_event(&mut initial).await {
                Ok(Some(event)) => return Some((once(event), Some((watcher, initial, changes, range)))),
                Ok(None) => {}
                Err(error) => return Some((once(watcher.error(&error)), None)),
            }
            let changes = match changes {
                Some(changes) => Ok(changes),
                None => watcher.watch_store(&range, revision).await,
            };
            match changes {
                Ok(changes) => Some((watcher.follow(changes), None)),
                Err(error) => Some((once(watcher.error(&store_error(error))), None)),
            }
        });
        Ok(parts.flatten().boxed())
    }

    async fn watch_store(&self, range: &KeyRange, after: Revision) -> Result<WatchStream, store::Error> {
        let (selection, store) = (&self.pager.selection, self.registry.store());
        if let Some(shards) = self.shards {
            return store.watch_shards(range, after, shards).await;
        }
        let has_all_pods = is_core(self.kind.resource(), "pods")
            && self.pager.cluster_record.is_some()
            && selection.namespace.is_none()
            && selection.exact_name().is_none();
        match selection.fields.exact(node_feeds::NODE_NAME_FIELD).filter(|node| has_all_pods && !node.is_empty()) {
            Some(node) => self.registry.0.node_feeds.watch(store, range, node, after).await,
            None => store.watch(range, after).await,
        }
    }

    /// The next initial event, or `None` after the last.
    async fn next_initial_event(&mut self, initial: &mut Option<InitialEvents>) -> Result<Option<Bytes>, ApiError> {
        while let Some(events) = initial {
            if let Some(item) = events.items.next() {
                let format = self.format();
                let event = events::encode_event("ADDED", &self.kind, &item, format)?;
                return Ok(Some(Charge::share(&events.charge, event.into())));
            }
            let (continue_token, send_end_bookmark) = (events.next_page.take(), events.send_end_bookmark);
            // Refund this page before the next one is charged.
            *initial = None;
            if continue_token.is_some() {
                let options = ListOptions { continue_token, ..ListOptions::default() };
                let read = self.pager.read(options, INITIAL_PAGE_BYTES, NEXT_PAGE_WAIT).await?;
                *initial = Some(InitialEvents::new(read, send_end_bookmark));
            } else if send_end_bookmark {
                return Ok(Some(self.bookmark(true)));
            }
        }
        Ok(None)
    }

    /// Streams the events for `changes`.
    fn follow(self, changes: WatchStream) -> EventStream {
        let has_budget = self.pager.budget.is_some();
        let events = stream::unfold((self, Some(changes)), |(mut watcher, mut changes)| async {
            let frame = watcher.next_events(&mut changes).await?;
            Some((frame, (watcher, changes)))
        });
        if has_budget { queue::read_ahead(events.boxed()) } else { events.boxed() }
    }

    /// The next events; `None` when the watch has ended. An error ends the watch by dropping `source`.
    async fn next_events(&mut self, source: &mut Option<WatchStream>) -> Option<Bytes> {
        loop {
            match source.as_mut()?.next().await? {
                Ok(WatchItem::Changes { revision, changes }) => {
                    self.last_revision = revision;
                    let charge = self.charge(changes.iter().map(event_bytes).sum()).await?;
                    let mut encoded = Vec::new();
                    if let Err(error) = self.encode_changes(&mut encoded, revision, &changes).await {
                        *source = None;
                        encoded.push(self.error(&error));
                    }
                    match encoded.as_slice() {
                        [] => {}
                        // Avoid copying bytes that other watches share.
                        [event] => return Some(charge.attach(event.clone())),
                        encoded => return Some(charge.attach(encoded.concat().into())),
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
                Err(error) => {
                    *source = None;
                    return Some(self.error(&store_error(error)));
                }
            }
        }
    }

    /// Charges the events of one transaction. Returns `None` if the account's budget has no room for them.
    async fn charge(&mut self, bytes: usize) -> Option<Charge> {
        match self.pager.budget.clone() {
            Some(budget) => budget.charge_within(Purpose::Watches, bytes as u64, EVENT_WAIT).await.ok(),
            None => Some(Charge::unlimited(Purpose::Watches)),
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
            matches!(self.representation, Representation::Table(_)) && !std::mem::replace(&mut self.columns_sent, true);
        let (representation, encoding, include) = (self.representation, self.encoding, self.include);
        EventFormat {
            representation,
            encoding,
            include,
            include_columns,
            all_clusters: self.pager.cluster_record.is_none(),
        }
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
            None => self.pager.cluster_record.as_deref().and_then(|cluster_record| {
                let relative = keys::relative(key_parts.namespace, key_parts.name);
                self.registry.storage().base().get(&self.kind, cluster_record, &relative)
            }),
        };
        let after = match change {
            Change::Put { entry, .. } => self.decode(entry).await?,
            Change::Delete { .. } => None,
        };
        let before = before.filter(|object| self.pager.selection.matches(key_parts, object));
        let after = after.filter(|object| self.pager.selection.matches(key_parts, object));
        Ok(match (before, after) {
            (None, Some(after)) => Some(("ADDED", item(after))),
            (Some(_), Some(after)) => Some(("MODIFIED", item(after))),
            (Some(before), None) => Some(("DELETED", item(before))),
            (None, None) => None,
        })
    }

    async fn decode(&self, entry: &Entry) -> Result<Option<Object>, ApiError> {
        // A watch of all clusters must not end because of one cluster's object.
        let object = match self.pager.cluster_record {
            None => Stored::decode(&entry.value).ok().and_then(Stored::object),
            Some(_) => Stored::decode(&entry.value)?.object(),
        };
        match object {
            Some(object) => self
                .registry
                .storage()
                .convert_from_storage(&self.kind, self.pager.cluster_record.as_deref(), object)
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
            Representation::PartialMetadata(version) => {
                json!({"kind": "PartialObjectMetadata", "apiVersion": version.api_version(), "metadata": metadata})
            }
            Representation::Table(version) => {
                let partial =
                    json!({"kind": "PartialObjectMetadata", "apiVersion": version.api_version(), "metadata": metadata});
                json!({
                    "kind": "Table", "apiVersion": version.api_version(),
                    "metadata": {"resourceVersion": self.last_revision.to_string()},
                    "columnDefinitions": null, "rows": [{"cells": [], "object": partial}],
                })
            }
        };
        events::encode_control_event("BOOKMARK", &object, self.encoding).into()
    }

    /// The ERROR event that ends a watch.
    fn error(&self, error: &ApiError) -> Bytes {
        error_event(error, self.encoding).into()
    }
}

/// The approximate size of the event for a change.
fn event_bytes(change: &Change) -> usize {
    change.entry().or(change.previous()).map_or(0, |entry| entry.value.len())
}
