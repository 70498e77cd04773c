//! Odin, the discovery service: checks the readiness of processes (instances) and resolves the dependencies between
//! services (targets).
//!
//! The daemon publishes a registry of the instances that should be running. Odin probes each one and compares its
//! signed health report with the registry. Odin makes no decisions: the daemon verifies new processes and restarts
//! services itself, and consults Odin only before it changes the dependency graph. Odin can also run as a separate
//! service, which then has to confirm every deployment.
//!
//! External providers are dependencies that Idunn does not run. The binding, the operator's configuration, gives their
//! addresses.

mod assignment;
pub(crate) mod client;
mod order;
pub(crate) mod presence;
mod prober;
mod providers;
mod readiness;
pub(crate) mod relay;
mod rendezvous;
mod report;
pub(crate) mod server;
#[cfg(test)]
mod tests;
mod types;

pub(crate) use assignment::Provider;
pub(crate) use order::{OrderError, PlannedStart, TargetInterfaces, order};
pub(crate) use prober::Prober;
pub(crate) use providers::satisfies;
pub(crate) use providers::{UnresolvedReason, is_required, providers};
pub(crate) use readiness::offers;
pub(crate) use types::{ExternalProvider, InstanceStatus, Observations, RegisteredInstance, ResolvedDependency};

use crate::config::binding::ExternalCapability;
use crate::config::plan::Plan;
use crate::daemon::Drivers;
use crate::fleet::hosts::Hosts;
use crate::release::instance;
use crate::store::ReleaseStore;
use cultcache::{Record, Snapshot};
use idunn_promotion::TargetState;
use idunn_runtime::{
    Dependency, DependencyKind, Digest, InstanceCertificate, Lease, Name, ProcessSpec, PublicKey, TrustAnchor,
    unix_millis,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::net::UnixStream;
use std::path::Path;

/// The named interface (capability) that Odin provides when it runs as a separate service.
pub(crate) const CAPABILITY: &str = "odin.verse-rendezvous";

/// A snapshot of all instances on a host.
pub(crate) struct Registry<'a> {
    instances: Vec<RegisteredInstance>,
    worker_access: WorkerAccess<'a>,
    daemon_key: PublicKey,
    /// The followed hosts, whose services can be providers.
    hosts: Hosts,
}

/// How to probe workers: services that have no network address and listen on a Unix socket in their sandbox.
enum WorkerAccess<'a> {
    /// By connecting to the socket, which needs the daemon's privileges.
    Direct(&'a ReleaseStore, &'a Drivers),
    /// Through the daemon that publishes this registry file.
    Relayed(&'a Path),
}

/// Details of an instance that the daemon copies into the registry, because readers cannot access its private
/// records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InstanceContext {
    /// The ID of the process that is in service for this target, which may be a different instance.
    pub(crate) current_instance: Option<Digest>,
    pub(crate) external: Vec<(Dependency, ExternalProvider)>,
}

// The names under which `cultcache`, the record file library, stores this type.
impl Record for InstanceContext {
    const TYPE: &'static str = "idunn.incarnation_context";
    const SCHEMA: &'static str = "idunn.incarnation_context.v1";
}

impl<'a> Registry<'a> {
    /// Reads the registry of the daemon whose public key is `daemon_key`. `states` identifies the current instances,
    /// `releases` supplies the external providers, and `drivers` connects to services without a route.
    pub(crate) fn read<'s>(
        registry_records: &Snapshot,
        states: impl Iterator<Item = &'s TargetState>,
        releases: &'a ReleaseStore,
        drivers: &'a Drivers,
        daemon_key: PublicKey,
    ) -> Self {
        let deployed: BTreeSet<Digest> =
            states.filter_map(TargetState::serving).map(|deployed| deployed.backend.instance).collect();
        let mut instances = read_instances(registry_records);
        // Prefer the daemon's own records, which can be newer than the published registry.
        for entry in &mut instances {
            let ProcessSpec { target, release, dependencies, .. } = &entry.spec;
            let has_external =
                dependencies.iter().any(|dependency| dependency.kind == DependencyKind::ExternalOperatorBinding);
            let built = has_external.then(|| releases.get(target, release).ok()).flatten();
            entry.is_current =
                entry.certificate.as_ref().is_some_and(|certificate| deployed.contains(&certificate.instance));
            entry.external_providers = built.map(|built| external_providers(&built.plan)).unwrap_or_default();
        }
        let hosts = Hosts::read(&drivers.paths().registry());
        Self { instances, worker_access: WorkerAccess::Direct(releases, drivers), daemon_key, hosts }
    }

    /// Replaces the published status of the followed hosts.
    pub(crate) fn with_hosts(self, hosts: Hosts) -> Self {
        Self { hosts, ..self }
    }

    /// Returns the status of the instances of one target, or of all targets. Probes only those and their transitive
    /// providers, and reuses recent results.
    pub(crate) fn check_readiness(&self, prober: &Prober, target: Option<&Name>) -> Vec<InstanceStatus> {
        let is_selected = |entry: &Name| target.is_none_or(|target| entry == target);
        let selected = || self.instances.iter().filter(|entry| is_selected(&entry.spec.target));
        let mut targets = self.transitive_providers(selected().flat_map(|entry| &entry.spec.dependencies));
        targets.extend(selected().map(|entry| &entry.spec.target));
        let (_, mut statuses) = self.probe(prober, &targets, &BTreeMap::new());
        statuses.retain(|entry| is_selected(&entry.target));
        statuses
    }

    /// Resolves the required dependencies in a release's configuration.
    pub(crate) fn resolve(&self, prober: &Prober, plan: &Plan) -> Vec<ResolvedDependency> {
        let (mut dependencies, external) = (instance::dependencies(plan), external_providers(plan));
        dependencies.retain(is_required);
        let (observed, statuses) = self.probe(prober, &self.transitive_providers(&dependencies), &external);
        let offers = offers(&self.instances, &statuses);
        ResolvedDependency::resolve_all(plan.target(), &dependencies, &external, &offers, &observed, &self.hosts)
    }

    fn probe(
        &self,
        prober: &Prober,
        targets: &BTreeSet<&Name>,
        extra_providers: &BTreeMap<Dependency, ExternalProvider>,
    ) -> (Observations, Vec<InstanceStatus>) {
        let instances = &self.instances;
        let involved: Vec<&RegisteredInstance> =
            instances.iter().filter(|entry| targets.contains(&entry.spec.target)).collect();
        let external = involved
            .iter()
            .flat_map(|entry| entry.external_providers.values())
            .chain(extra_providers.values())
            .collect();
        let observed = prober.observe(instances, &involved, &external, &|entry| self.connect_probe_socket(entry));
        let statuses = readiness::check_readiness(instances, &observed, &self.hosts, &self.daemon_key, unix_millis());
        (observed, statuses)
    }

    /// Connects to a service without a route.
    fn connect_probe_socket(&self, entry: &RegisteredInstance) -> Result<UnixStream, String> {
        let ProcessSpec { target, release, .. } = &entry.spec;
        // The certificate ("activation") is published once the process has been seen running.
        let certificate = entry.certificate.as_ref().ok_or("it has no activation")?;
        let (releases, drivers) = match self.worker_access {
            WorkerAccess::Direct(releases, drivers) => (releases, drivers),
            WorkerAccess::Relayed(registry) => {
                return relay::connect(registry, target, &certificate.instance)
                    .map_err(|error| format!("cannot reach the daemon's relay: {error}"));
            }
        };
        let built = releases.get(target, release).map_err(|error| runtime::error_chain(&error))?;
        let connection = drivers.connect_probe_socket(built.plan.binding(), &certificate.instance);
        connection.map_err(|error| runtime::error_chain(&*error))
    }

    /// Returns the targets that may provide these dependencies, directly or transitively.
    fn transitive_providers<'s>(
        &'s self,
        dependencies: impl IntoIterator<Item = &'s Dependency>,
    ) -> BTreeSet<&'s Name> {
        let mut involved = BTreeSet::new();
        let mut pending: Vec<&Dependency> = dependencies.into_iter().collect();
        while let Some(dependency) = pending.pop() {
            for entry in self.instances.iter().filter(|entry| entry.is_current) {
                let provides = entry.spec.capabilities.iter().any(|offered| satisfies(offered, dependency));
                if provides && involved.insert(&entry.spec.target) {
                    pending.extend(entry.spec.dependencies.iter().filter(|dependency| is_required(dependency)));
                }
            }
        }
        involved
    }
}

/// Reads the instances from the registry alone.
fn read_instances(registry_records: &Snapshot) -> Vec<RegisteredInstance> {
    // Earlier formats keyed records by target. Those are ignored.
    let selected = registry_records.list::<ProcessSpec>().records.into_iter().filter(|(key, spec)| *key == spec.key());
    let instance = |(key, spec): (String, ProcessSpec)| {
        let certificate: Option<InstanceCertificate> = registry_records.get(&key).ok().flatten();
        let context: InstanceContext = registry_records.get(&key).ok().flatten().unwrap_or_default();
        RegisteredInstance {
            // Whether this instance is the one in service.
            is_current: certificate
                .as_ref()
                .is_some_and(|certificate| context.current_instance == Some(certificate.instance)),
            // The instance's exclusive right to write the service's data.
            lease: registry_records.get::<Lease>(&key).ok().flatten(),
            // The service's public key.
            anchor: registry_records.get(&TrustAnchor::key(&spec.target)).ok().flatten(),
            external_providers: context.external.into_iter().collect(),
            certificate,
            spec,
        }
    };
    selected.map(instance).collect()
}

/// Formats the status of each instance as text or JSON. The output calls instances "incarnations".
pub(crate) fn catalogue(statuses: &[InstanceStatus], as_json: bool) -> String {
    if as_json {
        let text = serde_json::to_string_pretty(&serde_json::json!({ "incarnations": statuses }));
        return text.expect("the catalogue is serializable") + "\n";
    }
    if statuses.is_empty() {
        "No incarnations are published.\n".to_owned()
    } else {
        statuses.iter().map(ToString::to_string).collect()
    }
}

/// Returns the external provider that the binding assigns to each external dependency.
pub(crate) fn external_providers(plan: &Plan) -> BTreeMap<Dependency, ExternalProvider> {
    let external = &plan.binding().external_capabilities;
    let resolve = |dependency: Dependency| {
        let matches = |configured: &&ExternalCapability| {
            Some(&configured.provider_id) == dependency.provider.as_ref()
                && configured.capability == dependency.capability
        };
        let configured = external.iter().find(matches)?;
        let health_path = configured.health_path.as_ref().map(ToString::to_string);
        Some((dependency, ExternalProvider { endpoint: configured.endpoint.to_string(), health_path }))
    };
    let dependencies = instance::dependencies(plan).into_iter();
    dependencies
        .filter(|dependency| dependency.kind == DependencyKind::ExternalOperatorBinding)
        .filter_map(resolve)
        .collect()
}
