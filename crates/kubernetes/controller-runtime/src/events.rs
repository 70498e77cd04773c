//! Records Kubernetes Events. A repeated event increments the count of the existing one.

mod backlog;
mod correlate;

pub use correlate::EventOptions;

use crate::{ApiResource, Client, ClientError, Patch};
use backlog::Backlog;
use correlate::{Correlator, Decision};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use k8s_openapi::api::core::v1::{Event, EventSource, ObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use runtime::{Backoff, TaskPolicy, TaskSet, error_chain};
use serde_json::json;
use std::sync::Arc;
use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, sleep};

/// The severity of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EventType {
    /// Informational.
    Normal,
    /// A problem that may need attention.
    Warning,
}

impl EventType {
    fn as_str(self) -> &'static str {
        match self {
            Self::Normal => "Normal",
            Self::Warning => "Warning",
        }
    }
}

/// An event to record.
#[derive(Clone, Debug)]
pub struct NewEvent {
    /// The name of the tenant cluster that contains the object. One recorder serves all clusters.
    pub cluster: Arc<str>,
    /// The involved object.
    pub about: ObjectReference,
    /// Severity.
    pub type_: EventType,
    /// Machine-readable reason, in CamelCase.
    pub reason: String,
    /// Human-readable description.
    pub message: String,
    /// When it happened.
    pub at: jiff::Timestamp,
}

/// Records events from any thread without blocking. Cheap to clone.
#[derive(Clone, Debug)]
pub struct EventRecorder {
    sender: mpsc::Sender<NewEvent>,
}

impl EventRecorder {
    /// Starts a background task that writes events to the API server, with `component` as their source.
    pub fn start(client: &Client, component: &str, options: EventOptions, tasks: &mut TaskSet) -> Self {
        let (recorder, receiver) = Self::channel(options.max_pending);
        let writer = Arc::new(Mutex::new(Writer {
            sink: Sink { client: client.clone(), component: component.to_owned(), options },
            correlator: Correlator::new(options),
            receiver,
        }));
        let shutdown = tasks.shutdown().clone();
        tasks.spawn(format!("events of {component}"), TaskPolicy::Restart(options.backoff), move || {
            let (writer, shutdown) = (writer.clone(), shutdown.clone());
            async move {
                let mut writer = writer.lock().await;
                shutdown.unless_triggered(writer.run()).await;
                Ok(())
            }
        });
        recorder
    }

    /// Creates a recorder that sends events to the returned channel, which buffers up to `max_pending`.
    pub fn channel(max_pending: usize) -> (Self, mpsc::Receiver<NewEvent>) {
        let (sender, receiver) = mpsc::channel(max_pending.max(1));
        (Self { sender }, receiver)
    }

    /// Records an event. Delivery is best effort: the event is dropped if too many are pending.
    pub fn record(&self, event: NewEvent) {
        if let Err(error) = self.sender.try_send(event) {
            tracing::debug!(error = error_chain(&error), "an event was dropped");
        }
    }

    /// Records a `Normal` event.
    pub fn normal<K: ApiResource>(&self, cluster: &Arc<str>, object: &K, reason: &str, message: impl Into<String>) {
        self.record_for(cluster, object, EventType::Normal, reason, message.into());
    }

    /// Records a `Warning` event.
    pub fn warning<K: ApiResource>(&self, cluster: &Arc<str>, object: &K, reason: &str, message: impl Into<String>) {
        self.record_for(cluster, object, EventType::Warning, reason, message.into());
    }

    /// Records an event about the part of `object` that `field_path` names.
    pub fn record_for_field<K: ApiResource>(
        &self,
        cluster: &Arc<str>,
        object: &K,
        field_path: String,
        type_: EventType,
        reason: &str,
        message: String,
    ) {
        self.record(NewEvent {
            cluster: cluster.clone(),
            about: ObjectReference { field_path: Some(field_path), ..reference(object) },
            type_,
            reason: reason.to_owned(),
            message,
            at: jiff::Timestamp::now(),
        });
    }

    fn record_for<K: ApiResource>(
        &self,
        cluster: &Arc<str>,
        object: &K,
        type_: EventType,
        reason: &str,
        message: String,
    ) {
        self.record(NewEvent {
            cluster: cluster.clone(),
            about: reference(object),
            type_,
            reason: reason.to_owned(),
            message,
            at: jiff::Timestamp::now(),
        });
    }
}

/// Builds the `involvedObject` reference to an object.
pub fn reference<K: ApiResource>(object: &K) -> ObjectReference {
    let metadata = object.metadata();
    ObjectReference {
        api_version: Some(K::API_VERSION.to_owned()),
        kind: Some(K::KIND.to_owned()),
        name: metadata.name.clone(),
        namespace: metadata.namespace.clone(),
        uid: metadata.uid.clone(),
        resource_version: metadata.resource_version.clone(),
        field_path: None,
    }
}

struct Writer {
    sink: Sink,
    correlator: Correlator,
    receiver: mpsc::Receiver<NewEvent>,
}

impl Writer {
    /// Writes events until every recorder is dropped. Each cluster has at most one write in flight, so its events stay
    /// in order and its webhooks delay no other cluster.
    async fn run(&mut self) {
        let options = self.sink.options;
        let cache_ttl = options.remembered_for;
        let mut backlog = Backlog::new(options.max_pending);
        let mut writes = FuturesUnordered::<BoxFuture<'_, (NewEvent, bool)>>::new();
        let mut channel_open = true;
        while channel_open || !writes.is_empty() {
            let next = tokio::select! {
                event = self.receiver.recv(), if channel_open => {
                    channel_open = event.is_some();
                    event.and_then(|event| backlog.push(event))
                }
                Some((event, written)) = writes.next() => {
                    if !written {
                        self.correlator.invalidate(&event);
                    }
                    backlog.finish(&event.cluster)
                }
                () = sleep(cache_ttl), if !self.correlator.is_empty() => {
                    self.correlator.sweep(Instant::now());
                    None
                }
            };
            if let Some(mut event) = next {
                truncate(&mut event.message, options.max_message_bytes);
                let decision = self.correlator.decide(&event, Instant::now());
                let sink = &self.sink;
                writes.push(Box::pin(async move {
                    let written = sink.write(&event, &decision).await;
                    (event, written)
                }));
            }
        }
    }
}

/// Sends events to the API server.
struct Sink {
    client: Client,
    component: String,
    options: EventOptions,
}

impl Sink {
    /// Writes one event, with retries. Returns whether it succeeded.
    async fn write(&self, event: &NewEvent, decision: &Decision) -> bool {
        let mut backoff = Backoff::new(self.options.backoff);
        while backoff.attempts() < self.options.max_attempts {
            match self.send(event, decision).await {
                Ok(()) => return true,
                Err(error) if error.api().is_some_and(|error| error.code < 500 && error.code != 429) => {
                    // The namespace is gone, or the event is invalid.
                    tracing::debug!(error = error_chain(&error), "event was rejected");
                    return false;
                }
                Err(error) => {
                    tracing::debug!(error = error_chain(&error), "failed to write event");
                    sleep(backoff.next_delay()).await;
                }
            }
        }
        false
    }

    async fn send(&self, event: &NewEvent, decision: &Decision) -> Result<(), ClientError> {
        let client = self.client.cluster(event.cluster.clone());
        let namespace = namespace_of(event);
        match decision {
            Decision::Drop => Ok(()),
            Decision::Create { name } => client
                .create(&self.build_event(event, name, 1, event.at))
                .await
                .map(drop)
                .or_else(ignore_already_exists),
            Decision::IncrementCount { name, count, first_seen } => {
                let patch = json!({"count": count, "lastTimestamp": Time(event.at), "message": event.message});
                match client.patch::<Event>(namespace, name, &Patch::Merge(patch)).await {
                    // The existing event has expired.
                    Err(error) if error.is_not_found() => client
                        .create(&self.build_event(event, name, *count, *first_seen))
                        .await
                        .map(drop)
                        .or_else(ignore_already_exists),
                    result => result.map(drop),
                }
            }
        }
    }

    fn build_event(&self, event: &NewEvent, name: &str, count: i32, first_seen: jiff::Timestamp) -> Event {
        Event {
            metadata: ObjectMeta {
                name: Some(name.to_owned()),
                namespace: Some(namespace_of(event).to_owned()),
                ..ObjectMeta::default()
            },
            involved_object: event.about.clone(),
            reason: Some(event.reason.clone()),
            message: Some(event.message.clone()),
            source: Some(EventSource { component: Some(self.component.clone()), host: None }),
            reporting_component: Some(self.component.clone()),
            first_timestamp: Some(Time(first_seen)),
            last_timestamp: Some(Time(event.at)),
            count: Some(count),
            type_: Some(event.type_.as_str().to_owned()),
            ..Event::default()
        }
    }
}

fn ignore_already_exists(error: ClientError) -> Result<(), ClientError> {
    if error.is_already_exists() { Ok(()) } else { Err(error) }
}

/// Events about cluster-scoped objects live in `default`.
fn namespace_of(event: &NewEvent) -> &str {
    event.about.namespace.as_deref().filter(|namespace| !namespace.is_empty()).unwrap_or("default")
}

fn truncate(text: &mut String, max_bytes: usize) {
    if text.len() > max_bytes {
        let end = (0..=max_bytes).rev().find(|end| text.is_char_boundary(*end)).unwrap_or(0);
        text.truncate(end);
    }
}

#[cfg(test)]
mod tests;
