//! Runs a worker for each Pod that is bound to the node. Pods are read as JSON, and are always admitted.

mod containers;
mod environment;
mod probe;
mod start_after;
mod state;
mod status;
mod volumes;
mod worker;

pub(crate) use state::{ContainerState, PodState};
pub(crate) use status::keep_transition_times;

use crate::agent::Node;
use crate::agent::watch::{self, Change};
use controller_runtime::Client;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use runtime::BoxError;
use serde_json::Value;
use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// Gets a node's client, its name and a Pod. Returns the `imageID` of the Pod's containers, or `None` for their `image`.
pub type ImageResolver = fn(Client, String, Arc<Value>) -> BoxFuture<'static, Result<Option<String>, BoxError>>;

/// The addresses of a node's Pods have the numbers from this one to 254.
const FIRST_POD_ADDRESS: u8 = 2;
/// Without a limit, 250 nodes overflow kube-apiserver's queues, and their retries take its CPU time.
const MAX_CONCURRENT_PODS: usize = 10;

/// A Pod that a node has started.
#[derive(Clone, Debug)]
pub struct PodStart {
    /// The Pod's labels.
    pub labels: BTreeMap<String, String>,
    /// When the node's watch delivered it.
    pub received_at: Instant,
    /// When the write of its status Running was acknowledged.
    pub running_at: Instant,
}

/// The Pods of a node.
pub(crate) struct Pods {
    by_uid: Mutex<HashMap<String, Arc<PodState>>>,
    /// A Pod holds a permit while it starts, and while it is deleted.
    permits: Arc<Semaphore>,
}

impl Default for Pods {
    fn default() -> Self {
        Self { by_uid: Mutex::default(), permits: Arc::new(Semaphore::new(MAX_CONCURRENT_PODS)) }
    }
}

impl Pods {
    pub(crate) fn get(&self, uid: &str) -> Option<Arc<PodState>> {
        self.by_uid.lock().get(uid).cloned()
    }

    fn is_in_use(&self, ip: Ipv4Addr) -> bool {
        self.by_uid.lock().values().any(|pod| pod.ip == ip && !pod.has_stopped())
    }
}

pub(crate) async fn run(node: &Arc<Node>) -> Infallible {
    let mut workers = JoinSet::new();
    let mut addresses = (FIRST_POD_ADDRESS..u8::MAX).map(|number| node.address(number)).cycle();
    let mut apply = |object: Value| {
        while workers.try_join_next().is_some() {}
        if let Some(pod) = node.pods.get(uid(&object)) {
            return pod.update(object);
        }
        let free_ip = addresses.by_ref().take(u8::MAX.into()).find(|ip| !node.pods.is_in_use(*ip));
        let Some(ip) = free_ip else {
            node.guest.host.report_unsupported("more Pods than its range has addresses");
            return;
        };
        let pod = Arc::new(PodState::new(object, ip));
        node.pods.by_uid.lock().insert(pod.uid.clone(), pod.clone());
        let node = node.clone();
        workers.spawn(Box::pin(async move {
            worker::run(&node, &pod).await;
            node.pods.by_uid.lock().remove(&pod.uid);
        }));
    };
    let mut on_change = |change| match change {
        Change::Applied(object) => apply(object),
        Change::Deleted(object) => {
            if let Some(pod) = node.pods.get(uid(&object)) {
                pod.mark_removed();
            }
        }
        Change::Listed(objects) => {
            for pod in node.pods.by_uid.lock().values() {
                if objects.iter().all(|object| uid(object) != pod.uid) {
                    pod.mark_removed();
                }
            }
            objects.into_iter().for_each(&mut apply);
        }
    };
    watch::pods(node, &mut on_change).await
}

fn uid(object: &Value) -> &str {
    text(&object["metadata"]["uid"])
}

/// Returns a string field, which is empty if it is absent.
fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns a list field, which is empty if it is absent.
fn items(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}
