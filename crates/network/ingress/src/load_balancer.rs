//! The LoadBalancer controller: assigns a TCP port of the server to each port of a LoadBalancer Service.
//!
//! One reconcile handles a whole cluster. The assignments are stored in the status of the `Cluster` object. The status
//! of a Service is only a copy and is never trusted, because the tenant can write it.

mod forwarder;
mod ports;

use crate::backend::{is_tcp, service_ports};
use crate::context::Context;
use api::Cluster;
use api::ingress::LoadBalancerPort;
use async_trait::async_trait;
use controller_runtime::{
    Action, BoxError, Controller, ControllerOptions, EventRecorder, ObjectKey, Patch, Reconciler,
};
use k8s_openapi::api::core::v1::{LoadBalancerIngress, PortStatus, Service};
use parking_lot::{Mutex, MutexGuard};
use ports::{AssignError, PortTable, Target};
use runtime::TaskSet;
use serde_json::json;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// How often a Service that has no port tries again.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Starts the controller if the operator has configured a port range.
pub(crate) fn spawn(context: Arc<Context>, events: EventRecorder, tasks: &mut TaskSet) {
    let Some(range) = context.options.load_balancer_ports.clone() else { return };
    let controller = Controller::<Arc<str>>::new("load-balancers", ControllerOptions::default());
    // The reconciler ignores a cluster's Services until it is loaded, so reconcile it again afterwards.
    let queue = controller.queue().clone();
    context.services.hibernation().subscribe(move |cluster| _ = queue.add(cluster.clone()));
    controller
        .reconcile_hibernated()
        .watch(&context.services, |change| {
            let is_relevant = change.before.iter().chain(&change.after).any(|service| is_served(service));
            if is_relevant { vec![change.key.cluster.clone()] } else { Vec::new() }
        })
        .watch(&context.cluster_objects, |change| {
            let statuses = change.before.iter().chain(&change.after).map(|cluster| &cluster.status);
            let with_ports = statuses.filter(|status| !status.load_balancers.is_empty());
            with_ports.filter_map(|status| status.logical_cluster.as_deref().map(Arc::from)).collect()
        })
        .spawn(tasks, Arc::new(LoadBalancerReconciler { context, events, range, table: OnceLock::new() }));
}

/// A Service with a `loadBalancerClass` belongs to another controller.
fn is_served(service: &Service) -> bool {
    let spec = service.spec.as_ref();
    spec.is_some_and(|spec| spec.type_.as_deref() == Some("LoadBalancer") && spec.load_balancer_class.is_none())
}

struct LoadBalancerReconciler {
    context: Arc<Context>,
    events: EventRecorder,
    range: RangeInclusive<u16>,
    table: OnceLock<Mutex<PortTable>>,
}

#[async_trait]
impl Reconciler<Arc<str>> for LoadBalancerReconciler {
    async fn reconcile(&self, cluster_name: &Arc<str>) -> Result<Action, BoxError> {
        let Some(cluster) = self.context.clusters.get(cluster_name) else {
            self.table().release_others(cluster_name, &BTreeSet::new());
            return Ok(Action::Done);
        };
        if !self.context.services.hibernation().is_loaded(cluster_name) {
            let is_listening = self.table().listen_on_reserved_ports(cluster_name);
            return Ok(if is_listening { Action::Done } else { Action::After(RETRY_INTERVAL) });
        }
        let services = self.context.services.store().in_cluster(cluster_name);
        let wanted = wanted_targets(cluster_name, &services);
        // A port is freed only after its record is gone, so that a crash cannot leave it recorded for two clusters.
        let records = self.table().records(&wanted);
        let cluster = self.store_records(cluster_name, cluster, records).await?;
        self.table().release_others(cluster_name, &wanted);

        let statuses: Vec<_> = services.iter().map(|service| self.assign_ports(cluster_name, service)).collect();
        let records = self.table().records(&wanted);
        self.store_records(cluster_name, cluster, records).await?;
        let listening_count = statuses.iter().flatten().filter(|port| port.error.is_none()).count();
        for (service, ports) in services.iter().zip(statuses) {
            self.publish(cluster_name, service, ports).await?;
        }
        Ok(if listening_count < wanted.len() { Action::After(RETRY_INTERVAL) } else { Action::Done })
    }
}

impl LoadBalancerReconciler {
    /// Locks the table. The first reconcile restores it, because the informers have synced by then.
    fn table(&self) -> MutexGuard<'_, PortTable> {
        let table = self.table.get_or_init(|| Mutex::new(PortTable::restore(self.context.clone(), self.range.clone())));
        table.lock()
    }

    /// Returns one status per port in the Service's spec, or none if this controller does not serve the Service.
    fn assign_ports(&self, cluster: &Arc<str>, service: &Service) -> Vec<PortStatus> {
        let ports = service_ports(service).iter().filter(|_| is_served(service));
        let statuses = ports.map(|port| {
            let target = Target { service: ObjectKey::of(cluster.clone(), &service.metadata), port: port.port };
            let assigned = if is_tcp(port) { self.table().assign(target) } else { Err(AssignError::NotTcp) };
            let protocol = port.protocol.clone().unwrap_or_else(|| "TCP".to_owned());
            match assigned {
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
        records: Vec<LoadBalancerPort>,
    ) -> Result<Arc<Cluster>, BoxError> {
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
fn wanted_targets(cluster: &Arc<str>, services: &[Arc<Service>]) -> BTreeSet<Target> {
    let mut targets = BTreeSet::new();
    for service in services.iter().filter(|service| is_served(service)) {
        for port in service_ports(service).iter().filter(|port| is_tcp(port)) {
            targets.insert(Target { service: ObjectKey::of(cluster.clone(), &service.metadata), port: port.port });
        }
    }
    targets
}
