//! Selects the Pod that receives a request or connection, and waits for one while the cluster wakes from sleep.
//!
//! An idle cluster *sleeps*: its Pods are stopped until a request arrives. A Pod without a readiness probe is ready
//! before its application listens, so refused connections are expected for a while after a wake.

use crate::Stream;
use crate::context::Context;
use crate::endpoints::{self, Table};
use crate::error::Error;
use crate::slow_start::Slot;
use crate::timeouts::Timer;
use api::Cluster;
use api::sleep::SleepPhase;
use api::suspension::LAST_WAKE_CONDITION;
use controller_runtime::ObjectKey;
use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::api::networking::v1::{IngressBackend, ServiceBackendPort};
use k8s_openapi::jiff::Timestamp;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::OwnedMutexGuard;

/// A waiting request checks its cluster's phase after a fiftieth of the time that it has waited, within these bounds.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(10);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The pause before another attempt on an endpoint that has already failed.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// A request gets this many attempts even after the endpoint timeout, because one failed attempt can outlast it.
const MIN_ATTEMPTS: usize = 3;

const CONNECTION_REFUSED: Error = Error::BadGateway("it accepts no connections");
pub(crate) const CONNECTION_LOST: Error = Error::BadGateway("it closed the connection");

pub(crate) fn service_ports(service: &Service) -> &[ServicePort] {
    service.spec.as_ref().and_then(|spec| spec.ports.as_deref()).unwrap_or_default()
}

pub(crate) fn is_tcp(port: &ServicePort) -> bool {
    port.protocol.as_deref().is_none_or(|protocol| protocol == "TCP")
}

/// One TCP port of a Service.
pub(crate) struct Backend {
    service: ObjectKey,
    port_name: String,
    has_client_affinity: bool,
    uses_http2: bool,
}

impl Backend {
    /// Resolves a backend of the Ingress with the key `ingress`.
    pub(crate) fn of_ingress(context: &Context, ingress: &ObjectKey, backend: &IngressBackend) -> Result<Self, Error> {
        let unsupported = || Error::Unavailable("resource backends are not supported; use a Service".to_owned());
        let service = backend.service.as_ref().ok_or_else(unsupported)?;
        Self::resolve(context, ingress.sibling(&service.name), &service.port.clone().unwrap_or_default())
    }

    pub(crate) fn resolve(context: &Context, key: ObjectKey, wanted: &ServiceBackendPort) -> Result<Self, Error> {
        let unusable = |reason: &str| Error::Unavailable(format!("Service {}/{} {reason}", key.namespace, key.name));
        let service = context.services.store().get(&key).ok_or_else(|| unusable("does not exist"))?;
        let spec = service.spec.as_ref().filter(|spec| spec.type_.as_deref() != Some("ExternalName"));
        let spec = spec.ok_or_else(|| unusable("has the type ExternalName, which the proxy does not support"))?;
        let port = service_ports(&service)
            .iter()
            .filter(|port| is_tcp(port))
            .find(|port| wanted.number == Some(port.port) || (wanted.name.is_some() && wanted.name == port.name))
            .ok_or_else(|| unusable("has no TCP port with the backend's name or number"))?;
        Ok(Self {
            service: key,
            port_name: port.name.clone().unwrap_or_default(),
            has_client_affinity: spec.session_affinity.as_deref() == Some("ClientIP"),
            uses_http2: matches!(port.app_protocol.as_deref(), Some("kubernetes.io/h2c" | "h2c" | "grpc")),
        })
    }
}

/// One port of a Pod.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Endpoint {
    address: SocketAddr,
    node: String,
    /// Distinguishes Pods that reuse an address.
    pod_uid: Option<String>,
    pod_name: Option<String>,
    pub(crate) uses_http2: bool,
}

/// Chooses an endpoint for each attempt to deliver one request or connection.
pub(crate) struct Balancer<'a> {
    context: &'a Context,
    backend: Backend,
    port: Arc<endpoints::ServicePort>,
    client: IpAddr,
    /// The number of failed attempts for each address.
    failures: BTreeMap<SocketAddr, usize>,
    /// The Pod of the last failed attempt.
    failed_pod: Option<ObjectKey>,
    /// Whether the last attempt failed to connect.
    was_refused: bool,
    /// Whether the request has waited for a wake, or for an application that starts after one.
    has_waited: bool,
    /// The end of the wait for a starting application. Set once the request is known to follow a wake.
    startup_deadline: Option<Instant>,
    retry_guard: Option<OwnedMutexGuard<()>>,
    started_at: Instant,
    endpoint_deadline: Instant,
    /// Set while the request waits for a wake, after which it must also wait for a `Slot`. Slots let such requests
    /// through a few at a time, so that they do not overwhelm a Pod that has just started.
    needs_slot: bool,
    _slot: Option<Slot>,
    pub(crate) timer: Timer,
}

impl<'a> Balancer<'a> {
    pub(crate) fn new(context: &'a Context, backend: Backend, client: IpAddr) -> Self {
        let now = Instant::now();
        let endpoint_deadline = now + context.options.endpoint_timeout;
        Self {
            context,
            port: context.endpoints.port(&backend.service, &backend.port_name),
            backend,
            client,
            failures: BTreeMap::new(),
            failed_pod: None,
            was_refused: false,
            has_waited: false,
            startup_deadline: None,
            retry_guard: None,
            started_at: now,
            endpoint_deadline,
            needs_slot: false,
            _slot: None,
            timer: Timer::default(),
        }
    }

    /// Waits until the cluster is awake and the Service has an endpoint.
    pub(crate) async fn next_endpoint(&mut self) -> Result<Endpoint, Error> {
        // The caches and the controllers must keep running meanwhile.
        let _hold = self.context.drain.request();
        let port = self.port.clone();
        let mut has_paused = false;
        loop {
            let changed = port.changed();
            let table = self.context.endpoints.table(&port).await;
            let Some(endpoint) = self.try_next_endpoint(&table)? else {
                let interval = (self.started_at.elapsed() / 50).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
                let _ = tokio::time::timeout(interval, changed).await;
                continue;
            };
            if std::mem::take(&mut self.needs_slot) {
                self._slot = self.context.slow_start.acquire(self.backend.service.cluster.clone()).await;
                self.endpoint_deadline = Instant::now() + self.context.options.endpoint_timeout;
                // More Pods may have become ready in the meantime.
                continue;
            }
            if has_paused {
                return Ok(endpoint);
            }
            let has_failed = self.failure_count(endpoint.address) > 0;
            if let Some(deadline) = self.pending_startup_deadline()
                && (has_failed || self.total_failures() >= MIN_ATTEMPTS)
            {
                self.wait_for_startup(deadline).await;
                has_paused = true;
                continue;
            }
            if has_failed {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            return Ok(endpoint);
        }
    }

    /// Pauses before the next attempt on a starting application. One request per port retries, and the others wait
    /// until it has connected or ended. Each then needs a new slot, so that they do not all connect at once.
    async fn wait_for_startup(&mut self, deadline: Instant) {
        self._slot = None;
        self.has_waited = true;
        if self.retry_guard.is_none() {
            self.retry_guard = self.port.retry_lock.clone().try_lock_owned().ok();
        }
        if self.retry_guard.is_some() {
            tokio::time::sleep(RETRY_DELAY).await;
        } else {
            drop(tokio::time::timeout_at(deadline.into(), self.port.retry_lock.lock()).await);
        }
        self.needs_slot = true;
    }

    /// Returns the deadline for the application's start, if it refuses connections and still has time.
    fn pending_startup_deadline(&self) -> Option<Instant> {
        let deadline = self.startup_deadline?;
        if self.was_refused && Instant::now() < deadline { Some(deadline) } else { None }
    }

    /// The arrival time of the request, if it has waited for a wake or for the application's start.
    pub(crate) fn waited_since(&self) -> Option<Instant> {
        self.has_waited.then_some(self.started_at)
    }

    /// Connects through the endpoint's node. On failure, records that and returns `None`.
    pub(crate) async fn connect(&mut self, endpoint: &Endpoint) -> Option<Box<dyn Stream>> {
        let cluster = &self.backend.service.cluster;
        let result = self.context.clusters.connect(cluster, &endpoint.node, endpoint.address).await;
        match result {
            Ok(stream) => {
                self.record_connection();
                Some(stream)
            }
            Err(error) => {
                tracing::debug!(%cluster, %error, "cannot connect to a Pod");
                self.was_refused = true;
                self.record_failure(endpoint);
                None
            }
        }
    }

    /// Notes that the application accepts connections, and releases the requests that wait for that.
    pub(crate) fn record_connection(&mut self) {
        self.was_refused = false;
        self.retry_guard = None;
    }

    /// Makes later attempts prefer other endpoints.
    pub(crate) fn record_failure(&mut self, endpoint: &Endpoint) {
        *self.failures.entry(endpoint.address).or_default() += 1;
        self.failed_pod = endpoint.pod_name.as_ref().map(|name| self.backend.service.sibling(name));
    }

    fn failure_count(&self, address: SocketAddr) -> usize {
        self.failures.get(&address).copied().unwrap_or_default()
    }

    fn total_failures(&self) -> usize {
        self.failures.values().sum()
    }

    /// Returns `None` if the caller should wait and try again.
    fn try_next_endpoint(&mut self, table: &Table) -> Result<Option<Endpoint>, Error> {
        let (service, now) = (&self.backend.service, Instant::now());
        let cluster = self.context.clusters.get(&service.cluster).ok_or(Error::Moved)?;
        if cluster.metadata.deletion_timestamp.is_some()
            || matches!(cluster.display_phase(), api::STOPPED | api::SUSPENDED | api::OFFLINE)
        {
            return Err(Error::Unavailable("the cluster is stopped".to_owned()));
        }
        let is_waking = matches!(cluster.sleep_phase(), Some(SleepPhase::Asleep | SleepPhase::Waking));
        let may_proceed = cluster.is_partly_awake() && self.select(table).is_some();
        let wake_timeout = cluster.wake_timeout(self.context.options.wake_timeout);
        let wake_deadline = self.started_at + wake_timeout;
        if is_waking && !may_proceed && now < wake_deadline {
            self.needs_slot = true;
            self.has_waited = true;
            self.startup_deadline = Some(wake_deadline);
            self.timer.reset_for_wake();
            self.endpoint_deadline = now + self.context.options.endpoint_timeout;
            return Ok(None);
        }
        if cluster.has_frozen_pods() {
            return Err(Error::WakeFailed);
        }
        if self.was_refused && self.startup_deadline.is_none() {
            self.startup_deadline =
                time_since_wake(&cluster).map(|elapsed| self.started_at + wake_timeout.saturating_sub(elapsed));
        }
        let is_starting = self.pending_startup_deadline().is_some();
        if is_starting {
            self.timer.reset_for_wake();
        }
        self.timer.check()?;
        let has_time_left = is_starting || now < self.endpoint_deadline;
        match self.select(table) {
            Some(endpoint) if has_time_left || self.total_failures() < MIN_ATTEMPTS => Ok(Some(endpoint)),
            None if cluster.sleep_phase().is_some() => Err(Error::WakeFailed),
            // The Pod was ready just long enough to end the wake.
            None if is_starting && self.has_crashing_pod() => Err(Error::WakeFailed),
            None if has_time_left => Ok(None),
            _ if self.failures.is_empty() => Err(Error::NotReady),
            _ if self.was_refused => Err(CONNECTION_REFUSED),
            _ => Err(CONNECTION_LOST),
        }
    }

    fn has_crashing_pod(&self) -> bool {
        self.failed_pod.as_ref().is_some_and(|pod| self.context.endpoints.keeps_crashing(pod))
    }

    /// Picks the endpoint with the fewest failures, and a ready one before one that is terminating but still serving.
    /// Ties are broken by rendezvous hashing of the client's address, or of a random number.
    fn select(&self, table: &Table) -> Option<Endpoint> {
        let seed = if self.backend.has_client_affinity { 0 } else { rand::random::<u64>() };
        let candidate = table.candidates.iter().min_by_key(|candidate| {
            let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((seed, self.client, candidate.address));
            (self.failure_count(candidate.address), !candidate.is_ready, hash)
        })?;
        let pod = table.pod(candidate);
        Some(Endpoint {
            address: candidate.address,
            node: table.node(candidate)?.clone(),
            pod_uid: pod.and_then(|pod| pod.uid.clone()),
            pod_name: pod.and_then(|pod| pod.name.clone()),
            uses_http2: self.backend.uses_http2,
        })
    }
}

/// The time since the end of the cluster's last wake, or since the beginning of a wake that has not ended.
fn time_since_wake(cluster: &Cluster) -> Option<Duration> {
    let time = match &cluster.status.sleep {
        Some(sleep) => Timestamp::from_second(sleep.since).ok()?,
        None => {
            let last_wake =
                cluster.status.conditions.iter().find(|condition| condition.type_ == LAST_WAKE_CONDITION)?;
            last_wake.last_transition_time.0
        }
    };
    Some(Duration::try_from(Timestamp::now().duration_since(time)).unwrap_or_default())
}
