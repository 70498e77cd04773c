//! The state of a Pod, which its worker shares with the watch and the tunnel.

use super::{items, text};
use crate::container::Process;
use crate::container::log::Log;
use node_api::start_values::Digests;
use parking_lot::Mutex;
use runtime::Shutdown;
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::{Notify, OwnedSemaphorePermit};

/// Further Events are discarded while the server is unreachable.
const MAX_QUEUED_EVENTS: usize = 16;

pub(crate) struct PodState {
    pub(super) uid: String,
    pub(super) namespace: String,
    pub(super) name: String,
    pub(crate) ip: Ipv4Addr,
    pub(super) received_at: Instant,
    /// Triggered when the Pod has a deletion timestamp, or is gone.
    pub(super) deleted: Shutdown,
    /// Triggered when the object is gone.
    pub(super) removed: Shutdown,
    /// Triggered when no container runs, and none will be started.
    pub(super) stopped: Shutdown,
    /// Wakes the task that writes the status.
    pub(super) changed: Notify,
    /// Held until the first status has been written.
    pub(super) start_permit: Mutex<Option<OwnedSemaphorePermit>>,
    /// The result of the [`ImageResolver`](super::ImageResolver).
    pub(super) image_id: Mutex<Option<String>>,
    pub(crate) start_digests: Mutex<Digests>,
    object: Mutex<Arc<Value>>,
    /// Empty until the Pod has a status to report.
    containers: Mutex<BTreeMap<String, ContainerState>>,
    events: Mutex<Vec<Event>>,
}

pub(super) struct Event {
    pub(super) type_: &'static str,
    pub(super) reason: &'static str,
    pub(super) message: String,
}

#[derive(Clone, Default)]
pub(crate) struct ContainerState {
    pub(super) phase: Phase,
    /// Why the environment cannot be resolved.
    pub(super) config_error: Option<String>,
    /// The `VOLUME` paths without a mount that keep the container from starting.
    pub(super) missing_volumes: Option<node_api::image_volumes::Report>,
    pub(super) has_failed_pull: bool,
    pub(super) is_ready: bool,
    pub(super) restart_count: u32,
    pub(super) last_termination: Option<Termination>,
    pub(crate) log: Option<Arc<Log>>,
    pub(crate) previous_log: Option<Arc<Log>>,
}

#[derive(Clone, Default)]
pub(super) enum Phase {
    #[default]
    Creating,
    Running {
        process: Process,
        started_at: String,
    },
    /// Waiting for a restart.
    BackOff,
    Terminated(Termination),
}

#[derive(Clone)]
pub(super) struct Termination {
    pub(super) exit_code: i32,
    pub(super) started_at: String,
    pub(super) finished_at: String,
}

impl ContainerState {
    /// Returns the main process, if the container is running.
    pub(crate) fn process(&self) -> Option<Process> {
        match &self.phase {
            Phase::Running { process, .. } => Some(process.clone()),
            _ => None,
        }
    }
}

impl PodState {
    pub(super) fn new(object: Value, ip: Ipv4Addr) -> Self {
        let metadata = &object["metadata"];
        let pod = Self {
            uid: text(&metadata["uid"]).to_owned(),
            namespace: text(&metadata["namespace"]).to_owned(),
            name: text(&metadata["name"]).to_owned(),
            ip,
            received_at: Instant::now(),
            deleted: Shutdown::new(),
            removed: Shutdown::new(),
            stopped: Shutdown::new(),
            changed: Notify::new(),
            start_permit: Mutex::default(),
            image_id: Mutex::default(),
            start_digests: Mutex::default(),
            object: Mutex::default(),
            containers: Mutex::default(),
            events: Mutex::default(),
        };
        pod.update(object);
        pod
    }

    /// Returns the latest known version of the object.
    pub(super) fn object(&self) -> Arc<Value> {
        self.object.lock().clone()
    }

    pub(super) fn hostname(&self) -> String {
        self.object()["spec"]["hostname"].as_str().unwrap_or(&self.name).to_owned()
    }

    /// Replaces the object, unless it is older. The watch can lag behind the response to a write.
    pub(super) fn update(&self, object: Value) {
        let version = |object: &Value| text(&object["metadata"]["resourceVersion"]).parse::<u64>().ok();
        let mut current = self.object.lock();
        if version(&object) < version(&current) {
            return;
        }
        if object["metadata"]["deletionTimestamp"].is_string() {
            self.deleted.trigger();
        }
        *current = Arc::new(object);
        self.changed.notify_one();
    }

    pub(super) fn mark_removed(&self) {
        self.deleted.trigger();
        self.removed.trigger();
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.stopped.is_triggered()
    }

    pub(super) fn has_status(&self) -> bool {
        !self.containers.lock().is_empty()
    }

    /// Returns `None` if the Pod has no container of this name.
    pub(crate) fn container(&self, name: &str) -> Option<ContainerState> {
        let object = self.object();
        let mut specs = items(&object["spec"]["initContainers"]).iter().chain(items(&object["spec"]["containers"]));
        specs.find(|spec| spec["name"] == name)?;
        Some(self.containers.lock().get(name).cloned().unwrap_or_default())
    }

    pub(super) fn update_container(&self, name: &str, change: impl FnOnce(&mut ContainerState)) {
        change(self.containers.lock().entry(name.to_owned()).or_default());
        self.changed.notify_one();
    }

    pub(super) fn record_event(&self, type_: &'static str, reason: &'static str, message: String) {
        let mut events = self.events.lock();
        if events.len() < MAX_QUEUED_EVENTS {
            events.push(Event { type_, reason, message });
        }
        self.changed.notify_one();
    }

    pub(super) fn take_events(&self) -> Vec<Event> {
        std::mem::take(&mut self.events.lock())
    }
}
