//! Selects the provider whose endpoint a new process gets, and lists the services that this host offers to others.

use super::{CAPABILITY, Prober, Registry, UnresolvedReason, offers, presence, providers, satisfies};
use crate::fleet::status::ServiceStatus;
use idunn_runtime::{Capability, Dependency, DependencyKind, Digest, Name, ProcessSpec};
use std::collections::BTreeMap;

/// The `provider_authority` of a provider that Idunn runs.
const MANAGED_AUTHORITY: &str = "managed-incarnation";

/// A provider on this host or on another.
pub(crate) struct Provider {
    pub(crate) name: Name,
    /// The digest of its `ProcessSpec`.
    pub(crate) expected: Digest,
    pub(crate) endpoint: Option<String>,
}

impl Provider {
    /// Returns the provider that `spec` has for the interface of `dependency`.
    pub(crate) fn assigned_in(spec: &ProcessSpec, dependency: &Dependency) -> Option<Self> {
        let assigned = spec.dependencies.iter().find(|assigned| assigned.interface() == dependency.interface())?;
        Some(Self {
            name: assigned.provider.clone()?,
            expected: assigned.provider_expected?,
            endpoint: assigned.provider_endpoint.clone(),
        })
    }

    pub(crate) fn assign_to(self, dependency: &Dependency) -> Dependency {
        Dependency {
            provider: Some(self.name),
            provider_authority: Some(MANAGED_AUTHORITY.parse().expect("the literal is a valid name")),
            provider_expected: Some(self.expected),
            provider_endpoint: self.endpoint,
            ..dependency.clone()
        }
    }
}

impl Registry<'_> {
    /// Returns a ready provider: `preferred` if possible, and otherwise one on this host if it has any.
    pub(crate) fn ready_provider(
        &self,
        prober: &Prober,
        consumer: &Name,
        dependency: &Dependency,
        preferred: Option<&Name>,
    ) -> Option<Provider> {
        let mut remote = self.hosts.providers(dependency).unwrap_or_default();
        if let Some(index) = remote.iter().position(|provider| Some(&provider.name) == preferred) {
            return Some(remote.swap_remove(index));
        }
        let (_, statuses) = self.probe(prober, &self.transitive_providers([dependency]), &BTreeMap::new());
        let offers = offers(&self.instances, &statuses);
        let ready = match providers(dependency, consumer, &offers) {
            Ok(ready) => ready,
            Err(UnresolvedReason::NotReady(_)) => return None,
            Err(_) => return remote.into_iter().next(),
        };
        let is_available = |target: &Name| ready.contains(&target) && !self.is_taken(target, consumer, dependency);
        self.local_provider(dependency, |target| Some(target) == preferred && is_available(target))
            .or_else(|| self.local_provider(dependency, is_available))
            .or_else(|| self.local_provider(dependency, |target| ready.contains(&target)))
    }

    /// Whether another consumer uses `provider`, and one of the two dependencies is `private`.
    fn is_taken(&self, provider: &Name, consumer: &Name, dependency: &Dependency) -> bool {
        let others = self.instances.iter().map(|instance| &instance.spec).filter(|spec| spec.target != *consumer);
        others.flat_map(|spec| &spec.dependencies).any(|other| {
            other.provider.as_ref() == Some(provider)
                && other.interface() == dependency.interface()
                && [other.kind, dependency.kind].contains(&DependencyKind::Private)
        })
    }

    /// Returns the first admitted provider on this host that `is_eligible`.
    pub(crate) fn local_provider(
        &self,
        dependency: &Dependency,
        is_eligible: impl Fn(&Name) -> bool,
    ) -> Option<Provider> {
        let spec = self.current_specs().find(|spec| {
            is_eligible(&spec.target) && spec.capabilities.iter().any(|offered| satisfies(offered, dependency))
        })?;
        let mut endpoint = spec.route.as_ref().map(|route| route.stable_endpoint.replace("//0.0.0.0:", "//127.0.0.1:"));
        if presence::is_rendezvous(dependency.interface()) {
            // `idunn odin` serves RUDP on the port number of its HTTP route.
            endpoint = endpoint.map(|endpoint| endpoint.replace("http://", "rudp://"));
        }
        Some(Provider { name: spec.target.clone(), expected: spec.digest(), endpoint })
    }

    /// Probes the services, and returns the status that other hosts get.
    pub(crate) fn service_statuses(&self, prober: &Prober) -> Vec<ServiceStatus> {
        let targets = self.current_specs().map(|spec| &spec.target).collect();
        let (_, statuses) = self.probe(prober, &targets, &BTreeMap::new());
        let current = self.instances.iter().zip(statuses).filter(|(instance, _)| instance.is_current);
        let services = current.map(|(instance, status)| ServiceStatus {
            target: status.target.clone(),
            expected: status.expected,
            stable_endpoint: instance.spec.route.as_ref().map(|route| route.stable_endpoint.clone()),
            capabilities: status.capabilities.iter().filter(|offered| self.is_shared(offered)).cloned().collect(),
            present: status.is_verified,
            healthy: status.failed_checks.iter().all(|check| check.code.starts_with("dependency-")),
            problem: status.failed_checks.first().map(ToString::to_string),
        });
        services.collect()
    }

    /// Whether other hosts may use a capability. Odin verifies only the processes of its own host.
    fn is_shared(&self, offered: &Capability) -> bool {
        let mut dependencies = self.current_specs().flat_map(|spec| &spec.dependencies);
        offered.capability.as_str() != CAPABILITY
            && !dependencies
                .any(|dependency| dependency.kind == DependencyKind::Private && satisfies(offered, dependency))
    }

    fn current_specs(&self) -> impl Iterator<Item = &ProcessSpec> {
        self.instances.iter().filter(|instance| instance.is_current).map(|instance| &instance.spec)
    }
}
