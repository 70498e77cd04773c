//! Checks the dependencies of a deployment, and assigns a provider to each when a process starts.

use super::shared::{BoxError, Daemon};
use crate::build::BuiltRelease;
use crate::fleet::hosts::can_cross_hosts;
use crate::odin::{self, Provider, Registry, presence};
use crate::release::instance;
use crate::state::restore_point::Records;
use idunn_promotion::{TargetState, UnmetDependency};
use idunn_runtime::{Dependency, DependencyKind, Digest, IdentityBundle, Name, ProcessSpec, Startup};

impl Daemon {
    /// Returns a release's unmet dependencies, and its conflicts with other targets and other hosts.
    pub(super) fn unmet_dependencies(
        &self,
        state: &TargetState,
        built: &BuiltRelease,
    ) -> Result<Vec<UnmetDependency>, BoxError> {
        let hosts = self.hosts.lock().clone();
        let mut missing = self.conflicts(&built.plan)?;
        missing.extend(self.claim_conflicts(state, &hosts));
        let mut required = instance::dependencies(&built.plan);
        required.retain(odin::is_required);
        if required.is_empty() {
            // A target without dependencies must be deployable even if the registry is unreadable.
            return Ok(missing);
        }
        let is_only_host = self.fleet_config().is_ok_and(|config| config.hosts.is_empty());
        let registry = self.registry()?.with_hosts(hosts.clone());
        for (dependency, resolved) in required.iter().zip(registry.resolve(&self.prober, &built.plan)) {
            for (name, host) in &hosts.by_name {
                if resolved.providers.iter().any(|provider| provider.as_str().starts_with(&format!("{name}:"))) {
                    self.pending_reports.add_host(state, name, host);
                }
            }
            let is_rendezvous = presence::is_rendezvous(dependency.interface());
            let reason = match &resolved.unresolved_reason {
                Some(reason) => Some(reason.to_string()),
                None if is_rendezvous => rendezvous_problem(&registry, dependency, &resolved.providers),
                None => None,
            };
            let Some(reason) = reason else { continue };
            // A process learns the endpoint only when it starts.
            let needs_endpoint = is_rendezvous
                || (!is_only_host && can_cross_hosts(dependency))
                || instance::cultlib::is_used_by(&built.plan);
            missing.push(UnmetDependency {
                before_start: dependency.startup == Startup::BeforeStart || needs_endpoint,
                reason: format!(
                    "it needs {} as {} {}: {reason}",
                    dependency.capability, dependency.schema, dependency.compatibility
                ),
                help: resolved.unresolved_reason.as_ref().and_then(odin::UnresolvedReason::help),
                capability: dependency.capability.clone(),
            });
        }
        Ok(missing)
    }

    /// Records the providers in `spec`. Prefers a ready provider, then that of the previous process, then any on this
    /// host. It cannot fail and contacts no other host, so that it never blocks crash recovery.
    ///
    /// Crash recovery, backups and restores keep the previous provider, because another may have other data.
    pub(super) fn assign_providers(&self, state: &TargetState, instance: &Digest, spec: &mut ProcessSpec) {
        if spec.dependencies.is_empty() {
            return;
        }
        let registry = self.registry().ok();
        let previous = state.current.and_then(|current| {
            IdentityBundle::read(&self.options.paths.instance(&state.target, &current.backend.instance)).ok()
        });
        let records = Records::of(&self.options.paths, &state.target);
        let may_change = state.deployment.as_ref().is_some_and(|deployment| {
            deployment.instance == *instance && matches!(records.request(&deployment.id), Ok(None))
        });
        let assign = |dependency: &Dependency| {
            if dependency.kind == DependencyKind::ExternalOperatorBinding {
                return dependency.clone();
            }
            let assigned = previous.as_ref().and_then(|bundle| Provider::assigned_in(&bundle.spec, dependency));
            let assigned = match assigned {
                Some(assigned) if !may_change => {
                    // A local provider may have been deployed again.
                    let updated = registry
                        .as_ref()
                        .and_then(|registry| registry.local_provider(dependency, |target| *target == assigned.name));
                    return updated.unwrap_or(assigned).assign_to(dependency);
                }
                other => other,
            };
            let preferred = assigned.as_ref().map(|provider| &provider.name);
            let ready = registry
                .as_ref()
                .and_then(|registry| registry.ready_provider(&self.prober, &state.target, dependency, preferred));
            let provider = ready
                .or(assigned)
                .or_else(|| registry.as_ref()?.local_provider(dependency, |target| *target != state.target));
            provider.map_or_else(|| dependency.clone(), |provider| provider.assign_to(dependency))
        };
        spec.dependencies = spec.dependencies.iter().map(assign).collect();
    }
}

/// Checks that Odin accepts an RUDP session, which a health check over HTTP does not show.
fn rendezvous_problem(registry: &Registry<'_>, dependency: &Dependency, ready: &[Name]) -> Option<String> {
    let Provider { name, endpoint, .. } = registry.local_provider(dependency, |target| ready.contains(target))?;
    let error = presence::connect(endpoint.as_deref().unwrap_or_default()).err()?;
    Some(format!("{name} does not answer over RUDP: {error}; see `idunn logs {name}`"))
}
