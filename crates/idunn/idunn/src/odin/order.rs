//! In which order targets are started, so that providers come first, and which of them nobody needs a second time.

use super::providers::{fits, is_required};
use idunn_runtime::{Capability, Dependency, DependencyKind, Name};
use std::collections::BTreeSet;

/// What a target provides and needs, by its recipe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The target.
    pub target: Name,
    /// What it provides.
    pub capabilities: BTreeSet<Capability>,
    /// What it needs.
    pub dependencies: BTreeSet<Dependency>,
}

/// What becomes of the targets that are to be started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Order {
    /// Those to start together, then those that need them, and so on.
    pub rounds: Vec<Vec<Start>>,
    /// Those that would be a second provider of shared infrastructure, each with the one that there is.
    pub spare: Vec<(Name, Name)>,
}

/// A target to start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Start {
    /// The target.
    pub target: Name,
    /// What it needs of others that are started too: each capability, and everybody who provides it.
    pub needs: Vec<(Name, Vec<Name>)>,
}

/// Targets that cannot be started in any order.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OrderError {
    /// Nobody provides what one needs.
    #[error(
        "{target} needs {capability} as {schema} {compatibility}, for {capacity} at a time, which neither an admitted target \
         nor another one of the profile provides"
    )]
    Nobody {
        /// Who needs it.
        target: Name,
        /// What.
        capability: Name,
        /// In which form.
        schema: Name,
        /// In which version.
        compatibility: String,
        /// For how many.
        capacity: u32,
    },
    /// Each needs the next, and the last the first.
    #[error(
        "none of these can be the first: {0}; one of them has to do without at its start, with the kind `optional`"
    )]
    Cycle(String),
}

/// Orders targets, when `there` are admitted already.
///
/// # Errors
/// When some need each other, or something that nobody provides.
pub fn order(members: &[Member], there: &[Member]) -> Result<Order, OrderError> {
    let (mut order, mut kept) = (Order::default(), Vec::new());
    for (index, member) in members.iter().enumerate() {
        let others = || members.iter().enumerate().filter(move |(other, _)| *other != index).map(|(_, other)| other);
        match member.instead(there.iter().chain(kept.iter().copied()), others) {
            Some(other) => order.spare.push((member.target.clone(), other.clone())),
            None => kept.push(member),
        }
    }
    let (mut placed, mut left): (Vec<&Member>, _) = (there.iter().collect(), kept.clone());
    while !left.is_empty() {
        let (round, rest): (Vec<&Member>, Vec<&Member>) = left
            .iter()
            .copied()
            .partition(|member| member.required().all(|needed| member.provider(needed, &placed).is_some()));
        if round.is_empty() {
            return Err(stuck(&left, &placed));
        }
        order.rounds.push(round.iter().map(|member| member.start(there, &kept)).collect());
        placed.extend(round);
        left = rest;
    }
    Ok(order)
}

impl Member {
    /// Selects the `candidates` that this target needs, directly or through each other, given the `admitted` targets.
    /// A dependency with several possible providers selects none: that choice is the operator's.
    pub(crate) fn missing_providers(&self, admitted: &[Self], candidates: &[Self]) -> Vec<Name> {
        let (mut selected, mut pending): (Vec<&Self>, _) = (Vec::new(), vec![self]);
        while let Some(member) = pending.pop() {
            for needed in member.required() {
                let provides = |other: &&Self| other.target != member.target && other.provides(needed);
                if !admitted.iter().chain(selected.iter().copied()).any(|other| provides(&other))
                    && let [only] = candidates.iter().filter(provides).collect::<Vec<_>>()[..]
                {
                    selected.push(only);
                    pending.push(only);
                }
            }
        }
        selected.into_iter().map(|member| member.target.clone()).collect()
    }

    fn required(&self) -> impl Iterator<Item = &Dependency> {
        let inside = |needed: &&Dependency| needed.kind != DependencyKind::ExternalOperatorBinding;
        self.dependencies.iter().filter(|needed| is_required(needed)).filter(inside)
    }

    fn provides(&self, needed: &Dependency) -> bool {
        self.capabilities.iter().any(|offered| fits(offered, needed))
    }

    /// Another one that provides what this one needs.
    fn provider<'a>(&self, needed: &Dependency, others: &[&'a Self]) -> Option<&'a Self> {
        others.iter().copied().find(|other| other.target != self.target && other.provides(needed))
    }

    fn start(&self, there: &[Self], kept: &[&Self]) -> Start {
        let there: Vec<&Self> = there.iter().collect();
        let new = self.required().filter(|needed| self.provider(needed, &there).is_none());
        let providers = |needed: &Dependency| {
            let others = kept.iter().filter(|other| other.target != self.target && other.provides(needed));
            (needed.capability.clone(), others.map(|other| other.target.clone()).collect())
        };
        Start { target: self.target.clone(), needs: new.map(providers).collect() }
    }

    /// Who provides already all that this one is there for, if that is shared infrastructure.
    fn instead<'a, O: Iterator<Item = &'a Self>>(
        &self,
        mut there: impl Iterator<Item = &'a Self>,
        others: impl Fn() -> O,
    ) -> Option<&'a Name> {
        let needs = others().flat_map(|other| &other.dependencies).filter(|needed| self.provides(needed));
        let kinds: BTreeSet<DependencyKind> = needs.map(|needed| needed.kind).collect();
        if !kinds.contains(&DependencyKind::SharedInfrastructure) || kinds.contains(&DependencyKind::Private) {
            return None;
        }
        let same = |one: &Capability, other: &Capability| {
            one.interface() == other.interface() && one.capacity <= other.capacity
        };
        let covers = |other: &&Self| {
            other.target != self.target
                && self.capabilities.iter().all(|own| other.capabilities.iter().any(|theirs| same(own, theirs)))
        };
        there.find(covers).map(|other| &other.target)
    }
}

/// Why none of those that are left can be next.
fn stuck(left: &[&Member], placed: &[&Member]) -> OrderError {
    let lacking = |member: &'_ Member| -> Option<Dependency> {
        member.required().find(|needed| member.provider(needed, placed).is_none()).cloned()
    };
    for member in left {
        let unknown = member
            .required()
            .find(|needed| member.provider(needed, placed).or(member.provider(needed, left)).is_none());
        if let Some(needed) = unknown {
            return OrderError::Nobody {
                target: member.target.clone(),
                capability: needed.capability.clone(),
                schema: needed.schema.clone(),
                compatibility: needed.compatibility.clone(),
                capacity: needed.minimum_capacity,
            };
        }
    }
    // From each to one that it waits for, until one comes again.
    let (mut path, mut words): (Vec<&Member>, Vec<String>) = (Vec::new(), Vec::new());
    let mut next = left.first().copied();
    while let Some(member) = next {
        if let Some(begin) = path.iter().position(|known| known.target == member.target) {
            words.drain(..begin);
            break;
        }
        path.push(member);
        next = lacking(member).and_then(|needed| {
            let provider = member.provider(&needed, left)?;
            words.push(format!("{} needs {} of {}", member.target, needed.capability, provider.target));
            Some(provider)
        });
    }
    OrderError::Cycle(words.join(", "))
}
