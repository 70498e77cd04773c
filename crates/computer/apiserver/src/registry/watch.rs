//! Watch: changes of the store as events of the objects that a client selected.

use super::accept::{Accept, Encoding, Shape};
use super::definitions::Kind;
use super::events::{self, Form};
use super::keys::Place;
use super::logical::LogicalClusterRecord;
use super::query::{self, ListOptions, Selection};
use super::read::{Item, range};
use super::value::{Object, Stored};
use super::{Registry, failure, meta, respond};
use crate::request::{RequestInfo, ResourceRequest};
use apimachinery::status::ApiError;
use apimachinery::table::IncludeObject;
use bytes::Bytes;
use controller_runtime::{Body, BoxError};
use futures_util::StreamExt as _;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use store::{Change, Entry, Revision, WatchItem, WatchStream};
use tokio::time::Instant;

const INITIAL_EVENTS_END: &str = "k8s.io/initial-events-end";
/// Longest watch that a client can ask for.
const MAX_LIFETIME: u64 = 86_400;

/// What a watch shows, and how.
struct Watcher {
    registry: Registry,
    kind: Arc<Kind>,
    record: Option<LogicalClusterRecord>,
    selection: Selection,
    shape: Shape,
    encoding: Encoding,
    include: IncludeObject,
    /// Whether a Table's columns were sent.
    described: bool,
    bookmarks: bool,
    /// When the next bookmark is due.
    next_bookmark: Instant,
    /// The revision that the client knows.
    seen: Revision,
}

/// How a watch goes on.
enum Next {
    Initial { items: std::vec::IntoIter<Item>, end: bool },
    Following,
    Ended,
}

impl Registry {
    pub(super) async fn serve_watch(
        &self,
        kind: &Arc<Kind>,
        record: Option<&LogicalClusterRecord>,
        request: &ResourceRequest,
        info: &RequestInfo,
        headers: &HeaderMap,
    ) -> Result<Response<Body>, ApiError> {
        let accept = Accept::of(headers, kind)?;
        let encoding = accept.encoding;
        if encoding == Encoding::Yaml {
            return Err(ApiError::not_acceptable(STREAMS));
        }
        let mut selection = Selection::parse(kind, request, info)?;
        if let Some(name) = &request.name {
            selection = selection.named(name)?;
        }
        let wanted = query::given(info, "resourceVersion").map(query::revision).transpose()?;
        let send_initial = initial_events(info)?;
        let range = range(kind, record, &selection);
        let mut watcher = Watcher {
            registry: self.clone(),
            kind: kind.clone(),
            record: record.cloned(),
            selection,
            shape: accept.shape,
            encoding,
            include: query::include_object(info)?,
            described: false,
            bookmarks: query::flag(info, "allowWatchBookmarks"),
            next_bookmark: Instant::now() + self.options().bookmark_interval,
            seen: Revision(0),
        };
        let from_now = wanted.is_none_or(|revision| revision.0 == 0);
        let state = send_initial.unwrap_or(from_now);
        // What a cluster has from birth is added then.
        let birth = record.map(LogicalClusterRecord::revision);
        let (after, next) = if let Some(birth) = birth.filter(|birth| !from_now && !state && wanted < Some(*birth)) {
            let options = ListOptions { at: Some(birth), ..ListOptions::default() };
            match self.find(kind, record, &watcher.selection, &options).await {
                Ok(found) => (found.revision, Next::Initial { items: found.items.into_iter(), end: false }),
                Err(error) if error.code == 410 => return Ok(error_response(&error, encoding)),
                Err(error) => return Err(error),
            }
        } else if state {
            let options = ListOptions { at_least: wanted, ..ListOptions::default() };
            let found = self.find(kind, record, &watcher.selection, &options).await?;
            let end = send_initial == Some(true);
            (found.revision, Next::Initial { items: found.items.into_iter(), end })
        } else if from_now {
            (self.store().revision(), Next::Following)
        } else {
            (wanted.unwrap_or_default(), Next::Following)
        };
        watcher.seen = after;
        let changes = match self.store().watch(&range, after).await {
            Ok(changes) => changes,
            // As upstream: what is too old is told in an event.
            Err(error @ store::Error::Compacted { .. }) => return Ok(error_response(&failure(error), encoding)),
            Err(error) => return Err(failure(error)),
        };
        let lifetime = lifetime(info, self.options().watch_lifetime)?;
        let events =
            futures_util::stream::unfold((watcher, changes, next), |(mut watcher, mut changes, mut next)| async {
                let frame = watcher.frame(&mut changes, &mut next).await?;
                Some((Ok::<_, BoxError>(Frame::data(frame)), (watcher, changes, next)))
            });
        let events = events.take_until(tokio::time::sleep(lifetime));
        Ok(stream_response(StreamBody::new(events).boxed_unsync(), encoding))
    }
}

/// What events are written as: of YAML there are no streams.
const STREAMS: &[&str] = &["application/json;stream=watch", "application/vnd.kubernetes.protobuf;stream=watch"];

pub(super) fn stream_response(body: Body, encoding: Encoding) -> Response<Body> {
    let media_type = match encoding {
        Encoding::Protobuf => "application/vnd.kubernetes.protobuf;stream=watch",
        _ => encoding.media_type(),
    };
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

/// A watch that has nothing to tell but an error.
pub(super) fn error_response(error: &ApiError, encoding: Encoding) -> Response<Body> {
    stream_response(respond::whole(error_event(error, encoding)), encoding)
}

/// `sendInitialEvents`, which needs its companions.
fn initial_events(info: &RequestInfo) -> Result<Option<bool>, ApiError> {
    if query::given(info, "sendInitialEvents").is_none() {
        if query::given(info, "resourceVersionMatch").is_some() {
            let why = "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided";
            return Err(query::forbidden("resourceVersionMatch", why));
        }
        return Ok(None);
    }
    if query::given(info, "resourceVersionMatch") != Some("NotOlderThan") {
        let why = "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan";
        return Err(query::forbidden("resourceVersionMatch", why));
    }
    Ok(Some(query::flag(info, "sendInitialEvents")))
}

pub(super) fn lifetime(info: &RequestInfo, default: Duration) -> Result<Duration, ApiError> {
    let asked = query::number(info, "timeoutSeconds")?.and_then(|seconds| u64::try_from(seconds).ok());
    if let Some(seconds) = asked.filter(|seconds| *seconds > 0) {
        return Ok(Duration::from_secs(seconds.min(MAX_LIFETIME)));
    }
    let spread = meta::random() % 1000;
    Ok(default + default.mul_f64(f64::from(u32::try_from(spread).unwrap_or(0)) / 1000.0))
}

/// A bookmark of a watch that shows no objects as they are.
pub(super) fn bookmark_line(kind: &str, revision: Revision) -> Vec<u8> {
    let object = json!({"kind": kind, "metadata": {"resourceVersion": revision.to_string()}});
    events::tell("BOOKMARK", &object, Encoding::Json)
}

pub(super) fn error_event(error: &ApiError, encoding: Encoding) -> Vec<u8> {
    events::tell("ERROR", &error.to_status(), encoding)
}

impl Watcher {
    /// The next events; `None` when the watch has ended.
    async fn frame(&mut self, changes: &mut WatchStream, next: &mut Next) -> Option<Bytes> {
        loop {
            match next {
                Next::Initial { items, end } => match items.next() {
                    Some(item) => {
                        let form = self.form();
                        return Some(match events::write("ADDED", &self.kind, &item, form) {
                            Ok(line) => line.into(),
                            Err(error) => self.end_with(next, &error),
                        });
                    }
                    None => {
                        let end = *end;
                        *next = Next::Following;
                        if end {
                            return Some(self.bookmark(true));
                        }
                    }
                },
                Next::Following => match changes.next().await? {
                    Ok(WatchItem::Changes { revision, changes }) => {
                        self.seen = revision;
                        let mut lines = Vec::new();
                        if let Err(error) = self.changes(&mut lines, revision, &changes).await {
                            lines.push(self.end_with(next, &error));
                        }
                        match lines.as_slice() {
                            [] => {}
                            // What everyone gets is not copied.
                            [line] => return Some(line.clone()),
                            lines => return Some(lines.concat().into()),
                        }
                    }
                    Ok(WatchItem::Progress(revision)) => {
                        let due = self.bookmarks && Instant::now() >= self.next_bookmark;
                        if due && revision >= self.seen {
                            self.seen = revision;
                            return Some(self.bookmark(false));
                        }
                    }
                    // The client watches on from where it was.
                    Err(store::Error::WatchLagged | store::Error::Closed) => return None,
                    Err(error) => return Some(self.end_with(next, &failure(error))),
                },
                Next::Ended => return None,
            }
        }
    }

    async fn changes(&mut self, out: &mut Vec<Bytes>, revision: Revision, changes: &[Change]) -> Result<(), ApiError> {
        for change in changes {
            if let Some((event, item)) = self.classify(change, revision).await? {
                let form = self.form();
                out.push(self.registry.events().line(event, change.key(), &self.kind, &item, form)?);
            }
        }
        Ok(())
    }

    /// How the next event is shown: only the first Table tells its columns.
    fn form(&mut self) -> Form {
        let columns = self.shape == Shape::Table && !std::mem::replace(&mut self.described, true);
        let (shape, encoding, include) = (self.shape, self.encoding, self.include);
        Form { shape, encoding, include, columns, every: self.record.is_none() }
    }

    /// What a change means to the client; `None` when nothing.
    async fn classify(&self, change: &Change, revision: Revision) -> Result<Option<(&'static str, Item)>, ApiError> {
        let prefix = self.kind.prefix();
        let Some(place) = Place::parse(change.key(), prefix) else { return Ok(None) };
        let Some(key) = std::str::from_utf8(change.key()).ok().and_then(|key| key.strip_prefix(prefix)) else {
            return Ok(None);
        };
        let item = |object| Item { object, revision, key: key.to_owned() };
        let before = match change.previous() {
            Some(entry) => self.shown(entry).await?,
            // A read of every cluster knows nothing of base objects.
            None => self.record.as_ref().and_then(|record| {
                let relative = super::keys::relative(place.namespace, place.name);
                self.registry.base().get(&self.kind, record, &relative)
            }),
        };
        let after = match change {
            Change::Put { entry, .. } => self.shown(entry).await?,
            Change::Delete { .. } => None,
        };
        let before = before.filter(|object| self.selection.matches(place, object));
        let after = after.filter(|object| self.selection.matches(place, object));
        Ok(match (before, after) {
            (None, Some(after)) => Some(("ADDED", item(after))),
            (Some(_), Some(after)) => Some(("MODIFIED", item(after))),
            (Some(before), None) => Some(("DELETED", item(before))),
            (None, None) => None,
        })
    }

    async fn shown(&self, entry: &Entry) -> Result<Option<Object>, ApiError> {
        match Stored::decode(&entry.value)?.object() {
            Some(object) => self.registry.show(&self.kind, self.record.as_ref(), object).await.map(Some),
            None => Ok(None),
        }
    }

    fn bookmark(&mut self, initial_end: bool) -> Bytes {
        self.next_bookmark = Instant::now() + self.registry.options().bookmark_interval;
        let mut metadata = json!({"resourceVersion": self.seen.to_string(), "creationTimestamp": null});
        if initial_end {
            metadata["annotations"] = json!({INITIAL_EVENTS_END: "true"});
        }
        let object = match self.shape {
            Shape::Object => json!({
                "kind": self.kind.gvk.kind, "apiVersion": self.kind.gvk.api_version(), "metadata": metadata,
            }),
            Shape::Partial => {
                json!({"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": metadata})
            }
            Shape::Table => {
                let partial =
                    json!({"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": metadata});
                json!({
                    "kind": "Table", "apiVersion": "meta.k8s.io/v1",
                    "metadata": {"resourceVersion": self.seen.to_string()},
                    "columnDefinitions": null, "rows": [{"cells": [], "object": partial}],
                })
            }
        };
        events::tell("BOOKMARK", &object, self.encoding).into()
    }

    /// The event that is the last.
    fn end_with(&self, next: &mut Next, error: &ApiError) -> Bytes {
        *next = Next::Ended;
        error_event(error, self.encoding).into()
    }
}
