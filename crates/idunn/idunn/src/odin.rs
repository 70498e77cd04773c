//! Odin, the discovery service: checks the readiness of incarnations (deployed or candidate releases) and resolves
//! their dependencies.
//!
//! Odin compares ("correlates") the projection, which is the daemon's published list of expected processes, with the
//! signed status (presence) that each process returns. It makes no decisions. The daemon verifies candidates and
//! restarts services itself, and consults Odin only before it changes the dependency graph. Odin can also run as a
//! managed service, which then has to confirm every deployment.
//!
//! A target is a service. Its admitted incarnation is the deployed one, and an activation is the record of one process
//! start. External providers (`outside`) are dependencies that Idunn does not run; the binding, the operator's
//! configuration, gives their addresses.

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
    worker_access: WorkerAccess<'a>,
    daemon_key: PublicKey,
}

/// How services without a route are reached.
enum WorkerAccess<'a> {
    Direct(&'a Releases, &'a Drivers),
    /// Through the daemon that publishes this projection file.
    Relayed(&'a Path),
}

/// Details of an incarnation that the daemon copies into the projection, because readers cannot access its private
/// records.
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
    /// Reads the projection of the daemon whose public key is `daemon_key`. `states` identifies the admitted instances,
    /// `releases` supplies the external providers, and `drivers` connects to services without a route.
    #[must_use]
    pub fn read<'s>(
        projection_records: &Snapshot,
        states: impl Iterator<Item = &'s State>,
        releases: &'a Releases,
        drivers: &'a Drivers,
        daemon_key: PublicKey,
    ) -> Self {
        let admitted: BTreeSet<Digest> =
            states.filter_map(State::serving).map(|admitted| admitted.member.instance).collect();
        let mut incarnations = read_incarnations(projection_records);
        // The private records can be ahead of the projection.
        for entry in &mut incarnations {
            let Expected { target, release, dependencies, .. } = &entry.expected;
            let has_external =
                dependencies.iter().any(|dependency| dependency.kind == DependencyKind::ExternalOperatorBinding);
            let built = has_external.then(|| releases.get(target, release).ok()).flatten();
            entry.admitted =
                entry.activation.as_ref().is_some_and(|activation| admitted.contains(&activation.instance));
            entry.outside = built.map(|built| external_providers(&built.plan)).unwrap_or_default();
        }
        Self { incarnations, worker_access: WorkerAccess::Direct(releases, drivers), daemon_key }
    }

    /// Returns the status of the incarnations of one target, or of all targets. Probes only those and their transitive
    /// providers, and reuses recent results.
    #[must_use]
    pub fn correlate(&self, prober: &Prober, target: Option<&Name>) -> Vec<Correlation> {
        let is_selected = |entry: &Name| target.is_none_or(|target| entry == target);
        let selected = || self.incarnations.iter().filter(|entry| is_selected(&entry.expected.target));
        let mut targets = self.transitive_providers(selected().flat_map(|entry| &entry.expected.dependencies));
        targets.extend(selected().map(|entry| &entry.expected.target));
        let (_, mut correlations) = self.probe(prober, &targets, &BTreeMap::new());
        correlations.retain(|entry| is_selected(&entry.target));
        correlations
    }

    /// Resolves the required dependencies of a plan.
    #[must_use]
    pub fn resolve(&self, prober: &Prober, plan: &Plan) -> Vec<Resolved> {
        let (mut dependencies, external) = (incarnation::dependencies(plan), external_providers(plan));
        dependencies.retain(is_required);
        let (observed, correlations) = self.probe(prober, &self.transitive_providers(&dependencies), &external);
        Resolved::all(plan.target(), &dependencies, &external, &offers(&self.incarnations, &correlations), &observed)
    }

    fn probe(
        &self,
        prober: &Prober,
        targets: &BTreeSet<&Name>,
        extra_providers: &BTreeMap<Dependency, ExternalProvider>,
    ) -> (Observations, Vec<Correlation>) {
        let incarnations = &self.incarnations;
        let involved: Vec<&Incarnation> =
            incarnations.iter().filter(|entry| targets.contains(&entry.expected.target)).collect();
        let external =
            involved.iter().flat_map(|entry| entry.outside.values()).chain(extra_providers.values()).collect();
        let observed = prober.observe(incarnations, &involved, &external, &|entry| self.connect_presence_socket(entry));
        let correlations = correlate(incarnations, &observed, &self.daemon_key, unix_millis());
        (observed, correlations)
    }

    /// Connects to a service without a route.
    fn connect_presence_socket(&self, entry: &Incarnation) -> Result<UnixStream, String> {
        let Expected { target, release, .. } = &entry.expected;
        let activation = entry.activation.as_ref().ok_or("it has no activation")?;
        let (releases, drivers) = match self.worker_access {
            WorkerAccess::Direct(releases, drivers) => (releases, drivers),
            WorkerAccess::Relayed(projection) => {
                return relay::connect(projection, target, &activation.instance)
                    .map_err(|error| format!("cannot reach the daemon's relay: {error}"));
            }
        };
        let built = releases.get(target, release).map_err(|error| runtime::error_chain(&error))?;
        let connection = drivers.connect_presence_socket(built.plan.binding(), &activation.instance);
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
            for entry in self.incarnations.iter().filter(|entry| entry.admitted) {
                let provides =
                    entry.expected.capabilities.iter().any(|offered| providers::satisfies(offered, dependency));
                if provides && involved.insert(&entry.expected.target) {
                    pending.extend(entry.expected.dependencies.iter().filter(|dependency| is_required(dependency)));
                }
            }
        }
        involved
    }
}

/// Reads the incarnations from the projection alone.
fn read_incarnations(projection_records: &Snapshot) -> Vec<Incarnation> {
    // Earlier formats keyed records by target. Those are ignored.
    let selected =
        projection_records.list::<Expected>().records.into_iter().filter(|(key, expected)| *key == expected.key());
    let incarnation = |(key, expected): (String, Expected)| {
        let activation: Option<Activation> = projection_records.get(&key).ok().flatten();
        let context: Context = projection_records.get(&key).ok().flatten().unwrap_or_default();
        Incarnation {
            admitted: activation.as_ref().is_some_and(|activation| context.admitted == Some(activation.instance)),
            lease: projection_records.get::<Lease>(&key).ok().flatten(),
            anchor: projection_records.get(&TrustAnchor::key(&expected.target)).ok().flatten(),
            outside: context.external.into_iter().collect(),
            activation,
            expected,
        }
    };
    selected.map(incarnation).collect()
}

/// Formats the status of each incarnation as text or JSON.
#[must_use]
pub fn catalogue(correlations: &[Correlation], as_json: bool) -> String {
    if as_json {
        let text = serde_json::to_string_pretty(&serde_json::json!({ "incarnations": correlations }));
        return text.expect("the catalogue is serializable") + "\n";
    }
    if correlations.is_empty() {
        "No incarnations are published.\n".to_owned()
    } else {
        correlations.iter().map(ToString::to_string).collect()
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
    let dependencies = incarnation::dependencies(plan).into_iter();
    dependencies
        .filter(|dependency| dependency.kind == DependencyKind::ExternalOperatorBinding)
        .filter_map(resolve)
        .collect()
}
