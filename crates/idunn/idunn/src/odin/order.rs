//! Sorts targets so that providers start first, and skips redundant providers of shared infrastructure.
//!
//! `idunn up` uses this to deploy several services (targets), such as a named group (profile). Each declares in its
//! build instructions (recipe) the capabilities, or named interfaces, that it provides and needs. The capabilities of
//! targets that are already deployed are available from the start. Messages call those targets "admitted".

use super::providers::{is_required, satisfies};
use idunn_runtime::{Capability, Dependency, DependencyKind, Name};
use std::collections::BTreeSet;

/// The capabilities and dependencies in a target's recipe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TargetInterfaces {
    /// The target.
    pub target: Name,
    /// The capabilities that it provides.
    pub capabilities: BTreeSet<Capability>,
    /// The capabilities that it needs.
    pub dependencies: BTreeSet<Dependency>,
}

/// The start order of a set of targets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StartOrder {
    /// Groups of targets that can start concurrently. Each group depends only on earlier ones.
    pub rounds: Vec<Vec<PlannedStart>>,
    /// Redundant providers of shared infrastructure, each paired with the provider that is used instead.
    pub redundant_providers: Vec<(Name, Name)>,
}

/// A target to start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PlannedStart {
    /// The target.
    pub target: Name,
    /// The capabilities that it needs from other targets in this order, each with its possible providers.
    pub needs: Vec<(Name, Vec<Name>)>,
}

/// The reason that no start order exists.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum OrderError {
    /// A dependency has no provider.
    #[error(
        "{target} needs {capability} as {schema} {compatibility} with capacity {capacity}, which no admitted \
         target and no target in the profile provides"
    )]
    Nobody {
        /// The dependent target.
        target: Name,
        /// The name of the capability.
        capability: Name,
        /// The schema of its interface.
        schema: Name,
        /// The version of the schema.
        compatibility: String,
        /// The minimum capacity.
        capacity: u32,
    },
    /// The dependencies form a cycle.
    #[error("dependency cycle: {0}; change one of these dependencies to the kind `optional`")]
    Cycle(String),
}

/// Computes the start order of `services`, given the `deployed` targets.
///
/// # Errors
/// Fails if the dependencies form a cycle or one has no provider.
pub(crate) fn order(services: &[TargetInterfaces], deployed: &[TargetInterfaces]) -> Result<StartOrder, OrderError> {
    let (mut order, mut to_start) = (StartOrder::default(), Vec::new());
    for (index, service) in services.iter().enumerate() {
        let others = || services.iter().enumerate().filter(move |(other, _)| *other != index).map(|(_, other)| other);
        match service.find_substitute(deployed.iter().chain(to_start.iter().copied()), others) {
            Some(other) => order.redundant_providers.push((service.target.clone(), other.clone())),
            None => to_start.push(service),
        }
    }
    // Each round takes the targets whose dependencies are met by deployed targets or by earlier rounds.
    let mut scheduled: Vec<&TargetInterfaces> = deployed.iter().collect();
    let mut remaining = to_start.clone();
    while !remaining.is_empty() {
        let (round, rest): (Vec<&TargetInterfaces>, Vec<&TargetInterfaces>) =
            remaining.iter().copied().partition(|service| {
                service
                    .required_dependencies()
                    .all(|dependency| service.find_provider(dependency, &scheduled).is_some())
            });
        if round.is_empty() {
            return Err(explain_deadlock(&remaining, &scheduled));
        }
        order.rounds.push(round.iter().map(|service| service.plan_start(deployed, &to_start)).collect());
        scheduled.extend(round);
        remaining = rest;
    }
    Ok(order)
}

impl TargetInterfaces {
    /// Selects the `candidates` that this target needs, directly or through each other, given the `deployed` targets.
    /// A dependency with several possible providers selects none: that choice is the operator's.
    pub(crate) fn missing_providers(&self, deployed: &[Self], candidates: &[Self]) -> Vec<Name> {
        let (mut selected, mut pending): (Vec<&Self>, _) = (Vec::new(), vec![self]);
        while let Some(service) = pending.pop() {
            for dependency in service.required_dependencies() {
                let provides = |other: &&Self| other.target != service.target && other.provides(dependency);
                if !deployed.iter().chain(selected.iter().copied()).any(|other| provides(&other))
                    && let [only] = candidates.iter().filter(provides).collect::<Vec<_>>()[..]
                {
                    selected.push(only);
                    pending.push(only);
                }
            }
        }
        selected.into_iter().map(|service| service.target.clone()).collect()
    }

    /// Returns the dependencies that affect the order: those that are neither optional nor provided outside Idunn.
    fn required_dependencies(&self) -> impl Iterator<Item = &Dependency> {
        let is_managed = |dependency: &&Dependency| dependency.kind != DependencyKind::ExternalOperatorBinding;
        self.dependencies.iter().filter(|dependency| is_required(dependency)).filter(is_managed)
    }

    fn provides(&self, dependency: &Dependency) -> bool {
        self.capabilities.iter().any(|offered| satisfies(offered, dependency))
    }

    /// Finds another target that provides `dependency`.
    fn find_provider<'a>(&self, dependency: &Dependency, others: &[&'a Self]) -> Option<&'a Self> {
        others.iter().copied().find(|other| other.target != self.target && other.provides(dependency))
    }

    fn plan_start(&self, deployed: &[Self], to_start: &[&Self]) -> PlannedStart {
        let deployed: Vec<&Self> = deployed.iter().collect();
        let unmet =
            self.required_dependencies().filter(|dependency| self.find_provider(dependency, &deployed).is_none());
        let providers = |dependency: &Dependency| {
            let others = to_start.iter().filter(|other| other.target != self.target && other.provides(dependency));
            (dependency.capability.clone(), others.map(|other| other.target.clone()).collect())
        };
        PlannedStart { target: self.target.clone(), needs: unmet.map(providers).collect() }
    }

    /// Finds a target in `deployed` that makes this one redundant, because it already provides all the same
    /// capabilities. Applies only if `others` depend on this target as shared infrastructure, and none needs a private
    /// provider.
    fn find_substitute<'a, O: Iterator<Item = &'a Self>>(
        &self,
        mut deployed: impl Iterator<Item = &'a Self>,
        others: impl Fn() -> O,
    ) -> Option<&'a Name> {
        let needs = others().flat_map(|other| &other.dependencies).filter(|dependency| self.provides(dependency));
        let kinds: BTreeSet<DependencyKind> = needs.map(|dependency| dependency.kind).collect();
        if !kinds.contains(&DependencyKind::SharedInfrastructure) || kinds.contains(&DependencyKind::Private) {
            return None;
        }
        let is_covered_by = |one: &Capability, other: &Capability| {
            one.interface() == other.interface() && one.capacity <= other.capacity
        };
        let covers = |other: &&Self| {
            other.target != self.target
                && self
                    .capabilities
                    .iter()
                    .all(|own| other.capabilities.iter().any(|theirs| is_covered_by(own, theirs)))
        };
        deployed.find(covers).map(|other| &other.target)
    }
}

/// Explains why none of the remaining targets can start.
fn explain_deadlock(remaining: &[&TargetInterfaces], scheduled: &[&TargetInterfaces]) -> OrderError {
    let first_unmet = |service: &'_ TargetInterfaces| -> Option<Dependency> {
        service
            .required_dependencies()
            .find(|dependency| service.find_provider(dependency, scheduled).is_none())
            .cloned()
    };
    for service in remaining {
        let unprovided = service.required_dependencies().find(|dependency| {
            service.find_provider(dependency, scheduled).or(service.find_provider(dependency, remaining)).is_none()
        });
        if let Some(dependency) = unprovided {
            return OrderError::Nobody {
                target: service.target.clone(),
                capability: dependency.capability.clone(),
                schema: dependency.schema.clone(),
                compatibility: dependency.compatibility.clone(),
                capacity: dependency.minimum_capacity,
            };
        }
    }
    // Follow the dependencies until a target repeats.
    let (mut path, mut edges): (Vec<&TargetInterfaces>, Vec<String>) = (Vec::new(), Vec::new());
    let mut next = remaining.first().copied();
    while let Some(service) = next {
        if let Some(cycle_start) = path.iter().position(|known| known.target == service.target) {
            edges.drain(..cycle_start);
            break;
        }
        path.push(service);
        next = first_unmet(service).and_then(|dependency| {
            let provider = service.find_provider(&dependency, remaining)?;
            edges.push(format!("{} needs {} from {}", service.target, dependency.capability, provider.target));
            Some(provider)
        });
    }
    OrderError::Cycle(edges.join(", "))
}
