//! Deprecated aliases of renamed items.

use crate::{Brake, Phase, ProbeResult, TargetState};
use idunn_runtime::Name;

pub(crate) mod root {
    #[doc(hidden)]
    pub use crate::{BuildProgress as Progress, Operation as Kind, TargetState as State};

    #[doc(hidden)]
    #[deprecated(note = "renamed to `ReleaseSpec`")]
    pub type Sealed = crate::ReleaseSpec;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `RolloutPolicy`")]
    pub type Terms = crate::RolloutPolicy;

    #[doc(hidden)]
    pub use crate::TargetType as Product;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `DeployedInstance`")]
    pub type Generation = crate::DeployedInstance;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `Backend`")]
    pub type Membership = crate::Backend;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `Versioned`")]
    pub type Seen<T> = crate::Versioned<T>;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `Observation`")]
    pub type Fact<T> = crate::Observation<T>;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `Attempts`")]
    pub type Tried = crate::Attempts;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `UnmetDependency`")]
    pub type Missing = crate::UnmetDependency;

    #[doc(hidden)]
    pub use crate::CommandRejected as Refused;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `RegistryEntry`")]
    pub type Projected = crate::RegistryEntry;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `Brake`")]
    pub type Stop = crate::Brake;

    #[doc(hidden)]
    pub use crate::BrakeState as Reading;

    #[doc(hidden)]
    pub use crate::BrakeOwner as Owner;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `ReportedStatus`")]
    pub type Presence = crate::ReportedStatus;

    #[doc(hidden)]
    pub use crate::registry_entries as projection;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `recovery`")]
    pub mod continuity {
        pub use crate::recovery::*;

        #[doc(hidden)]
        #[deprecated(note = "renamed to `CRASH_LOOP_THRESHOLD`")]
        pub const MANY: usize = CRASH_LOOP_THRESHOLD;
    }

    #[doc(hidden)]
    pub use crate::WaitReason as Note;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `ProbeResult`")]
    pub type Answer = crate::ProbeResult;
}

impl Phase {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_advancing`")]
    #[must_use]
    pub fn is_forward(self) -> bool {
        self.is_advancing()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `activity`")]
    #[must_use]
    pub fn doing(self) -> &'static str {
        self.activity()
    }
}

impl ProbeResult {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `with_previous_failures`")]
    #[must_use]
    pub fn after(self, previous: Option<&Self>) -> Self {
        self.with_previous_failures(previous)
    }
}

impl TargetState {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `has_command`")]
    #[must_use]
    pub fn knows(&self, id: &Name) -> bool {
        self.has_command(id)
    }
}

impl Brake {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_clear`")]
    #[must_use]
    pub fn admits(&self) -> bool {
        self.is_clear()
    }
}

impl TargetState {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `controlling_transaction`")]
    #[must_use]
    pub fn owner(&self) -> Option<&crate::Transaction> {
        Self::controlling_transaction(self)
    }
}

impl crate::Transaction {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `candidate_backend`")]
    #[must_use]
    pub fn membership(&self) -> Option<crate::Backend> {
        Self::candidate_backend(self)
    }
}
