//! Computes the serving endpoints of a Service's port once per change, for all requests that need them.
//!
//! The computation is linear in the tenant's EndpointSlices, so it leaves the async workers if they are large. A table
//! exists only while a request uses it.

use controller_runtime::{Informers, ObjectKey, Store};
use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use k8s_openapi::api::discovery::v1::{self as discovery, EndpointSlice};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

/// Indexes EndpointSlices by `<namespace>/<Service name>`.
const SERVICE_INDEX: &str = "ingress.service";
/// A request chooses among this many endpoints of a Service, because it hashes each of them.
const MAX_CANDIDATES: usize = 5000;
/// The lifetime of a table that depends on Pods, because changes of Pods are not tracked.
const POD_LOOKUP_TTL: Duration = Duration::from_millis(250);
/// A container is restarted at once, and again after ten seconds. That gives a database time to start.
const CRASH_LOOP_RESTARTS: i32 = 2;

/// The serving endpoints of one port of a Service.
#[derive(Default)]
pub(crate) struct Table {
    slices: Vec<Arc<EndpointSlice>>,
    pub(crate) candidates: Vec<Candidate>,
    /// The nodes of the manually written endpoints that name none.
    nodes: HashMap<IpAddr, String>,
    expires_at: Option<Instant>,
}

/// A serving endpoint. It refers to its slice instead of copying the names.
pub(crate) struct Candidate {
    pub(crate) address: SocketAddr,
    pub(crate) is_ready: bool,
    slice: u32,
    position: u32,
}

impl Table {
    fn new(slices: Vec<Arc<EndpointSlice>>, port_name: &str) -> Self {
        let mut table = Self::default();
        for slice in slices {
            let previous_count = table.candidates.len();
            let index = table.slices.len() as u32;
            table.candidates.extend(candidates_of(&slice, index, port_name).take(MAX_CANDIDATES - previous_count));
            if table.candidates.len() > previous_count {
                table.slices.push(slice);
            }
        }
        table
    }

    fn endpoint(&self, candidate: &Candidate) -> Option<&discovery::Endpoint> {
        self.slices.get(candidate.slice as usize)?.endpoints.as_ref()?.get(candidate.position as usize)
    }

    pub(crate) fn node(&self, candidate: &Candidate) -> Option<&String> {
        self.endpoint(candidate)?.node_name.as_ref().or_else(|| self.nodes.get(&candidate.address.ip()))
    }

    pub(crate) fn pod(&self, candidate: &Candidate) -> Option<&ObjectReference> {
        self.endpoint(candidate)?.target_ref.as_ref()
    }

    fn lacks_nodes(&self) -> bool {
        self.candidates.iter().any(|candidate| self.node(candidate).is_none())
    }

    /// Takes the missing nodes from the running Pods, and drops the endpoints that have no such Pod.
    fn with_nodes_of(mut self, pods: &[Arc<Pod>]) -> Self {
        let nodes: HashMap<IpAddr, &String> = pods.iter().filter_map(|pod| address_and_node(pod)).collect();
        for candidate in &self.candidates {
            if let Some(node) = nodes.get(&candidate.address.ip()) {
                self.nodes.insert(candidate.address.ip(), (*node).clone());
            }
        }
        let mut candidates = std::mem::take(&mut self.candidates);
        candidates.retain(|candidate| self.node(candidate).is_some());
        Self { candidates, expires_at: Some(Instant::now() + POD_LOOKUP_TTL), ..self }
    }
}

fn candidates_of(slice: &EndpointSlice, index: u32, port_name: &str) -> impl Iterator<Item = Candidate> {
    let port = slice.ports.iter().flatten().find(|port| port.name.as_deref().unwrap_or_default() == port_name);
    let number = port.and_then(|port| u16::try_from(port.port?).ok());
    slice.endpoints.iter().flatten().zip(0..).filter_map(move |(endpoint, position)| {
        let conditions = endpoint.conditions.as_ref();
        let is_ready = conditions.is_none_or(|conditions| conditions.ready != Some(false));
        if !is_ready && conditions?.serving != Some(true) {
            return None;
        }
        let address = SocketAddr::new(endpoint.addresses.first()?.parse().ok()?, number?);
        Some(Candidate { address, is_ready, slice: index, position })
    })
}

fn address_and_node(pod: &Pod) -> Option<(IpAddr, &String)> {
    let status = pod.status.as_ref().filter(|status| status.phase.as_deref() == Some("Running"))?;
    Some((status.pod_ip.as_ref()?.parse().ok()?, pod.spec.as_ref()?.node_name.as_ref()?))
}

fn service_name(slice: &EndpointSlice) -> Option<&String> {
    slice.metadata.labels.as_ref()?.get("kubernetes.io/service-name")
}

/// A Service and the name of one of its ports.
type PortKey = (ObjectKey, String);
type Ports = Mutex<BTreeMap<PortKey, Weak<ServicePort>>>;

/// The ports that requests are using.
pub(crate) struct Endpoints {
    slices: Store<EndpointSlice>,
    pods: Store<Pod>,
    ports: Arc<Ports>,
}

impl Endpoints {
    pub(crate) fn new(informers: &Informers) -> Self {
        Self::of_stores(informers.of().store().clone(), informers.of().store().clone())
    }

    fn of_stores(slices: Store<EndpointSlice>, pods: Store<Pod>) -> Self {
        slices.add_index(SERVICE_INDEX, |slice| {
            let namespace = slice.metadata.namespace.as_deref().unwrap_or_default();
            service_name(slice).map(|service| format!("{namespace}/{service}")).into_iter().collect()
        });
        let ports = Arc::new(Ports::default());
        let watched = ports.clone();
        slices.on_change(move |change| {
            for name in change.before.iter().chain(&change.after).filter_map(|slice| service_name(slice)) {
                invalidate(&watched, &change.key.sibling(name));
            }
        });
        Self { slices, pods, ports }
    }

    /// Whether a container of a Pod has crashed again after several restarts.
    pub(crate) fn keeps_crashing(&self, pod: &ObjectKey) -> bool {
        let Some(pod) = self.pods.get(pod) else { return false };
        let mut containers = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
        containers.any(|container| {
            let is_running = container.state.as_ref().is_some_and(|state| state.running.is_some());
            container.restart_count >= CRASH_LOOP_RESTARTS && !is_running
        })
    }

    /// Returns the state that all requests to a port share.
    pub(crate) fn port(&self, service: &ObjectKey, port_name: &str) -> Arc<ServicePort> {
        let key = (service.clone(), port_name.to_owned());
        let mut ports = self.ports.lock();
        if let Some(port) = ports.get(&key).and_then(Weak::upgrade) {
            return port;
        }
        let port = Arc::new(ServicePort {
            key: key.clone(),
            ports: self.ports.clone(),
            generation: AtomicU64::new(0),
            changed: Notify::new(),
            table: tokio::sync::Mutex::default(),
            retry_lock: Arc::default(),
        });
        ports.insert(key, Arc::downgrade(&port));
        port
    }

    /// Returns the current endpoints of a port. One request computes them, and the others wait for it.
    pub(crate) async fn table(&self, port: &ServicePort) -> Arc<Table> {
        let requested_generation = port.generation.load(Ordering::Acquire);
        let mut cached = port.table.lock().await;
        if let Some((generation, table)) = &*cached
            && *generation >= requested_generation
            && table.expires_at.is_none_or(|expiry| Instant::now() < expiry)
        {
            return table.clone();
        }
        let generation = port.generation.load(Ordering::Acquire);
        let table = Arc::new(self.compile(&port.key).await);
        *cached = Some((generation, table.clone()));
        table
    }

    async fn compile(&self, (service, port_name): &PortKey) -> Table {
        let cluster = &service.cluster;
        let read_slices = {
            let store = self.slices.clone();
            let service = service.clone();
            let port_name = port_name.clone();
            move || {
                let value = format!("{}/{}", service.namespace, service.name);
                let slices = store.indexed(SERVICE_INDEX, &service.cluster, &value);
                Table::new(slices.into_iter().map(|(_, slice)| slice).collect(), &port_name)
            }
        };
        let table = compute_if(self.slices.is_large_for(cluster), cluster, read_slices).await;
        if !table.lacks_nodes() {
            return table;
        }
        let store = self.pods.clone();
        let service = service.clone();
        let read_pods = move || table.with_nodes_of(&store.in_namespace(&service.cluster, &service.namespace));
        compute_if(self.pods.is_large_for(cluster), cluster, read_pods).await
    }
}

/// Runs `work` on one of the account's blocking threads if its input is large, and on this thread otherwise.
pub(crate) async fn compute_if<T: Send + 'static>(
    is_large: bool,
    cluster: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    if is_large { controller_runtime::compute(cluster, work).await } else { work() }
}

fn invalidate(ports: &Ports, service: &ObjectKey) {
    // The lock is released before the ports are dropped, because dropping the last reference takes it.
    let in_use: Vec<Arc<ServicePort>> = {
        let ports = ports.lock();
        let of_service = ports.range((service.clone(), String::new())..).take_while(|((key, _), _)| key == service);
        of_service.filter_map(|(_, port)| port.upgrade()).collect()
    };
    for port in in_use {
        port.generation.fetch_add(1, Ordering::Release);
        port.changed.notify_waiters();
    }
}

/// The state that the requests to one port of a Service share.
pub(crate) struct ServicePort {
    key: PortKey,
    ports: Arc<Ports>,
    /// Counts the changes of the Service's EndpointSlices.
    generation: AtomicU64,
    changed: Notify,
    /// The last table, and the generation before its computation.
    table: tokio::sync::Mutex<Option<(u64, Arc<Table>)>>,
    /// Held by the one request that retries while a starting application refuses connections.
    pub(crate) retry_lock: Arc<tokio::sync::Mutex<()>>,
}

impl ServicePort {
    /// Completes at the first change of an EndpointSlice after this call.
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }
}

impl Drop for ServicePort {
    fn drop(&mut self) {
        let mut ports = self.ports.lock();
        // A new request may have replaced the entry.
        if ports.get(&self.key).is_some_and(|port| port.strong_count() == 0) {
            ports.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;
    use serde_json::{Value, json};

    fn slice(endpoints: Value) -> EndpointSlice {
        let metadata = json!({"namespace": "shop", "name": "a", "labels": {"kubernetes.io/service-name": "web"}});
        let ports = json!([{"name": "http", "port": 8080}]);
        let slice = json!({"metadata": metadata, "addressType": "IPv4", "ports": ports, "endpoints": endpoints});
        test_support::from_value(slice).unwrap()
    }

    fn describe(table: &Table) -> Vec<String> {
        table.candidates.iter().map(|found| format!("{} on {}", found.address, table.node(found).unwrap())).collect()
    }

    #[tokio::test]
    async fn requests_share_a_table_until_a_slice_changes() {
        let endpoints = Endpoints::of_stores(Store::new(), Store::new());
        let service = ObjectKey::new("c", "shop", "web");
        let endpoint = |ready| json!([{"addresses": ["10.0.0.2"], "nodeName": "n", "conditions": {"ready": ready}}]);
        endpoints.slices.apply(&service.cluster, slice(endpoint(false)));
        let [first, second] = [(); 2].map(|()| endpoints.port(&service, "http"));
        let table = endpoints.table(&first).await;
        assert!(table.candidates.is_empty() && Arc::ptr_eq(&table, &endpoints.table(&second).await));

        let changed = first.changed();
        endpoints.slices.apply(&service.cluster, slice(endpoint(true)));
        assert_eq!(changed.now_or_never(), Some(()));
        assert_eq!(describe(&*endpoints.table(&second).await), ["10.0.0.2:8080 on n"]);
        drop((first, second));
        assert!(endpoints.ports.lock().is_empty());
    }

    #[tokio::test]
    async fn an_endpoint_without_a_node_needs_a_running_pod() {
        let endpoints = Endpoints::of_stores(Store::new(), Store::new());
        let service = ObjectKey::new("c", "shop", "web");
        endpoints
            .slices
            .apply(&service.cluster, slice(json!([{"addresses": ["10.0.0.2"]}, {"addresses": ["10.0.0.3"]}])));
        let pod = json!({
            "metadata": {"namespace": "shop", "name": "a"},
            "spec": {"nodeName": "n", "containers": []},
            "status": {"phase": "Running", "podIP": "10.0.0.3"},
        });
        endpoints.pods.apply(&service.cluster, test_support::from_value(pod).unwrap());
        assert_eq!(describe(&*endpoints.table(&endpoints.port(&service, "http")).await), ["10.0.0.3:8080 on n"]);
    }
}
