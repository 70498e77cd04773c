//! Matches dependencies to providers by interface, never by target name.
//!
//! A target is a service. An interface consists of a capability's name, schema and version. Consumers share a provider
//! unless their dependency is `private`. Messages call a deployed target "admitted".

use idunn_runtime::{Capability, Dependency, DependencyKind, Name};
use serde::{Serialize, Serializer};
use std::collections::BTreeSet;

/// The capabilities and dependencies of a deployed target.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Offer<'a> {
    /// The target.
    pub target: &'a Name,
    /// The capabilities that it provides.
    pub capabilities: &'a BTreeSet<Capability>,
    /// The capabilities that it needs.
    pub dependencies: &'a BTreeSet<Dependency>,
    /// Whether it is ready.
    pub ready: bool,
}

/// The reason that a dependency has no provider.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UnresolvedReason {
    /// No deployed target provides the capability with this schema and version.
    #[error("no admitted target provides it")]
    NoProvider,
    /// The provider's capacity is too small.
    #[error("{provider} provides it, but only with capacity {capacity}")]
    Capacity {
        /// The provider.
        provider: Name,
        /// Its capacity.
        capacity: u32,
    },
    /// The provider is not ready.
    #[error("{0} provides it, but is not ready")]
    NotReady(Name),
    /// All providers are in use, and a `private` dependency prevents sharing.
    #[error("all its providers are in use, and a `private` dependency cannot share one")]
    Taken,
    /// A provider that this daemon does not run failed its health check, or its host does not respond.
    #[error("the external provider {provider} is not ready: {why}")]
    Outside {
        /// The provider's name in the operator's configuration.
        provider: Name,
        /// The error of the health check.
        why: String,
    },
}

impl UnresolvedReason {
    /// Returns a command that shows more details, if there is one.
    pub(crate) fn help(&self) -> Option<String> {
        match self {
            Self::NotReady(provider) => Some(format!("idunn status {provider}")),
            _ => None,
        }
    }
}

/// Serializes as the error message.
impl Serialize for UnresolvedReason {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Whether a capability has the required interface and capacity.
pub(crate) fn satisfies(offered: &Capability, dependency: &Dependency) -> bool {
    offered.interface() == dependency.interface() && offered.capacity >= dependency.minimum_capacity
}

/// Whether a dependency is not optional.
pub(crate) fn is_required(dependency: &Dependency) -> bool {
    dependency.kind != DependencyKind::Optional
}

/// Returns the deployed, ready targets that provide a dependency of `consumer`.
///
/// # Errors
/// Fails if no provider is available. Each `private` dependency needs a dedicated one.
pub(crate) fn providers<'a>(
    dependency: &Dependency,
    consumer: &Name,
    deployed: &[Offer<'a>],
) -> Result<Vec<&'a Name>, UnresolvedReason> {
    let (mut ready_providers, mut reason) = (Vec::new(), UnresolvedReason::NoProvider);
    for offer in deployed.iter().filter(|offer| offer.target != consumer) {
        let Some(offered) = offer.capabilities.iter().find(|offered| offered.interface() == dependency.interface())
        else {
            continue;
        };
        if offered.capacity < dependency.minimum_capacity {
            if reason == UnresolvedReason::NoProvider {
                reason = UnresolvedReason::Capacity { provider: offer.target.clone(), capacity: offered.capacity };
            }
        } else if offer.ready {
            ready_providers.push(offer.target);
        } else {
            reason = UnresolvedReason::NotReady(offer.target.clone());
        }
    }
    if ready_providers.is_empty() {
        return Err(reason);
    }
    // Providers are not assigned to consumers, so count how many the other consumers occupy: one for each private
    // dependency, and one for all shared dependencies together.
    let others = deployed.iter().filter(|offer| offer.target != consumer);
    let (mut dedicated_count, mut shared_count) = (0, 0);
    for other in others {
        let is_external = |other: &Dependency| other.kind == DependencyKind::ExternalOperatorBinding;
        let needs_same_interface = |other: &&Dependency| {
            is_required(other) && !is_external(other) && other.interface() == dependency.interface()
        };
        match other.dependencies.iter().find(needs_same_interface).map(|other| other.kind) {
            Some(DependencyKind::Private) => dedicated_count += 1,
            Some(_) => shared_count = 1,
            None => {}
        }
    }
    let unavailable_count =
        if dependency.kind == DependencyKind::Private { dedicated_count + shared_count } else { dedicated_count };
    if ready_providers.len() > unavailable_count { Ok(ready_providers) } else { Err(UnresolvedReason::Taken) }
}
