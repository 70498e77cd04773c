//! Records Events about Pods and the node in the background, and aggregates repeated ones.

use controller_runtime::{ApiKind, Client, Patch};
use k8s_openapi::api::core::v1::{Event, Pod};
use serde_json::{Value, json};
use std::collections::HashMap;
use tokio::sync::mpsc;

/// Limits of the recorder.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EventOptions {
    /// Capacity of the queue. Events are dropped when it is full.
    pub(crate) queue_capacity: usize,
    /// Number of recent Events that are cached to count repeats.
    pub(crate) cache_size: usize,
}

impl Default for EventOptions {
    fn default() -> Self {
        Self { queue_capacity: 256, cache_size: 512 }
    }
}

/// An event to write.
#[derive(Clone, Debug)]
struct PendingEvent {
    involved_object: Value,
    namespace: String,
    is_warning: bool,
    reason: String,
    message: String,
}

/// Queues Events. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Recorder(mpsc::Sender<PendingEvent>);

/// Returns a recorder and the future that writes its Events.
pub(crate) fn recorder(
    client: Client,
    node_name: String,
    options: EventOptions,
) -> (Recorder, impl Future<Output = ()>) {
    let (sender, receiver) = mpsc::channel(options.queue_capacity);
    (Recorder(sender), write_events(client, node_name, options, receiver))
}

impl Recorder {
    /// Records a `Normal` Event about a Pod or one of its containers.
    pub(crate) fn normal(&self, pod: &Pod, container: Option<&str>, reason: &str, message: impl Into<String>) {
        self.pod_event(pod, container, false, reason, message);
    }

    /// Records a `Warning` Event about a Pod or one of its containers.
    pub(crate) fn warning(&self, pod: &Pod, container: Option<&str>, reason: &str, message: impl Into<String>) {
        self.pod_event(pod, container, true, reason, message);
    }

    fn pod_event(
        &self,
        pod: &Pod,
        container: Option<&str>,
        is_warning: bool,
        reason: &str,
        message: impl Into<String>,
    ) {
        let metadata = &pod.metadata;
        let mut involved_object = json!({
            "apiVersion": "v1", "kind": "Pod", "name": metadata.name, "namespace": metadata.namespace,
            "uid": metadata.uid, "resourceVersion": metadata.resource_version,
        });
        if let Some(name) = container {
            involved_object["fieldPath"] = format!("spec.{}{{{name}}}", container_list_field(pod, name)).into();
        }
        self.enqueue(PendingEvent {
            involved_object,
            namespace: metadata.namespace.clone().unwrap_or_default(),
            is_warning,
            reason: reason.to_owned(),
            message: message.into(),
        });
    }

    /// Records an Event about the node.
    pub(crate) fn node_event(&self, name: &str, uid: &str, reason: &str, message: impl Into<String>) {
        let involved_object = json!({"apiVersion": "v1", "kind": "Node", "name": name, "uid": uid});
        let namespace = "default".to_owned();
        self.enqueue(PendingEvent {
            involved_object,
            namespace,
            is_warning: false,
            reason: reason.to_owned(),
            message: message.into(),
        });
    }

    fn enqueue(&self, pending: PendingEvent) {
        if self.0.try_send(pending).is_err() {
            tracing::debug!("dropped an event");
        }
    }
}

/// Returns the field of the Pod spec that lists a container.
fn container_list_field(pod: &Pod, container: &str) -> &'static str {
    let Some(spec) = &pod.spec else { return "containers" };
    if spec.init_containers.iter().flatten().any(|init| init.name == container) {
        "initContainers"
    } else if spec.ephemeral_containers.iter().flatten().any(|ephemeral| ephemeral.name == container) {
        "ephemeralContainers"
    } else {
        "containers"
    }
}

async fn write_events(
    client: Client,
    node_name: String,
    options: EventOptions,
    mut queue_receiver: mpsc::Receiver<PendingEvent>,
) {
    let events = client.dynamic(ApiKind::of::<Event>());
    // The object name and repeat count of each recently written Event.
    let mut recent_events: HashMap<String, (String, u64)> = HashMap::new();
    while let Some(pending) = queue_receiver.recv().await {
        let key = format!(
            "{}/{}/{}/{}",
            pending.involved_object["uid"], pending.involved_object["fieldPath"], pending.reason, pending.message
        );
        let now = crate::node_object::now_rfc3339();
        let outcome = match recent_events.get_mut(&key) {
            Some((name, count)) => {
                *count += 1;
                let patch = Patch::Merge(json!({"count": *count, "lastTimestamp": now}));
                events.patch(&pending.namespace, name, &patch).await.map(drop)
            }
            None => {
                let event = build_event(&pending, &node_name, &now);
                if recent_events.len() >= options.cache_size {
                    recent_events.clear();
                }
                let name = event["metadata"]["name"].as_str().unwrap_or_default().to_owned();
                recent_events.insert(key.clone(), (name, 1));
                events.create(&pending.namespace, &event).await.map(drop)
            }
        };
        if let Err(error) = outcome {
            recent_events.remove(&key);
            tracing::debug!(error = runtime::error_chain(&error), "cannot write an event");
        }
    }
}

fn build_event(pending: &PendingEvent, node_name: &str, now: &str) -> Value {
    let nanos = jiff::Timestamp::now().as_nanosecond();
    let name = pending.involved_object["name"].as_str().unwrap_or_default();
    json!({
        "apiVersion": "v1", "kind": "Event",
        "metadata": {"name": format!("{name}.{nanos:x}"), "namespace": pending.namespace},
        "involvedObject": pending.involved_object,
        "type": if pending.is_warning { "Warning" } else { "Normal" },
        "reason": pending.reason, "message": pending.message,
        "source": {"component": "kubelet", "host": node_name},
        "reportingComponent": "kubelet", "reportingInstance": node_name,
        "firstTimestamp": now, "lastTimestamp": now, "count": 1,
    })
}
