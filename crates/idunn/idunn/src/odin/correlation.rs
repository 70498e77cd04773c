//! Determines whether each incarnation (a deployed or candidate release) is expected, present and ready.
//!
//! An incarnation is *expected* once the daemon publishes it, *present* once its process proves its identity, and
//! *ready* once it is healthy and its required dependencies are ready.
//!
//! A process proves its identity with a *presence*, a signed reply to a probe (challenge). The reply must match the
//! *activation*, the daemon's record of that process start, and each mismatch is a *disagreement*. *Admitted* means
//! currently deployed. The *write lease* lets one process at a time write a service's data.

use super::providers::{Offer, UnresolvedReason, is_required, providers};
use crate::store::brakes::sanitize;
use idunn_runtime::{
    Activation, Capability, Challenge, Dependency, DependencyKind, Digest, Disagreement, Evidence, Expected, Health,
    Lease, Limits, Name, Presence, PublicKey, Startup, TrustAnchor,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// One incarnation, as Idunn publishes it.
#[derive(Clone, Debug)]
pub struct Incarnation {
    /// The expected identity.
    pub expected: Expected,
    /// The activation record, once the workload driver has observed the process.
    pub activation: Option<Activation>,
    /// The write lease of that process.
    pub lease: Option<Lease>,
    /// The key that must sign its presence responses.
    pub anchor: Option<TrustAnchor>,
    /// Whether the process is admitted. Otherwise it is a candidate, and provides no capabilities yet.
    pub admitted: bool,
    /// The external provider of each external dependency.
    pub outside: BTreeMap<Dependency, ExternalProvider>,
}

/// A provider that Idunn does not manage, as configured in the binding.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ExternalProvider {
    /// `http://` or `tcp://`, an address and a port.
    pub endpoint: String,
    /// The path of its HTTP health check.
    pub health_path: Option<String>,
}

/// A process's response to a presence challenge.
#[derive(Clone, Debug)]
pub struct PresenceResponse {
    /// The signed response.
    pub presence: Presence,
    /// The challenge that was sent.
    pub challenge: Challenge,
    /// The highest sequence number seen earlier for this activation, or 0 if none is known.
    pub after_sequence: u64,
}

/// The results of a round of probes.
#[derive(Clone, Debug, Default)]
pub struct Observations {
    /// Presence responses, by activation digest.
    pub heard: BTreeMap<Digest, Result<PresenceResponse, String>>,
    /// Health check results of external providers.
    pub reached: BTreeMap<ExternalProvider, Result<(), String>>,
}

/// The status of one incarnation.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Correlation {
    /// The target.
    pub target: Name,
    /// The digest of the expected identity, which distinguishes the incarnations of a target.
    pub expected: Digest,
    /// Its release.
    pub release: Digest,
    /// The commit that the release was built from.
    pub revision: String,
    /// Whether it is admitted to serve; otherwise it is a candidate.
    pub admitted: bool,
    /// The instance ID, once the process has been observed.
    pub instance: Option<Digest>,
    /// Whether the process has proved its identity.
    pub present: bool,
    /// Whether the process is healthy, has no disagreements, and all its required dependencies are ready.
    pub ready: bool,
    /// The health that the process reports.
    pub health: Option<Health>,
    /// The capabilities that it provides.
    pub capabilities: BTreeSet<Capability>,
    /// Its dependencies and their providers.
    pub dependencies: Vec<Resolved>,
    /// All differences between the expected and the observed state.
    pub disagreements: Vec<Disagreement>,
}

/// A dependency and its current providers.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Resolved {
    /// The kind of dependency.
    pub kind: DependencyKind,
    /// The name of the capability.
    pub capability: Name,
    /// The schema of its interface.
    pub schema: Name,
    /// The version of the schema.
    pub compatibility: String,
    /// The minimum capacity of a provider.
    pub minimum_capacity: u32,
    /// When the provider must be ready.
    pub startup: Startup,
    /// The providers that are ready.
    pub providers: Vec<Name>,
    /// The reason that there is no provider.
    pub lacks: Option<UnresolvedReason>,
}

/// Compares the published incarnations with the probe results. This is a pure function.
#[must_use]
pub fn correlate(
    incarnations: &[Incarnation],
    observed: &Observations,
    daemon_key: &PublicKey,
    now: u64,
) -> Vec<Correlation> {
    let mut correlations: Vec<Correlation> =
        incarnations.iter().map(|incarnation| incarnation.own_status(observed, daemon_key, now)).collect();
    // Propagate unreadiness until a fixed point, so that healthy services in a dependency cycle stay ready.
    loop {
        let offers = offers(incarnations, &correlations);
        let has_unmet_dependency = |incarnation: &Incarnation| {
            let mut required = incarnation.expected.dependencies.iter().filter(|dependency| is_required(dependency));
            required.any(|dependency| {
                resolve(dependency, &incarnation.expected.target, &incarnation.outside, &offers, observed).is_err()
            })
        };
        let unready: Vec<usize> = (0..incarnations.len())
            .filter(|index| correlations[*index].ready && has_unmet_dependency(&incarnations[*index]))
            .collect();
        if unready.is_empty() {
            break;
        }
        unready.into_iter().for_each(|index| correlations[index].ready = false);
    }
    let offers = offers(incarnations, &correlations);
    let resolved: Vec<Vec<Resolved>> = incarnations
        .iter()
        .map(|incarnation| {
            Resolved::all(
                &incarnation.expected.target,
                &incarnation.expected.dependencies,
                &incarnation.outside,
                &offers,
                observed,
            )
        })
        .collect();
    for (correlation, resolved) in correlations.iter_mut().zip(resolved) {
        let required =
            resolved.iter().enumerate().filter(|(_, dependency)| dependency.kind != DependencyKind::Optional);
        correlation.disagreements.extend(required.filter_map(|(index, dependency)| {
            let reason = dependency.lacks.as_ref()?.to_string();
            Some(disagreement(
                &format!("dependency-{index:03}-provider"),
                dependency.capability.to_string(),
                Some(reason),
            ))
        }));
        correlation.dependencies = resolved;
    }
    correlations
}

/// Returns the capabilities and readiness of the admitted incarnations.
#[must_use]
pub fn offers<'a>(incarnations: &'a [Incarnation], correlations: &[Correlation]) -> Vec<Offer<'a>> {
    let admitted = incarnations.iter().zip(correlations).filter(|(incarnation, _)| incarnation.admitted);
    let offer = |(incarnation, status): (&'a Incarnation, &Correlation)| Offer {
        target: &incarnation.expected.target,
        capabilities: &incarnation.expected.capabilities,
        dependencies: &incarnation.expected.dependencies,
        ready: status.ready,
    };
    admitted.map(offer).collect()
}

fn resolve<'a>(
    dependency: &'a Dependency,
    consumer: &Name,
    external: &BTreeMap<Dependency, ExternalProvider>,
    offers: &[Offer<'a>],
    observed: &Observations,
) -> Result<Vec<&'a Name>, UnresolvedReason> {
    if dependency.kind != DependencyKind::ExternalOperatorBinding {
        return providers(dependency, consumer, offers);
    }
    let provider = dependency.provider.as_ref().ok_or(UnresolvedReason::Nobody)?;
    let health_check = external.get(dependency).and_then(|external| observed.reached.get(external));
    match health_check {
        Some(Ok(())) => Ok(vec![provider]),
        Some(Err(reason)) => Err(UnresolvedReason::Outside { provider: provider.clone(), why: sanitize(reason) }),
        None => Err(UnresolvedReason::Outside { provider: provider.clone(), why: "it was not probed".to_owned() }),
    }
}

impl Resolved {
    /// Resolves each dependency of the target `consumer`.
    #[must_use]
    pub fn all(
        consumer: &Name,
        dependencies: &BTreeSet<Dependency>,
        external: &BTreeMap<Dependency, ExternalProvider>,
        offers: &[Offer<'_>],
        observed: &Observations,
    ) -> Vec<Self> {
        let resolve_one = |dependency: &Dependency| {
            let resolution = resolve(dependency, consumer, external, offers, observed);
            Self {
                kind: dependency.kind,
                capability: dependency.capability.clone(),
                schema: dependency.schema.clone(),
                compatibility: dependency.compatibility.clone(),
                minimum_capacity: dependency.minimum_capacity,
                startup: dependency.startup,
                lacks: resolution.as_ref().err().cloned(),
                providers: resolution.unwrap_or_default().into_iter().cloned().collect(),
            }
        };
        dependencies.iter().map(resolve_one).collect()
    }
}

impl Incarnation {
    /// Returns the status without regard to dependencies.
    fn own_status(&self, observed: &Observations, daemon_key: &PublicKey, now: u64) -> Correlation {
        let Expected { target, release, source_revision, capabilities, .. } = &self.expected;
        let mut status = Correlation {
            target: target.clone(),
            expected: self.expected.digest(),
            release: *release,
            revision: source_revision.clone(),
            admitted: self.admitted,
            instance: self.activation.as_ref().map(|activation| activation.instance),
            present: false,
            ready: false,
            health: None,
            capabilities: capabilities.clone(),
            dependencies: Vec::new(),
            disagreements: Vec::new(),
        };
        let Some(activation) = &self.activation else {
            status.disagreements.push(disagreement("activation-missing", "a process that was seen to run", None));
            return status;
        };
        if !activation.is_issued_by(daemon_key) {
            status.disagreements.push(disagreement("activation-issuer", "this Idunn", Some("another".to_owned())));
        }
        let mut detail = String::new();
        let not_probed = || Err("it was not probed".to_owned());
        match observed.heard.get(&activation.digest()).cloned().unwrap_or_else(not_probed) {
            Ok(response) => {
                status.health = Some(response.presence.state);
                // The first word is the nonce.
                detail.extend(response.presence.detail.split_once(' ').map(|(_, text)| format!(" ({text})")));
                status.disagreements.extend(self.verify(activation, &response, now));
            }
            Err(reason) => {
                status.disagreements.push(disagreement("signed-presence-missing", "a signed presence", Some(reason)));
            }
        }
        status.present = status.disagreements.iter().all(affects_only_readiness);
        if self.expected.needs_write_lease && self.lease_of(activation).is_none() {
            status.disagreements.push(disagreement("projected-write-lease", "one for this process", None));
        }
        if let Some(health) = status.health.filter(|health| *health != Health::Active) {
            status.disagreements.push(disagreement("health", "active", Some(health_name(health).to_owned() + &detail)));
        }
        status.ready = status.disagreements.is_empty();
        status
    }

    fn lease_of(&self, activation: &Activation) -> Option<&Lease> {
        self.lease.as_ref().filter(|lease| lease.activation == activation.digest())
    }

    /// Verifies a presence response and returns the disagreements.
    fn verify(&self, activation: &Activation, response: &PresenceResponse, now: u64) -> Vec<Disagreement> {
        let Some(anchor) = &self.anchor else {
            return vec![disagreement("trust-anchor", "one for its presence", None)];
        };
        let evidence = Evidence {
            expected: &self.expected,
            activation,
            anchor,
            lease: self.lease_of(activation).map(Lease::digest),
            challenge: Some(&response.challenge),
            after_sequence: response.after_sequence,
            now,
            limits: Limits::default(),
        };
        let sanitized = |item: Disagreement| Disagreement { observed: item.observed.as_deref().map(sanitize), ..item };
        evidence.failed_checks(&response.presence).into_iter().map(sanitized).collect()
    }

    /// Whether the response proves the identity of the process.
    pub(super) fn is_proved_by(&self, response: &PresenceResponse, now: u64) -> bool {
        let failed_checks = self.activation.as_ref().map(|activation| self.verify(activation, response, now));
        failed_checks.is_some_and(|failed_checks| failed_checks.iter().all(affects_only_readiness))
    }
}

/// Whether a disagreement affects only readiness, not identity.
fn affects_only_readiness(disagreement: &Disagreement) -> bool {
    disagreement.code == "projected-write-lease" || disagreement.code.starts_with("expected-capability-")
}

fn disagreement(code: &str, expected: impl Into<String>, observed: Option<String>) -> Disagreement {
    Disagreement { code: code.to_owned(), expected: Some(expected.into()), observed: observed.as_deref().map(sanitize) }
}

fn health_name(health: Health) -> &'static str {
    match health {
        Health::Warming => "warming",
        Health::Active => "active",
        Health::Degraded => "degraded",
        Health::Failed => "failed",
    }
}

impl fmt::Display for Correlation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = if self.admitted { "admitted" } else { "candidate" };
        let status = match (self.present, self.ready) {
            (_, true) => "expected, present and ready",
            (true, false) => "expected and present, not ready",
            (false, false) => "expected, not present",
        };
        writeln!(f, "{} ({role}, commit {:.10}): {status}", self.target, self.revision)?;
        for Capability { capability, schema, compatibility, capacity } in &self.capabilities {
            writeln!(f, "  provides {capability} as {schema} {compatibility}, capacity {capacity}")?;
        }
        for dependency in &self.dependencies {
            let Resolved { capability, schema, compatibility, providers, .. } = dependency;
            let names: Vec<&str> = providers.iter().map(Name::as_str).collect();
            let resolution = dependency
                .lacks
                .as_ref()
                .map_or_else(|| format!("provided by {}", names.join(", ")), UnresolvedReason::to_string);
            let kind = if dependency.kind == DependencyKind::Optional { "can use" } else { "needs" };
            writeln!(f, "  {kind} {capability} as {schema} {compatibility}: {resolution}")?;
        }
        self.disagreements.iter().try_for_each(|item| writeln!(f, "  mismatch in {item}"))
    }
}
