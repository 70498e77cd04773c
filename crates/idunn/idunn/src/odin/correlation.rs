//! The three truths of each incarnation: expected, present and ready, and everything in which they disagree.
//!
//! What was configured only ever makes something expected. Present is what proved itself, and ready what can do its work.

use super::providers::{Lack, Offer, is_required, providers};
use crate::stops::plain;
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
    /// What was sealed.
    pub expected: Expected,
    /// The process of it that the workload driver saw.
    pub activation: Option<Activation>,
    /// The write lease of that process.
    pub lease: Option<Lease>,
    /// Whose signature its answers must have.
    pub anchor: Option<TrustAnchor>,
    /// Whether the process is admitted to serve. Any other is a candidate, and provides nothing yet.
    pub admitted: bool,
    /// How its providers outside of Idunn are looked at.
    pub outside: BTreeMap<Dependency, Outside>,
}

/// A provider outside of Idunn, as the operator bound it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Outside {
    /// Where it is: `http://` or `tcp://`, an address and a port.
    pub endpoint: String,
    /// The path at which it tells its health.
    pub health_path: Option<String>,
}

/// What a process said when it was asked.
#[derive(Clone, Debug)]
pub struct Heard {
    /// Its presence.
    pub presence: Presence,
    /// The question.
    pub challenge: Challenge,
    /// The highest sequence number that was known of this start before; 0 when none was, or when that was forgotten.
    pub after_sequence: u64,
}

/// What was found out by asking; why not, where nothing was.
#[derive(Clone, Debug, Default)]
pub struct Observations {
    /// Of processes, by the digests of their activations.
    pub heard: BTreeMap<Digest, Result<Heard, String>>,
    /// Of providers outside of Idunn.
    pub reached: BTreeMap<Outside, Result<(), String>>,
}

/// What is true of one incarnation.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Correlation {
    /// The target.
    pub target: Name,
    /// What is expected: the digest of that record, which tells incarnations of a target apart.
    pub expected: Digest,
    /// Its release.
    pub release: Digest,
    /// The commit that it was made from.
    pub revision: String,
    /// Whether it is admitted to serve; otherwise it is a candidate.
    pub admitted: bool,
    /// Its process, once that was seen.
    pub instance: Option<Digest>,
    /// Whether that process has proved what it is.
    pub present: bool,
    /// Whether it can do its work: it says so, nothing disagrees, and what it requires is ready.
    pub ready: bool,
    /// What it says of its health.
    pub health: Option<Health>,
    /// What it provides.
    pub capabilities: BTreeSet<Capability>,
    /// What it needs, and who provides that.
    pub dependencies: Vec<Resolved>,
    /// Everything that is not as it should be.
    pub disagreements: Vec<Disagreement>,
}

/// A dependency, and who provides it now.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Resolved {
    /// How it is needed.
    pub kind: DependencyKind,
    /// What is needed.
    pub capability: Name,
    /// In which form.
    pub schema: Name,
    /// In which version of it.
    pub compatibility: String,
    /// How much of it.
    pub minimum_capacity: u32,
    /// By when.
    pub startup: Startup,
    /// Everybody ready who provides it.
    pub providers: Vec<Name>,
    /// Why nobody does.
    pub lacks: Option<Lack>,
}

/// Correlates what is published with what was observed. The same arguments make the same answer.
#[must_use]
pub fn correlate(all: &[Incarnation], seen: &Observations, idunn: &PublicKey, now: u64) -> Vec<Correlation> {
    let mut found: Vec<Correlation> = all.iter().map(|one| one.alone(seen, idunn, now)).collect();
    // Whoever lacks something is struck out until nobody does, so two that need each other are ready together.
    loop {
        let offers = offers(all, &found);
        let lacks = |one: &Incarnation| {
            let mut required = one.expected.dependencies.iter().filter(|needed| is_required(needed));
            required.any(|needed| resolve(needed, &one.expected.target, &one.outside, &offers, seen).is_err())
        };
        let unready: Vec<usize> = (0..all.len()).filter(|index| found[*index].ready && lacks(&all[*index])).collect();
        if unready.is_empty() {
            break;
        }
        unready.into_iter().for_each(|index| found[index].ready = false);
    }
    let offers = offers(all, &found);
    let resolved: Vec<Vec<Resolved>> = all
        .iter()
        .map(|one| Resolved::all(&one.expected.target, &one.expected.dependencies, &one.outside, &offers, seen))
        .collect();
    for (correlation, resolved) in found.iter_mut().zip(resolved) {
        let lacking = resolved.iter().enumerate().filter(|(_, one)| one.kind != DependencyKind::Optional);
        correlation.disagreements.extend(lacking.filter_map(|(number, one)| {
            let why = one.lacks.as_ref()?.to_string();
            Some(disagreement(&format!("dependency-{number:03}-provider"), one.capability.to_string(), Some(why)))
        }));
        correlation.dependencies = resolved;
    }
    found
}

/// What admitted targets provide, with whether they are ready.
#[must_use]
pub fn offers<'a>(all: &'a [Incarnation], found: &[Correlation]) -> Vec<Offer<'a>> {
    let admitted = all.iter().zip(found).filter(|(one, _)| one.admitted);
    let offer = |(one, found): (&'a Incarnation, &Correlation)| Offer {
        target: &one.expected.target,
        capabilities: &one.expected.capabilities,
        dependencies: &one.expected.dependencies,
        ready: found.ready,
    };
    admitted.map(offer).collect()
}

fn resolve<'a>(
    needed: &'a Dependency,
    whose: &Name,
    outside: &BTreeMap<Dependency, Outside>,
    offers: &[Offer<'a>],
    seen: &Observations,
) -> Result<Vec<&'a Name>, Lack> {
    if needed.kind != DependencyKind::ExternalOperatorBinding {
        return providers(needed, whose, offers);
    }
    let provider = needed.provider.as_ref().ok_or(Lack::Nobody)?;
    let reached = outside.get(needed).and_then(|outside| seen.reached.get(outside));
    match reached {
        Some(Ok(())) => Ok(vec![provider]),
        Some(Err(why)) => Err(Lack::Outside { provider: provider.clone(), why: plain(why) }),
        None => Err(Lack::Outside { provider: provider.clone(), why: "it was not asked".to_owned() }),
    }
}

impl Resolved {
    /// Finds out who provides each of these dependencies of `whose`.
    #[must_use]
    pub fn all(
        whose: &Name,
        dependencies: &BTreeSet<Dependency>,
        outside: &BTreeMap<Dependency, Outside>,
        offers: &[Offer<'_>],
        seen: &Observations,
    ) -> Vec<Self> {
        let one = |needed: &Dependency| {
            let found = resolve(needed, whose, outside, offers, seen);
            Self {
                kind: needed.kind,
                capability: needed.capability.clone(),
                schema: needed.schema.clone(),
                compatibility: needed.compatibility.clone(),
                minimum_capacity: needed.minimum_capacity,
                startup: needed.startup,
                lacks: found.as_ref().err().cloned(),
                providers: found.unwrap_or_default().into_iter().cloned().collect(),
            }
        };
        dependencies.iter().map(one).collect()
    }
}

impl Incarnation {
    /// What is true of it, whatever others do.
    fn alone(&self, seen: &Observations, idunn: &PublicKey, now: u64) -> Correlation {
        let Expected { target, release, source_revision, capabilities, .. } = &self.expected;
        let mut found = Correlation {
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
            found.disagreements.push(disagreement("activation-missing", "a process that was seen to run", None));
            return found;
        };
        if !activation.is_issued_by(idunn) {
            found.disagreements.push(disagreement("activation-issuer", "this Idunn", Some("another".to_owned())));
        }
        let mut detail = String::new();
        let unheard = || Err("it was not asked".to_owned());
        match seen.heard.get(&activation.digest()).cloned().unwrap_or_else(unheard) {
            Ok(heard) => {
                found.health = Some(heard.presence.state);
                // The first word is the nonce.
                detail.extend(heard.presence.detail.split_once(' ').map(|(_, text)| format!(" ({text})")));
                found.disagreements.extend(self.against(activation, &heard, now));
            }
            Err(why) => {
                found.disagreements.push(disagreement("signed-presence-missing", "a signed presence", Some(why)));
            }
        }
        found.present = found.disagreements.iter().all(is_about_work);
        if self.expected.needs_write_lease && self.lease_of(activation).is_none() {
            found.disagreements.push(disagreement("projected-write-lease", "one for this process", None));
        }
        if let Some(health) = found.health.filter(|health| *health != Health::Active) {
            found.disagreements.push(disagreement("health", "active", Some(word(health).to_owned() + &detail)));
        }
        found.ready = found.disagreements.is_empty();
        found
    }

    fn lease_of(&self, activation: &Activation) -> Option<&Lease> {
        self.lease.as_ref().filter(|lease| lease.activation == activation.digest())
    }

    /// Everything that speaks against what its process said.
    fn against(&self, activation: &Activation, heard: &Heard, now: u64) -> Vec<Disagreement> {
        let Some(anchor) = &self.anchor else {
            return vec![disagreement("trust-anchor", "one for its presence", None)];
        };
        let evidence = Evidence {
            expected: &self.expected,
            activation,
            anchor,
            lease: self.lease_of(activation).map(Lease::digest),
            challenge: Some(&heard.challenge),
            after_sequence: heard.after_sequence,
            now,
            limits: Limits::default(),
        };
        let shown = |one: Disagreement| Disagreement { observed: one.observed.as_deref().map(plain), ..one };
        evidence.against(&heard.presence).into_iter().map(shown).collect()
    }

    /// Whether its process has proved what it is.
    pub(super) fn is_proved_by(&self, heard: &Heard, now: u64) -> bool {
        let against = self.activation.as_ref().map(|activation| self.against(activation, heard, now));
        against.is_some_and(|against| against.iter().all(is_about_work))
    }
}

/// Whether a disagreement leaves no doubt about who it is, but only about what it can do.
fn is_about_work(found: &Disagreement) -> bool {
    found.code == "projected-write-lease" || found.code.starts_with("expected-capability-")
}

fn disagreement(code: &str, expected: impl Into<String>, observed: Option<String>) -> Disagreement {
    Disagreement { code: code.to_owned(), expected: Some(expected.into()), observed: observed.as_deref().map(plain) }
}

fn word(health: Health) -> &'static str {
    match health {
        Health::Warming => "warming",
        Health::Active => "active",
        Health::Degraded => "degraded",
        Health::Failed => "failed",
    }
}

/// In words, for people.
impl fmt::Display for Correlation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = if self.admitted { "admitted" } else { "candidate" };
        let truth = match (self.present, self.ready) {
            (_, true) => "expected, present and ready",
            (true, false) => "expected and present, not ready",
            (false, false) => "expected, not present",
        };
        writeln!(f, "{} ({role}, commit {:.10}): {truth}", self.target, self.revision)?;
        for Capability { capability, schema, compatibility, capacity } in &self.capabilities {
            writeln!(f, "  provides {capability} as {schema} {compatibility}, for {capacity} at a time")?;
        }
        for one in &self.dependencies {
            let Resolved { capability, schema, compatibility, providers, .. } = one;
            let names: Vec<&str> = providers.iter().map(Name::as_str).collect();
            let by = one.lacks.as_ref().map_or_else(|| format!("provided by {}", names.join(", ")), Lack::to_string);
            let kind = if one.kind == DependencyKind::Optional { "can use" } else { "needs" };
            writeln!(f, "  {kind} {capability} as {schema} {compatibility}: {by}")?;
        }
        self.disagreements.iter().try_for_each(|one| writeln!(f, "  disagrees in {one}"))
    }
}
