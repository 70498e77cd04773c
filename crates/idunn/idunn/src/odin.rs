//! Odin: checks the readiness of incarnations and resolves their dependencies.
//!
//! Odin compares the projection that the daemon publishes with the signed presence responses of the processes. It makes
//! no decisions. The daemon verifies candidates and restarts services itself, and consults Odin only before it changes
//! the dependency graph. Odin can also run as a managed service, which then has to confirm every deployment.

pub(crate) mod client;
mod correlation;
mod order;
mod prober;
mod providers;
pub(crate) mod relay;
mod report;
pub(crate) mod server;
#[cfg(test)]
mod tests;

pub use crate::deprecated::odin::*;

pub use correlation::{
    Correlation, ExternalProvider, Incarnation, Observations, PresenceResponse, Resolved, correlate, offers,
};
pub use order::{Member, Order, OrderError, Start, order};
pub use prober::Prober;
pub use providers::{Offer, UnresolvedReason, is_required, providers};

use crate::config::binding::ExternalCapability;
use crate::config::plan::Plan;
use crate::daemon::Drivers;
use crate::release::incarnation;
use crate::store::Releases;
use cultcache::{Record, Snapshot};
use idunn_promotion::State;
use idunn_runtime::{
    Activation, Dependency, DependencyKind, Digest, Expected, Lease, Name, PublicKey, TrustAnchor, unix_millis,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::net::UnixStream;
use std::path::Path;

/// The capability that a managed Odin provides.
pub(crate) const CAPABILITY: &str = "odin.verse-rendezvous";

/// A snapshot of all incarnations on a host.
pub struct Topology<'a> {
    incarnations: Vec<Incarnation>,
    workers: Workers<'a>,
    idunn: PublicKey,
}

/// How services without a route are reached.
enum Workers<'a> {
    Direct(&'a Releases, &'a Drivers),
    /// Through the daemon that publishes this projection file.
    Relayed(&'a Path),
}

/// The facts about an incarnation that a reader of the projection cannot get from the daemon's private records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Context {
    /// The target's admitted instance, which may belong to another incarnation.
    pub(crate) admitted: Option<Digest>,
    pub(crate) external: Vec<(Dependency, ExternalProvider)>,
}

impl Record for Context {
    const TYPE: &'static str = "idunn.incarnation_context";
    const SCHEMA: &'static str = "idunn.incarnation_context.v1";
}

impl<'a> Topology<'a> {
    /// Reads the projection of the daemon whose public key is `idunn`. `states` identifies the admitted instances,
    /// `releases` supplies the external providers, and `drivers` connects to services without a route.
    #[must_use]
    pub fn read<'s>(
        published: &Snapshot,
        states: impl Iterator<Item = &'s State>,
        releases: &'a Releases,
        drivers: &'a Drivers,
        idunn: PublicKey,
    ) -> Self {
        let admitted: BTreeSet<Digest> =
            states.filter_map(State::serving).map(|admitted| admitted.member.instance).collect();
        let mut incarnations = incarnations(published);
        // The private records can be ahead of the projection.
        for item in &mut incarnations {
            let Expected { target, release, dependencies, .. } = &item.expected;
            let has_external =
                dependencies.iter().any(|dependency| dependency.kind == DependencyKind::ExternalOperatorBinding);
            let built = has_external.then(|| releases.get(target, release).ok()).flatten();
            item.admitted = item.activation.as_ref().is_some_and(|activation| admitted.contains(&activation.instance));
            item.outside = built.map(|built| outside(&built.plan)).unwrap_or_default();
        }
        Self { incarnations, workers: Workers::Direct(releases, drivers), idunn }
    }

    /// Returns the status of the incarnations of one target, or of all targets. Probes only those and their transitive
    /// providers, and reuses recent results.
    #[must_use]
    pub fn correlate(&self, prober: &Prober, target: Option<&Name>) -> Vec<Correlation> {
        let is_selected = |item: &Name| target.is_none_or(|target| item == target);
        let selected = || self.incarnations.iter().filter(|item| is_selected(&item.expected.target));
        let mut targets = self.involved(selected().flat_map(|item| &item.expected.dependencies));
        targets.extend(selected().map(|item| &item.expected.target));
        let (_, mut found) = self.probe(prober, &targets, &BTreeMap::new());
        found.retain(|item| is_selected(&item.target));
        found
    }

    /// Resolves the required dependencies of a plan.
    #[must_use]
    pub fn resolve(&self, prober: &Prober, plan: &Plan) -> Vec<Resolved> {
        let (mut dependencies, selected) = (incarnation::dependencies(plan), outside(plan));
        dependencies.retain(is_required);
        let (observed, found) = self.probe(prober, &self.involved(&dependencies), &selected);
        Resolved::all(plan.target(), &dependencies, &selected, &offers(&self.incarnations, &found), &observed)
    }

    fn probe(
        &self,
        prober: &Prober,
        targets: &BTreeSet<&Name>,
        extra: &BTreeMap<Dependency, ExternalProvider>,
    ) -> (Observations, Vec<Correlation>) {
        let all = &self.incarnations;
        let involved: Vec<&Incarnation> = all.iter().filter(|item| targets.contains(&item.expected.target)).collect();
        let outside = involved.iter().flat_map(|item| item.outside.values()).chain(extra.values()).collect();
        let observed = prober.observe(all, &involved, &outside, &|item| self.reach(item));
        let found = correlate(all, &observed, &self.idunn, unix_millis());
        (observed, found)
    }

    /// Connects to a service without a route.
    fn reach(&self, item: &Incarnation) -> Result<UnixStream, String> {
        let Expected { target, release, .. } = &item.expected;
        let activation = item.activation.as_ref().ok_or("it has no activation")?;
        let (releases, drivers) = match self.workers {
            Workers::Direct(releases, drivers) => (releases, drivers),
            Workers::Relayed(projection) => {
                return relay::connect(projection, target, &activation.instance)
                    .map_err(|error| format!("cannot reach the daemon's relay: {error}"));
            }
        };
        let built = releases.get(target, release).map_err(|error| runtime::error_chain(&error))?;
        let connection = drivers.reach(built.plan.binding(), &activation.instance);
        connection.map_err(|error| runtime::error_chain(&*error))
    }

    /// Returns the targets that may provide these dependencies, directly or transitively.
    fn involved<'s>(&'s self, dependencies: impl IntoIterator<Item = &'s Dependency>) -> BTreeSet<&'s Name> {
        let mut involved = BTreeSet::new();
        let mut pending: Vec<&Dependency> = dependencies.into_iter().collect();
        while let Some(dependency) = pending.pop() {
            for item in self.incarnations.iter().filter(|item| item.admitted) {
                let provides =
                    item.expected.capabilities.iter().any(|offered| providers::satisfies(offered, dependency));
                if provides && involved.insert(&item.expected.target) {
                    pending.extend(item.expected.dependencies.iter().filter(|dependency| is_required(dependency)));
                }
            }
        }
        involved
    }
}

/// Reads the incarnations from the projection alone.
fn incarnations(published: &Snapshot) -> Vec<Incarnation> {
    // Earlier formats keyed records by target. Those are ignored.
    let selected = published.list::<Expected>().records.into_iter().filter(|(key, expected)| *key == expected.key());
    let incarnation = |(key, expected): (String, Expected)| {
        let activation: Option<Activation> = published.get(&key).ok().flatten();
        let context: Context = published.get(&key).ok().flatten().unwrap_or_default();
        Incarnation {
            admitted: activation.as_ref().is_some_and(|activation| context.admitted == Some(activation.instance)),
            lease: published.get::<Lease>(&key).ok().flatten(),
            anchor: published.get(&TrustAnchor::key(&expected.target)).ok().flatten(),
            outside: context.external.into_iter().collect(),
            activation,
            expected,
        }
    };
    selected.map(incarnation).collect()
}

/// Formats the status of each incarnation as text or JSON.
#[must_use]
pub fn catalogue(found: &[Correlation], json: bool) -> String {
    if json {
        let text = serde_json::to_string_pretty(&serde_json::json!({ "incarnations": found }));
        return text.expect("the catalogue is serializable") + "\n";
    }
    if found.is_empty() {
        "No incarnations are published.\n".to_owned()
    } else {
        found.iter().map(ToString::to_string).collect()
    }
}

/// Returns the external provider that the binding assigns to each external dependency.
pub(crate) fn outside(plan: &Plan) -> BTreeMap<Dependency, ExternalProvider> {
    let external = &plan.binding().external_capabilities;
    let resolve = |dependency: Dependency| {
        let matches = |one: &&ExternalCapability| {
            Some(&one.provider_id) == dependency.provider.as_ref() && one.capability == dependency.capability
        };
        let one = external.iter().find(matches)?;
        let health_path = one.health_path.as_ref().map(ToString::to_string);
        Some((dependency, ExternalProvider { endpoint: one.endpoint.to_string(), health_path }))
    };
    let dependencies = incarnation::dependencies(plan).into_iter();
    dependencies
        .filter(|dependency| dependency.kind == DependencyKind::ExternalOperatorBinding)
        .filter_map(resolve)
        .collect()
}
