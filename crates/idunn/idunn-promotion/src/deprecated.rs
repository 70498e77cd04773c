//! Deprecated aliases of renamed items.

use crate::{Brake, Phase, ProbeResult, TargetState};
use idunn_runtime::Name;

pub(crate) mod root {
    pub use crate::{BuildProgress as Progress, Operation as Kind, TargetState as State};

    #[deprecated(note = "renamed to `ReleaseSpec`")]
    pub type Sealed = crate::ReleaseSpec;

    #[deprecated(note = "renamed to `RolloutPolicy`")]
    pub type Terms = crate::RolloutPolicy;

    pub use crate::TargetType as Product;

    #[deprecated(note = "renamed to `DeployedInstance`")]
    pub type Generation = crate::DeployedInstance;

    #[deprecated(note = "renamed to `Backend`")]
    pub type Membership = crate::Backend;

    #[deprecated(note = "renamed to `Versioned`")]
    pub type Seen<T> = crate::Versioned<T>;

    #[deprecated(note = "renamed to `Observation`")]
    pub type Fact<T> = crate::Observation<T>;

    #[deprecated(note = "renamed to `Attempts`")]
    pub type Tried = crate::Attempts;

    #[deprecated(note = "renamed to `UnmetDependency`")]
    pub type Missing = crate::UnmetDependency;

    pub use crate::CommandRejected as Refused;

    #[deprecated(note = "renamed to `RegistryEntry`")]
    pub type Projected = crate::RegistryEntry;

    #[deprecated(note = "renamed to `Brake`")]
    pub type Stop = crate::Brake;

    pub use crate::BrakeState as Reading;

    pub use crate::BrakeOwner as Owner;

    #[deprecated(note = "renamed to `ReportedStatus`")]
    pub type Presence = crate::ReportedStatus;

    pub use crate::registry_entries as projection;

    #[deprecated(note = "renamed to `recovery`")]
    pub mod continuity {
        pub use crate::recovery::*;

        #[deprecated(note = "renamed to `CRASH_LOOP_THRESHOLD`")]
        pub const MANY: usize = CRASH_LOOP_THRESHOLD;
    }

    pub use crate::WaitReason as Note;

    #[deprecated(note = "renamed to `ProbeResult`")]
    pub type Answer = crate::ProbeResult;
}

impl Phase {
    #[deprecated(note = "renamed to `is_advancing`")]
    pub fn is_forward(self) -> bool {
        self.is_advancing()
    }

    #[deprecated(note = "renamed to `activity`")]
    pub fn doing(self) -> &'static str {
        self.activity()
    }
}

impl ProbeResult {
    #[deprecated(note = "renamed to `with_previous_failures`")]
    pub fn after(self, previous: Option<&Self>) -> Self {
        self.with_previous_failures(previous)
    }
}

impl TargetState {
    #[deprecated(note = "renamed to `has_command`")]
    pub fn knows(&self, id: &Name) -> bool {
        self.has_command(id)
    }
}

impl Brake {
    #[deprecated(note = "renamed to `is_clear`")]
    pub fn admits(&self) -> bool {
        self.is_clear()
    }
}

impl TargetState {
    #[deprecated(note = "renamed to `controlling_transaction`")]
    pub fn owner(&self) -> Option<&crate::Transaction> {
        Self::controlling_transaction(self)
    }
}

impl crate::Transaction {
    #[deprecated(note = "renamed to `candidate_backend`")]
    pub fn membership(&self) -> Option<crate::Backend> {
        Self::candidate_backend(self)
    }
}
