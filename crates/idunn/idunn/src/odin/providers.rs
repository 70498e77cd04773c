//! Who provides what somebody needs: found by type, never by name.

use idunn_runtime::{Capability, Dependency, DependencyKind, Name};
use serde::{Serialize, Serializer};
use std::collections::BTreeSet;

/// What an admitted target offers to others, and what it takes from them.
#[derive(Clone, Copy, Debug)]
pub struct Offer<'a> {
    /// The target.
    pub target: &'a Name,
    /// What it provides.
    pub capabilities: &'a BTreeSet<Capability>,
    /// What it needs itself.
    pub dependencies: &'a BTreeSet<Dependency>,
    /// Whether it is ready.
    pub ready: bool,
}

/// Why a dependency has no provider.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Lack {
    /// No admitted target has the capability in this form and version.
    #[error("no admitted target provides it")]
    Nobody,
    /// Who has it can serve fewer than are needed.
    #[error("{provider} provides it only for {capacity} at a time")]
    Capacity {
        /// Who.
        provider: Name,
        /// For how many.
        capacity: u32,
    },
    /// Who has it is not ready.
    #[error("{0} provides it, but is not ready")]
    NotReady(Name),
    /// Who has it is there for others.
    #[error("its providers are taken: one of them is for one target alone")]
    Taken,
    /// A provider outside of Idunn does not answer as it should.
    #[error("{provider}, which the operator named, is not ready: {why}")]
    Outside {
        /// The operator's name of it.
        provider: Name,
        /// What was found instead.
        why: String,
    },
}

impl Lack {
    /// The command that tells more, if one does.
    #[must_use]
    pub fn help(&self) -> Option<String> {
        match self {
            Self::NotReady(provider) => Some(format!("idunn status {provider}")),
            _ => None,
        }
    }
}

/// As people read it.
impl Serialize for Lack {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Whether it is the capability that is needed, in its form and version, and for as many.
pub(super) fn fits(offered: &Capability, needed: &Dependency) -> bool {
    offered.interface() == needed.interface() && offered.capacity >= needed.minimum_capacity
}

/// Whether a target cannot do without it.
#[must_use]
pub fn is_required(needed: &Dependency) -> bool {
    needed.kind != DependencyKind::Optional
}

/// The ready targets that provide what `whose` needs, of all that are admitted.
///
/// # Errors
/// When there are none, or none is left for it: a `private` dependency takes a provider of its own.
pub fn providers<'a>(needed: &Dependency, whose: &Name, admitted: &[Offer<'a>]) -> Result<Vec<&'a Name>, Lack> {
    let (mut found, mut lack) = (Vec::new(), Lack::Nobody);
    for offer in admitted.iter().filter(|offer| offer.target != whose) {
        let Some(offered) = offer.capabilities.iter().find(|offered| offered.interface() == needed.interface()) else {
            continue;
        };
        if offered.capacity < needed.minimum_capacity {
            if lack == Lack::Nobody {
                lack = Lack::Capacity { provider: offer.target.clone(), capacity: offered.capacity };
            }
        } else if offer.ready {
            found.push(offer.target);
        } else {
            lack = Lack::NotReady(offer.target.clone());
        }
    }
    if found.is_empty() {
        return Err(lack);
    }
    // Nobody is told which provider is whose, so only their number says whether one is left.
    let others = admitted.iter().filter(|offer| offer.target != whose);
    let (mut alone, mut together) = (0, 0);
    for other in others {
        let outside = |other: &Dependency| other.kind == DependencyKind::ExternalOperatorBinding;
        let same =
            |other: &&Dependency| is_required(other) && !outside(other) && other.interface() == needed.interface();
        match other.dependencies.iter().find(same).map(|other| other.kind) {
            Some(DependencyKind::Private) => alone += 1,
            Some(_) => together = 1,
            None => {}
        }
    }
    let taken = if needed.kind == DependencyKind::Private { alone + together } else { alone };
    if found.len() > taken { Ok(found) } else { Err(Lack::Taken) }
}
