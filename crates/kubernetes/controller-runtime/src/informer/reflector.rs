//! The loop behind an informer: list, then watch from the list's version, and list again when that
//! version is too old.
//!
//! One API server hosts many tenant clusters, called logical clusters. The loop uses wildcard requests, which return
//! the objects of all of them.

mod clusters;
mod decode;
mod partition;

use super::InformerOptions;
use super::objects::{Object, Objects};
use crate::client::{ApiRequest, api_error};
use crate::partition::Gate;
use crate::{ApiKind, BoxError, Client, ClientError, ClientOptions, Hibernation, ListOptions};
use api_values::status::ApiError;
use bytes::{Bytes, BytesMut};
use decode::{Decoded, Identity};
use http::Method;
use http_body_util::BodyExt;
use runtime::{Backoff, error_chain};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, RwLock, watch};
use tokio::time::Instant;

/// A watch that ends sooner than this without an event counts as a failure, as in client-go.
const MIN_WATCH_DURATION: Duration = Duration::from_secs(1);

/// Keeps the cache of one kind up to date. It is not generic, so it is compiled once instead of once per kind.
pub(crate) struct Reflector {
    pub(super) client: Client,
    pub(super) options: InformerOptions,
    pub(super) kind: ApiKind,
    /// Decodes an object of the kind.
    pub(super) decode: fn(&RawValue) -> Result<Object, serde_json::Error>,
    pub(super) objects: Arc<Objects>,
    /// Set when the initial list has completed.
    pub(super) synced: watch::Sender<bool>,
    pub(super) hibernation: Hibernation,
    /// The loop locks this exclusively to update the cache, and the load of a cluster holds a shared lock. Otherwise, a
    /// load could restore an object whose deletion the watch has just delivered.
    pub(super) update_lock: RwLock<()>,
    pub(super) filter: Option<super::Filter>,
    pub(super) gate: Gate,
    /// The number of calls of [`Self::list_again`].
    pub(super) requested_lists: watch::Sender<u64>,
    /// The value of `requested_lists` at the start of the last list that succeeded.
    pub(super) finished_lists: watch::Sender<u64>,
    /// Makes the loop resume its watch with fewer shards.
    pub(super) partition_shrunk: Notify,
}

impl Reflector {
    /// Lists and watches until cancelled.
    pub(super) async fn run(&self) {
        let resource = self.kind.qualified();
        let mut backoff = Backoff::new(self.options.backoff);
        let mut is_first_attempt = !self.has_synced();
        let mut list_requests = self.requested_lists.subscribe();
        let mut page_timeout = self.client.options().request_timeout;
        loop {
            let request = *list_requests.borrow_and_update();
            // A requested list must be newer than its request, which the snapshot of the first attempt is not.
            let may_use_initial_snapshot = std::mem::take(&mut is_first_attempt) && request == 0;
            let mut resource_version = match self.list(may_use_initial_snapshot, page_timeout).await {
                Ok(resource_version) => resource_version,
                Err(error) => {
                    page_timeout = next_page_timeout(page_timeout, &error, self.options.watch_timeout);
                    // Keep the cache: a failed list does not mean that the objects are gone.
                    let delay = backoff.next_delay();
                    tracing::warn!(resource, error = error_chain(&*error), ?delay, "cannot list");
                    tokio::time::sleep(delay).await;
                    continue;
                }
            };
            self.synced.send_replace(true);
            self.finished_lists.send_replace(request);
            loop {
                let start_version = resource_version.clone();
                let started_at = Instant::now();
                let result = tokio::select! {
                    result = self.watch(&mut resource_version) => result,
                    _ = list_requests.changed() => break,
                    () = self.partition_shrunk.notified() => continue,
                };
                let has_advanced = resource_version != start_version;
                match result {
                    Ok(()) if has_advanced || started_at.elapsed() >= MIN_WATCH_DURATION => backoff.reset(),
                    Ok(()) => {
                        // A server that is shutting down ends every watch immediately.
                        let delay = backoff.next_delay();
                        tracing::debug!(resource, ?delay, "the watch ended immediately");
                        tokio::time::sleep(delay).await;
                    }
                    Err(error) if error.is_expired() => {
                        tracing::debug!(resource, version = resource_version, "the watch's version is too old");
                        // Avoid a tight loop if the server expires every watch immediately.
                        tokio::time::sleep(backoff.next_delay()).await;
                        break;
                    }
                    Err(error) => {
                        if has_advanced {
                            backoff.reset();
                        }
                        let delay = backoff.next_delay();
                        tracing::debug!(resource, error = error_chain(&error), ?delay, "watch failed");
                        tokio::time::sleep(delay).await;
                    }
                }
            }
        }
    }

    /// Replaces the cache with a full list and returns its resource version.
    async fn list(&self, is_first_attempt: bool, page_timeout: Duration) -> Result<String, BoxError> {
        let _guard = self.update_lock.write().await;
        let (objects, resource_version) = match self.list_active(is_first_attempt).await? {
            Some((objects, revision)) => (objects, revision.to_string()),
            None => self.list_all(page_timeout).await?,
        };
        let objects = self.record_sizes(objects);
        let mut clusters: Vec<Arc<str>> = objects.iter().map(|(cluster, _)| cluster.clone()).collect();
        clusters.dedup();
        self.objects.replace(&resource_version, objects);
        // A later list must not restart the idle period of clusters that it leaves unchanged.
        clusters.iter().for_each(|cluster| self.hibernation.track(cluster));
        Ok(resource_version)
    }

    /// Records the sizes of objects that are about to be cached.
    fn record_sizes(&self, objects: Vec<Decoded>) -> Vec<(Arc<str>, Object)> {
        let record = |Decoded { cluster, object, json_bytes }| {
            self.objects.record_size(&cluster, &*object, json_bytes);
            (cluster, object)
        };
        objects.into_iter().map(record).collect()
    }

    async fn list_all(&self, page_timeout: Duration) -> Result<(Vec<Decoded>, String), ClientError> {
        let mut objects = Vec::new();
        let sparse = self.objects.sparse.get();
        let mut id_hashes = HashSet::new();
        let mut collect = |item: &RawValue| {
            let Some(decoded) = self.decode_object(item) else { return Ok(()) };
            id_hashes.extend(sparse.and_then(|sparse| sparse.hash_of(&*decoded.object)));
            if sparse.is_none_or(|sparse| sparse.is_cached(&*decoded.object)) {
                objects.push(decoded);
            }
            Ok(())
        };
        let client = self.client.with_limits(ClientOptions { request_timeout: page_timeout, ..*self.client.options() });
        let resource = client.dynamic(self.kind.clone());
        let resource_version = resource.for_each("", &ListOptions::default(), &mut collect).await?;
        if let Some(sparse) = sparse {
            sparse.replace(id_hashes);
        }
        Ok((objects, resource_version))
    }

    /// Watches until the server ends the watch.
    async fn watch(&self, resource_version: &mut String) -> Result<(), ClientError> {
        let options = &self.options;
        let shards = self.gate.shard_mask().map(|mask| format!("&shardMask={mask:x}")).unwrap_or_default();
        let path = format!(
            "{}?watch=true&allowWatchBookmarks=true&resourceVersion={resource_version}&timeoutSeconds={}{shards}",
            self.kind.path(""),
            options.watch_timeout.as_secs()
        );
        let request = ApiRequest::new(Method::GET, path.clone(), Bytes::new());
        let transport_error =
            |source: BoxError| ClientError::Transport { method: Method::GET, path: path.clone(), source };
        let deadline = Instant::now() + options.watch_timeout + options.watch_grace;
        let response = self.client.send(&request).await?;
        let status = response.status();
        let mut body = response.into_body();
        let mut buffer = BytesMut::new();
        loop {
            let frame = match tokio::time::timeout_at(deadline, body.frame()).await {
                Ok(Some(frame)) => frame.map_err(transport_error)?,
                Ok(None) => break,
                Err(_) => return Err(transport_error("the watch exceeded its timeout".into())),
            };
            let Ok(data) = frame.into_data() else { continue };
            buffer.extend_from_slice(&data);
            if status.is_success() {
                let _guard = self.update_lock.write().await;
                while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
                    let line = buffer.split_to(end + 1);
                    self.handle_event(resource_version, &line).map_err(|error| match error {
                        EventError::Api(error) => ClientError::Api(error),
                        EventError::Decode(source) => {
                            ClientError::Decode { method: Method::GET, path: path.clone(), source }
                        }
                    })?;
                }
            }
            if buffer.len() > options.max_event_bytes {
                return Err(transport_error(
                    format!("an event is longer than {} bytes", options.max_event_bytes).into(),
                ));
            }
        }
        if status.is_success() { Ok(()) } else { Err(ClientError::Api(api_error(status, &buffer))) }
    }

    /// Applies one watch event and advances `resource_version`.
    fn handle_event(&self, resource_version: &mut String, line: &[u8]) -> Result<(), EventError> {
        if line.trim_ascii().is_empty() {
            return Ok(());
        }
        let event: Event<'_> = serde_json::from_slice(line).map_err(EventError::Decode)?;
        let raw_json = event.object.get();
        if event.type_ == "ERROR" {
            let status: Value = serde_json::from_str(raw_json).map_err(EventError::Decode)?;
            return Err(EventError::Api(
                ApiError::from_status(&status).unwrap_or_else(|| ApiError::internal("the watch failed")),
            ));
        }
        let sparse = self.objects.sparse.get();
        let mut event_version = None;
        if event.type_ == "DELETED" {
            if let Some((cluster, object)) = self.decode_deleted_object(event.object) {
                if let Some(sparse) = sparse {
                    sparse.remove(&*object);
                }
                match self.hibernation.store() {
                    Some(_) => self.objects.report_deletion(&cluster, &object),
                    None => self.objects.remove(&cluster, &*object),
                }
                self.hibernation.record_change(&cluster);
            }
        } else if matches!(&*event.type_, "ADDED" | "MODIFIED")
            && let Some(Decoded { cluster, object, json_bytes }) = self.decode_object(event.object)
        {
            event_version.clone_from(&object.meta().resource_version);
            if let Some(sparse) = sparse {
                sparse.insert(&*object);
            }
            if sparse.is_none_or(|sparse| sparse.is_cached(&*object)) {
                self.objects.record_size(&cluster, &*object, json_bytes);
                self.objects.apply(&cluster, object);
            } else {
                self.objects.omit(&cluster, &*object);
            }
            self.hibernation.record_change(&cluster);
        }
        let event_version = event_version.or_else(|| Identity::of(event.object).metadata.resource_version);
        if let Some(event_version) = event_version.filter(|event_version| !event_version.is_empty()) {
            self.objects.advance_to(&event_version);
            *resource_version = event_version;
        }
        Ok(())
    }
}

/// Doubles the timeout after it has expired, up to `max`. With a fixed one, a slow server would never finish a list.
fn next_page_timeout(current: Duration, error: &BoxError, max: Duration) -> Duration {
    if matches!(error.downcast_ref::<ClientError>(), Some(ClientError::Timeout { .. })) {
        current.saturating_mul(2).min(max).max(current)
    } else {
        current
    }
}

#[derive(Deserialize)]
struct Event<'a> {
    #[serde(rename = "type", borrow)]
    type_: Cow<'a, str>,
    #[serde(borrow)]
    object: &'a RawValue,
}

enum EventError {
    Api(ApiError),
    Decode(serde_json::Error),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_timeout_gives_the_next_list_more_time() {
        let limit = Duration::from_secs(30);
        let timeout: BoxError = ClientError::Timeout { method: Method::GET, path: "/".to_owned(), limit }.into();
        assert_eq!(next_page_timeout(limit, &timeout, limit * 3), limit * 2);
        assert_eq!(next_page_timeout(limit * 2, &timeout, limit * 3), limit * 3);
        assert_eq!(next_page_timeout(limit, &timeout, limit / 2), limit);
        let refusal: BoxError = ClientError::Api(ApiError::unauthorized()).into();
        assert_eq!(next_page_timeout(limit, &refusal, limit * 3), limit);
    }
}
