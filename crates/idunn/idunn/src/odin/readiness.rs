//! Determines the status of each process (instance) in the service discovery registry, from the results of probes.
//!
//! An instance is *verified* ("present" in the output) once its signed health report matches the spec and certificate
//! that the daemon published for it. It is *ready* once it is also healthy, its required dependencies are ready, and,
//! if it writes data, it holds the write lease that allows this.
//!
//! The output also calls the certificate an "activation", a health report a "presence", and the instance that is in
//! service "admitted".

use super::presence;
use super::providers::{Offer, UnresolvedReason, is_required, providers};
use super::types::{
    ExternalProvider, InstanceStatus, Observations, ProbeResponse, RegisteredInstance, ResolvedDependency,
};
use crate::fleet::hosts::Hosts;
use crate::util::text::sanitize;
use idunn_runtime::{
    Capability, Dependency, DependencyKind, FailedCheck, Health, InstanceCertificate, Lease, Limits, Name, ProcessSpec,
    PublicKey, ReportVerifier,
};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

// The codes of failed checks, which are part of the JSON output.
const LEASE_CHECK: &str = "projected-write-lease";
const CERTIFICATE_MISSING_CHECK: &str = "activation-missing";
const CERTIFICATE_ISSUER_CHECK: &str = "activation-issuer";
const HEALTH_REPORT_MISSING_CHECK: &str = "signed-presence-missing";

/// Compares the published instances with the probe results and the providers on other hosts. This is a pure function.
pub(super) fn check_readiness(
    instances: &[RegisteredInstance],
    observed: &Observations,
    hosts: &Hosts,
    daemon_key: &PublicKey,
    now: u64,
) -> Vec<InstanceStatus> {
    let mut statuses: Vec<InstanceStatus> =
        instances.iter().map(|instance| instance.own_status(observed, daemon_key, now)).collect();
    // Propagate unreadiness until a fixed point, so that healthy services in a dependency cycle stay ready.
    loop {
        let offers = offers(instances, &statuses);
        let has_unmet_dependency = |instance: &RegisteredInstance| {
            let mut required = instance.spec.dependencies.iter().filter(|dependency| is_required(dependency));
            required.any(|dependency| {
                resolve(dependency, &instance.spec.target, &instance.external_providers, &offers, observed, hosts)
                    .is_err()
            })
        };
        let unready: Vec<usize> = (0..instances.len())
            .filter(|index| statuses[*index].ready && has_unmet_dependency(&instances[*index]))
            .collect();
        if unready.is_empty() {
            break;
        }
        unready.into_iter().for_each(|index| statuses[index].ready = false);
    }
    let offers = offers(instances, &statuses);
    let resolved: Vec<Vec<ResolvedDependency>> = instances
        .iter()
        .map(|instance| {
            ResolvedDependency::resolve_all(
                &instance.spec.target,
                &instance.spec.dependencies,
                &instance.external_providers,
                &offers,
                observed,
                hosts,
            )
        })
        .collect();
    // Report each required dependency without a provider as a failed check.
    for (status, resolved) in statuses.iter_mut().zip(resolved) {
        let required =
            resolved.iter().enumerate().filter(|(_, dependency)| dependency.kind != DependencyKind::Optional);
        status.failed_checks.extend(required.filter_map(|(index, dependency)| {
            let reason = dependency.unresolved_reason.as_ref()?.to_string();
            Some(failed_check(
                &format!("dependency-{index:03}-provider"),
                dependency.capability.to_string(),
                Some(reason),
            ))
        }));
        status.dependencies = resolved;
    }
    statuses
}

/// Returns the capabilities and readiness of the current instances.
pub(crate) fn offers<'a>(instances: &'a [RegisteredInstance], statuses: &[InstanceStatus]) -> Vec<Offer<'a>> {
    let deployed = instances.iter().zip(statuses).filter(|(instance, _)| instance.is_current);
    let offer = |(instance, status): (&'a RegisteredInstance, &InstanceStatus)| Offer {
        target: &instance.spec.target,
        capabilities: &instance.spec.capabilities,
        dependencies: &instance.spec.dependencies,
        ready: status.ready,
    };
    deployed.map(offer).collect()
}

/// Returns the ready providers of a dependency. One that Idunn does not run must have passed its health check.
fn resolve(
    dependency: &Dependency,
    consumer: &Name,
    external: &BTreeMap<Dependency, ExternalProvider>,
    offers: &[Offer<'_>],
    observed: &Observations,
    hosts: &Hosts,
) -> Result<Vec<Name>, UnresolvedReason> {
    if dependency.kind != DependencyKind::ExternalOperatorBinding {
        return resolve_managed(dependency, consumer, offers, hosts);
    }
    let provider = dependency.provider.as_ref().ok_or(UnresolvedReason::NoProvider)?;
    // Match by interface, because the spec of a CultLib service has another `provider_authority`.
    let configured = external.iter().find(|(configured, _)| configured.interface() == dependency.interface());
    let health_check = configured.and_then(|(_, external)| observed.external_checks.get(external));
    match health_check {
        Some(Ok(())) => Ok(vec![provider.clone()]),
        Some(Err(reason)) => Err(UnresolvedReason::Outside { provider: provider.clone(), why: sanitize(reason) }),
        None => Err(UnresolvedReason::Outside { provider: provider.clone(), why: "it was not probed".to_owned() }),
    }
}

/// Returns the ready providers on this host, or else those on other hosts.
fn resolve_managed(
    dependency: &Dependency,
    consumer: &Name,
    offers: &[Offer<'_>],
    hosts: &Hosts,
) -> Result<Vec<Name>, UnresolvedReason> {
    let local_reason = match providers(dependency, consumer, offers) {
        Ok(local) => match &dependency.provider {
            Some(assigned) if !local.contains(&assigned) && hosts.has_assigned_provider(dependency) => {
                let why = "`idunn restart` the dependent to use the provider on this host".to_owned();
                UnresolvedReason::Outside { provider: assigned.clone(), why }
            }
            _ => return Ok(local.into_iter().cloned().collect()),
        },
        // A provider on another host may have other data, so it does not replace one that is restarting.
        Err(reason @ UnresolvedReason::NotReady(_)) if !hosts.has_assigned_provider(dependency) => return Err(reason),
        Err(reason) => reason,
    };
    match hosts.providers(dependency) {
        Ok(remote) => Ok(remote.into_iter().map(|provider| provider.name).collect()),
        Err(reason) if local_reason == UnresolvedReason::NoProvider => Err(reason),
        Err(_) => Err(local_reason),
    }
}

impl ResolvedDependency {
    /// Resolves each dependency of the target `consumer`, also with the providers on other hosts.
    pub(super) fn resolve_all(
        consumer: &Name,
        dependencies: &BTreeSet<Dependency>,
        external: &BTreeMap<Dependency, ExternalProvider>,
        offers: &[Offer<'_>],
        observed: &Observations,
        hosts: &Hosts,
    ) -> Vec<Self> {
        let resolve_one = |dependency: &Dependency| {
            let resolution = resolve(dependency, consumer, external, offers, observed, hosts);
            Self {
                kind: dependency.kind,
                capability: dependency.capability.clone(),
                schema: dependency.schema.clone(),
                compatibility: dependency.compatibility.clone(),
                minimum_capacity: dependency.minimum_capacity,
                startup: dependency.startup,
                // The reason that there is no provider.
                unresolved_reason: resolution.as_ref().err().cloned(),
                providers: resolution.unwrap_or_default(),
            }
        };
        dependencies.iter().map(resolve_one).collect()
    }
}

impl RegisteredInstance {
    /// Returns the status without regard to dependencies.
    fn own_status(&self, observed: &Observations, daemon_key: &PublicKey, now: u64) -> InstanceStatus {
        let ProcessSpec { target, release, source_revision, capabilities, .. } = &self.spec;
        let mut status = InstanceStatus {
            target: target.clone(),
            expected: self.spec.digest(),
            release: *release,
            revision: source_revision.clone(),
            is_current: self.is_current,
            instance: self.certificate.as_ref().map(|certificate| certificate.instance),
            is_verified: false,
            ready: false,
            health: None,
            capabilities: capabilities.clone(),
            dependencies: Vec::new(),
            failed_checks: Vec::new(),
        };
        let Some(certificate) = &self.certificate else {
            status.failed_checks.push(failed_check(CERTIFICATE_MISSING_CHECK, "a process that was seen to run", None));
            return status;
        };
        if !certificate.is_issued_by(daemon_key) {
            status.failed_checks.push(failed_check(CERTIFICATE_ISSUER_CHECK, "this Idunn", Some("another".to_owned())));
        }
        let mut detail = String::new();
        let not_probed = || Err("it was not probed".to_owned());
        match observed.responses.get(&certificate.digest()).cloned().unwrap_or_else(not_probed) {
            Ok(response) => {
                status.health = Some(response.report.state);
                // The first word is the nonce.
                detail.extend(response.report.detail.split_once(' ').map(|(_, text)| format!(" ({text})")));
                status.failed_checks.extend(self.verify(certificate, &response, now));
            }
            Err(reason) => {
                status.failed_checks.push(failed_check(HEALTH_REPORT_MISSING_CHECK, "a signed presence", Some(reason)));
            }
        }
        status.is_verified = status.failed_checks.iter().all(affects_only_readiness);
        if self.spec.needs_write_lease && self.lease_of(certificate).is_none() {
            status.failed_checks.push(failed_check(LEASE_CHECK, "one for this process", None));
        }
        if let Some(health) = status.health.filter(|health| *health != Health::Active) {
            status.failed_checks.push(failed_check("health", "active", Some(health_name(health).to_owned() + &detail)));
        }
        status.ready = status.failed_checks.is_empty();
        status
    }

    fn lease_of(&self, certificate: &InstanceCertificate) -> Option<&Lease> {
        self.lease.as_ref().filter(|lease| lease.activation == certificate.digest())
    }

    /// Verifies a health report and returns the failed checks.
    fn verify(&self, certificate: &InstanceCertificate, response: &ProbeResponse, now: u64) -> Vec<FailedCheck> {
        // The trust anchor is the service's public key.
        let Some(anchor) = &self.anchor else {
            return vec![failed_check("trust-anchor", "one for its presence", None)];
        };
        let verifier = ReportVerifier {
            expected: &self.spec,
            activation: certificate,
            anchor,
            lease: self.lease_of(certificate).map(Lease::digest),
            challenge: Some(&response.challenge),
            after_sequence: response.after_sequence,
            now,
            limits: Limits::default(),
        };
        let sanitized = |item: FailedCheck| FailedCheck { observed: item.observed.as_deref().map(sanitize), ..item };
        let verifier = if response.is_published() {
            ReportVerifier { challenge: None, limits: presence::limits(&response.report), ..verifier }
        } else {
            verifier
        };
        verifier.failed_checks(&response.report).into_iter().map(sanitized).collect()
    }

    /// Whether the response proves the identity of the process.
    pub(super) fn is_proved_by(&self, response: &ProbeResponse, now: u64) -> bool {
        let failed_checks = self.certificate.as_ref().map(|certificate| self.verify(certificate, response, now));
        failed_checks.is_some_and(|failed_checks| failed_checks.iter().all(affects_only_readiness))
    }
}

/// Whether a failed check affects only readiness, not identity.
fn affects_only_readiness(failed_check: &FailedCheck) -> bool {
    failed_check.code == LEASE_CHECK || failed_check.code.starts_with("expected-capability-")
}

fn failed_check(code: &str, expected: impl Into<String>, observed: Option<String>) -> FailedCheck {
    FailedCheck { code: code.to_owned(), expected: Some(expected.into()), observed: observed.as_deref().map(sanitize) }
}

fn health_name(health: Health) -> &'static str {
    match health {
        Health::Warming => "warming",
        Health::Active => "active",
        Health::Degraded => "degraded",
        Health::Failed => "failed",
    }
}

impl InstanceStatus {
    /// Whether the current process reports a lease that is not the published one.
    pub(crate) fn has_unpublished_lease(&self) -> bool {
        let is_other_lease = |check: &FailedCheck| check.code == LEASE_CHECK && check.observed.is_some();
        self.is_current && self.failed_checks.iter().any(is_other_lease)
    }
}

impl fmt::Display for InstanceStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = if self.is_current { "admitted" } else { "candidate" };
        let status = match (self.is_verified, self.ready) {
            (_, true) => "expected, present and ready",
            (true, false) => "expected and present, not ready",
            (false, false) => "expected, not present",
        };
        writeln!(f, "{} ({role}, commit {:.10}): {status}", self.target, self.revision)?;
        for Capability { capability, schema, compatibility, capacity } in &self.capabilities {
            writeln!(f, "  provides {capability} as {schema} {compatibility}, capacity {capacity}")?;
        }
        for dependency in &self.dependencies {
            let ResolvedDependency { capability, schema, compatibility, providers, .. } = dependency;
            let names: Vec<&str> = providers.iter().map(Name::as_str).collect();
            let resolution = dependency
                .unresolved_reason
                .as_ref()
                .map_or_else(|| format!("provided by {}", names.join(", ")), UnresolvedReason::to_string);
            let kind = if dependency.kind == DependencyKind::Optional { "can use" } else { "needs" };
            writeln!(f, "  {kind} {capability} as {schema} {compatibility}: {resolution}")?;
        }
        self.failed_checks.iter().try_for_each(|item| writeln!(f, "  mismatch in {item}"))
    }
}
