//! The LoadBalancer controller: assigns a TCP port of the server to each port of a LoadBalancer Service.
//!
//! One reconcile handles a whole cluster. The assignments are stored in the status of the `Cluster` object. The status
//! of a Service is only a copy and is never trusted, because the tenant can write it. The `listeners` of each replica
//! follow the Cluster objects.

mod assignment;
mod forwarder;
mod internal;
mod listeners;
mod ports;

pub use assignment::PortReservations;

use crate::backend::{is_tcp, service_ports};
use crate::context::Context;
use api::Cluster;
use api::ingress::LoadBalancerPort;
use assignment::AssignError;
use async_trait::async_trait;
use controller_runtime::{
    Action, BoxError, Controller, ControllerOptions, EventRecorder, ObjectKey, Patch, Reconciler,
};
use k8s_openapi::api::core::v1::{LoadBalancerIngress, PortStatus, Service};
use listeners::Listeners;
use ports::{Assignments, PortIndex, Target};
use runtime::TaskSet;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// How often a Service that has no port tries again.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Starts the controller if the operator has configured a port range.
pub(crate) fn spawn(context: Arc<Context>, events: EventRecorder, tasks: &mut TaskSet) {
    let Some(range) = context.options.load_balancer_ports.clone() else { return };
    let controller = Controller::<Arc<str>>::new("load-balancers", ControllerOptions::default());
    let listeners = Listeners::start(context.clone(), PortIndex::new(range), controller.queue().clone(), tasks);
    forwarder::serve_replicas(&context, listeners.clone(), tasks);
    // The reconciler ignores a cluster's Services until it is loaded, so reconcile it again afterwards.
    let queue = controller.queue().clone();
    context.services.hibernation().subscribe(move |cluster| _ = queue.add(cluster.clone()));
    controller
        .require(&context.directory)
        .reconcile_hibernated()
        .watch(&context.services, |change| {
            let is_relevant = change.before.iter().chain(&change.after).any(|service| is_served(service));
            if is_relevant { vec![change.key.cluster.clone()] } else { Vec::new() }
        })
        .watch(&context.cluster_objects, |change| {
            let versions = change.before.iter().chain(&change.after);
            let was_closed = change.before.as_ref().is_some_and(|cluster| !cluster.has_open_load_balancers());
            let is_opened =
                was_closed && change.after.as_ref().is_some_and(|cluster| cluster.has_open_load_balancers());
            let affected = versions.filter(|cluster| is_opened || !cluster.status.load_balancers.is_empty());
            affected.filter_map(|cluster| cluster.status.logical_cluster.as_deref().map(Arc::from)).collect()
        })
        .spawn(tasks, Arc::new(LoadBalancerReconciler { context, events, listeners, assigning: Default::default() }));
}

/// A Service with a `loadBalancerClass` belongs to another controller.
fn is_served(service: &Service) -> bool {
    let spec = service.spec.as_ref();
    spec.is_some_and(|spec| spec.type_.as_deref() == Some("LoadBalancer") && spec.load_balancer_class.is_none())
}

struct LoadBalancerReconciler {
    context: Arc<Context>,
    events: EventRecorder,
    listeners: Arc<Listeners>,
    /// Held from choosing ports until they are recorded, so that no port is chosen twice and a tenant's limit holds.
    assigning: tokio::sync::Mutex<()>,
}

#[async_trait]
impl Reconciler<Arc<str>> for LoadBalancerReconciler {
    async fn reconcile(&self, cluster_name: &Arc<str>) -> Result<Action, BoxError> {
        let Some(cluster) = self.context.clusters.get(cluster_name) else { return Ok(Action::Done) };
        if !self.context.services.hibernation().is_loaded(cluster_name) {
            return Ok(Action::Done);
        }
        let services = self.context.services.store().in_cluster(cluster_name);
        let is_open = cluster.has_open_load_balancers();
        let wanted = if is_open { wanted_targets(cluster_name, &services) } else { Vec::new() };
        let mut assigned = self.ports_to_keep(&cluster, &wanted);
        let cluster = self.store_records(cluster_name, cluster, &assigned).await?;
        let mut failure = if is_open { AssignError::Exhausted } else { AssignError::Private };
        if assigned.len() < wanted.len() {
            let _lock = self.assigning.lock().await;
            for target in &wanted {
                if assigned.contains_key(target) {
                    continue;
                }
                match assignment::choose_port(&self.context, &self.listeners, cluster_name, &assigned).await? {
                    Ok(public_port) => drop(assigned.insert(target.clone(), public_port)),
                    Err(error) => {
                        failure = error;
                        break;
                    }
                }
            }
            self.store_records(cluster_name, cluster, &assigned).await?;
        }

        let status_of = |service: &Arc<Service>| self.port_statuses(cluster_name, service, &assigned, &failure);
        let statuses: Vec<_> = services.iter().map(status_of).collect();
        let listening_count = statuses.iter().flatten().filter(|port| port.error.is_none()).count();
        for (service, ports) in services.iter().zip(statuses) {
            self.publish(cluster_name, service, ports).await?;
        }
        Ok(if listening_count < wanted.len() { Action::After(RETRY_INTERVAL) } else { Action::Done })
    }
}

impl LoadBalancerReconciler {
    /// Returns the recorded ports that are still wanted, and that no other cluster records.
    fn ports_to_keep(&self, cluster: &Cluster, wanted: &[Target]) -> Assignments {
        let index = self.listeners.index.lock();
        let mut recorded = index.recorded(cluster);
        recorded.retain(|target, port| wanted.contains(target) && index.rivals(*port).next().is_none());
        recorded
    }

    /// Returns one status per port in the Service's spec, or none if this controller does not serve the Service.
    /// `failure` is the reason that a TCP port is not in `assigned`.
    fn port_statuses(
        &self,
        cluster: &Arc<str>,
        service: &Service,
        assigned: &Assignments,
        failure: &AssignError,
    ) -> Vec<PortStatus> {
        let listen = |public_port: u16| match self.listeners.apply(public_port) {
            Ok(()) => Ok(public_port),
            Err(error) => Err(AssignError::Bind(public_port, error.to_string())),
        };
        let failure = match internal::annotation(service) {
            Some(key) => AssignError::Internal(key.to_owned()),
            None => failure.clone(),
        };
        let ports = service_ports(service).iter().filter(|_| is_served(service));
        let statuses = ports.map(|port| {
            let target = Target { service: ObjectKey::of(cluster.clone(), &service.metadata), port: port.port };
            let listening = match assigned.get(&target) {
                _ if !is_tcp(port) => Err(AssignError::NotTcp),
                Some(public_port) => listen(*public_port),
                None => Err(failure.clone()),
            };
            let protocol = port.protocol.clone().unwrap_or_else(|| "TCP".to_owned());
            match listening {
                Ok(public_port) => PortStatus { port: public_port.into(), protocol, error: None },
                Err(error) => {
                    let message = format!("port {}/{protocol} has no public port: {error}", port.port);
                    self.events.warning(cluster, service, "SyncLoadBalancerFailed", message);
                    PortStatus { port: port.port, protocol, error: Some("socialweb.computer/NotAssigned".to_owned()) }
                }
            }
        });
        statuses.collect()
    }

    /// Writes `status.loadBalancers` if it has changed, and returns the resulting Cluster.
    async fn store_records(
        &self,
        cluster_name: &str,
        cluster: Arc<Cluster>,
        assigned: &Assignments,
    ) -> Result<Arc<Cluster>, BoxError> {
        let to_record = |(target, public_port): (&Target, &u16)| LoadBalancerPort {
            port: (*public_port).into(),
            namespace: target.service.namespace.to_string(),
            service: target.service.name.to_string(),
            service_port: target.port,
        };
        let records: Vec<_> = assigned.iter().map(to_record).collect();
        if cluster.status.load_balancers == records {
            return Ok(cluster);
        }
        // The Cluster object is stored in one of its owner's workspaces.
        let account = self.context.client.cluster(api::account::workspace_of(cluster_name));
        let patch = json!({"metadata": {"uid": cluster.metadata.uid}, "status": {"loadBalancers": records}});
        let name = cluster.metadata.name.as_deref().unwrap_or_default();
        let updated: Cluster = account.patch_status("", name, &Patch::Merge(patch)).await?;
        self.context.cluster_objects.store().observe(account.cluster_name(), &updated);
        Ok(Arc::new(updated))
    }

    /// Writes the Service's address, or removes it if the Service has no public port.
    async fn publish(&self, cluster: &Arc<str>, service: &Service, ports: Vec<PortStatus>) -> Result<(), BoxError> {
        let host = self.context.hosts.subdomain_of(cluster);
        let current = service.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_deref());
        let current = current.unwrap_or_default();
        // The controller of another class may publish this cluster's subdomain too.
        let has_class = service.spec.as_ref().is_some_and(|spec| spec.load_balancer_class.is_some());
        let has_own_address = !has_class && current.iter().any(|entry| entry.hostname.as_ref() == Some(&host));
        let is_managed = is_served(service) || has_own_address;
        let mappings: Vec<String> = std::iter::zip(service_ports(service), &ports)
            .filter(|(_, public)| public.error.is_none())
            .map(|(port, public)| format!("port {} is at {host}:{}", port.port, public.port))
            .collect();
        let entry = LoadBalancerIngress { hostname: Some(host), ports: Some(ports), ..LoadBalancerIngress::default() };
        let desired = (!mappings.is_empty()).then_some(entry);
        if !is_managed || current == desired.as_slice() {
            return Ok(());
        }
        let key = ObjectKey::of(cluster.clone(), &service.metadata);
        let patch = Patch::Merge(json!({"status": {"loadBalancer": {"ingress": desired.map(|entry| [entry])}}}));
        let client = self.context.client.cluster(cluster.clone());
        self.context.services.store().observe(cluster, &client.patch_status(&key.namespace, &key.name, &patch).await?);
        if !mappings.is_empty() {
            self.events.normal(cluster, service, "EnsuredLoadBalancer", mappings.join(", "));
        }
        Ok(())
    }
}

/// The Service ports that need a public port.
fn wanted_targets(cluster: &Arc<str>, services: &[Arc<Service>]) -> Vec<Target> {
    let mut targets = Vec::new();
    for service in services.iter().filter(|service| is_served(service) && internal::annotation(service).is_none()) {
        for port in service_ports(service).iter().filter(|port| is_tcp(port)) {
            targets.push(Target { service: ObjectKey::of(cluster.clone(), &service.metadata), port: port.port });
        }
    }
    targets
}
