//! Odin's part: what is expected, present and ready of every incarnation, and who provides what others need.
//!
//! It reads what Idunn publishes, asks processes what they are, and tells both apart. It decides nothing: Idunn itself
//! proves that a candidate is ready, keeps what is admitted alive, and asks here only before it changes who provides what.
//! The same correlation can also run as a managed service, which then has to confirm every deployment.

pub(crate) mod client;
mod correlation;
mod order;
mod providers;
pub(crate) mod relay;
mod report;
pub(crate) mod server;
#[cfg(test)]
mod tests;
mod watch;

pub use correlation::{Correlation, Heard, Incarnation, Observations, Outside, Resolved, correlate, offers};
pub use order::{Member, Order, OrderError, Start, order};
pub use providers::{Lack, Offer, is_required, providers};
pub use watch::Watch;

use crate::binding::ExternalCapability;
use crate::incarnation;
use crate::plan::Plan;
use crate::service::Drivers;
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

/// All incarnations of a host at one moment.
pub struct Topology<'a> {
    incarnations: Vec<Incarnation>,
    workers: Workers<'a>,
    idunn: PublicKey,
}

/// The way to services without a route.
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
    pub(crate) external: Vec<(Dependency, Outside)>,
}

impl Record for Context {
    const TYPE: &'static str = "idunn.incarnation_context";
    const SCHEMA: &'static str = "idunn.incarnation_context.v1";
}

impl<'a> Topology<'a> {
    /// Reads what Idunn with this key has published. The states say which of it is admitted, the releases how providers
    /// outside are looked at, and the drivers where processes are that have no address.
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
        for one in &mut incarnations {
            let Expected { target, release, dependencies, .. } = &one.expected;
            let asks = dependencies.iter().any(|needed| needed.kind == DependencyKind::ExternalOperatorBinding);
            let built = asks.then(|| releases.get(target, release).ok()).flatten();
            one.admitted = one.activation.as_ref().is_some_and(|activation| admitted.contains(&activation.instance));
            one.outside = built.map(|built| outside(&built.plan)).unwrap_or_default();
        }
        Self { incarnations, workers: Workers::Direct(releases, drivers), idunn }
    }

    /// What is true of the incarnations of a target, or of all. Only processes that this depends on are asked, and none
    /// that was asked a moment ago.
    #[must_use]
    pub fn correlate(&self, watch: &Watch, target: Option<&Name>) -> Vec<Correlation> {
        let is_meant = |one: &Name| target.is_none_or(|target| one == target);
        let own = || self.incarnations.iter().filter(|one| is_meant(&one.expected.target));
        let mut asked = self.involved(own().flat_map(|one| &one.expected.dependencies));
        asked.extend(own().map(|one| &one.expected.target));
        let (_, mut found) = self.ask(watch, &asked, &BTreeMap::new());
        found.retain(|one| is_meant(&one.target));
        found
    }

    /// Who provides what a release cannot do without.
    #[must_use]
    pub fn resolve(&self, watch: &Watch, plan: &Plan) -> Vec<Resolved> {
        let (mut dependencies, own) = (incarnation::dependencies(plan), outside(plan));
        dependencies.retain(is_required);
        let (seen, found) = self.ask(watch, &self.involved(&dependencies), &own);
        Resolved::all(plan.target(), &dependencies, &own, &offers(&self.incarnations, &found), &seen)
    }

    fn ask(
        &self,
        watch: &Watch,
        asked: &BTreeSet<&Name>,
        more: &BTreeMap<Dependency, Outside>,
    ) -> (Observations, Vec<Correlation>) {
        let all = &self.incarnations;
        let involved: Vec<&Incarnation> = all.iter().filter(|one| asked.contains(&one.expected.target)).collect();
        let outside = involved.iter().flat_map(|one| one.outside.values()).chain(more.values()).collect();
        let seen = watch.observe(all, &involved, &outside, &|one| self.reach(one));
        let found = correlate(all, &seen, &self.idunn, unix_millis());
        (seen, found)
    }

    /// A connection to a process that has no address.
    fn reach(&self, one: &Incarnation) -> Result<UnixStream, String> {
        let Expected { target, release, .. } = &one.expected;
        let activation = one.activation.as_ref().ok_or("it was not seen to run")?;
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

    /// The targets that may provide these, and those that may provide what they need in turn.
    fn involved<'s>(&'s self, dependencies: impl IntoIterator<Item = &'s Dependency>) -> BTreeSet<&'s Name> {
        let mut involved = BTreeSet::new();
        let mut left: Vec<&Dependency> = dependencies.into_iter().collect();
        while let Some(needed) = left.pop() {
            for one in self.incarnations.iter().filter(|one| one.admitted) {
                let provides = one.expected.capabilities.iter().any(|offered| providers::fits(offered, needed));
                if provides && involved.insert(&one.expected.target) {
                    left.extend(one.expected.dependencies.iter().filter(|needed| is_required(needed)));
                }
            }
        }
        involved
    }
}

/// Reads the incarnations from the projection alone.
fn incarnations(published: &Snapshot) -> Vec<Incarnation> {
    // Earlier formats keyed records by target. Those are ignored.
    let own = published.list::<Expected>().records.into_iter().filter(|(key, expected)| *key == expected.key());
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
    own.map(incarnation).collect()
}

/// The catalogue: what is true of each incarnation, in words or as JSON.
#[must_use]
pub fn catalogue(found: &[Correlation], json: bool) -> String {
    if json {
        let text = serde_json::to_string_pretty(&serde_json::json!({ "incarnations": found }));
        return text.expect("names, numbers and text are JSON") + "\n";
    }
    if found.is_empty() {
        "Nothing is expected yet.\n".to_owned()
    } else {
        found.iter().map(ToString::to_string).collect()
    }
}

/// How the providers are looked at that the operator named for a release.
pub(crate) fn outside(plan: &Plan) -> BTreeMap<Dependency, Outside> {
    let external = &plan.binding().external_capabilities;
    let look = |needed: Dependency| {
        let is_it = |one: &&ExternalCapability| {
            Some(&one.provider_id) == needed.provider.as_ref() && one.capability == needed.capability
        };
        let one = external.iter().find(is_it)?;
        let health_path = one.health_path.as_ref().map(ToString::to_string);
        Some((needed, Outside { endpoint: one.endpoint.to_string(), health_path }))
    };
    let dependencies = incarnation::dependencies(plan).into_iter();
    dependencies.filter(|needed| needed.kind == DependencyKind::ExternalOperatorBinding).filter_map(look).collect()
}
