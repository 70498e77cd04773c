//! Deprecated names of public items.

use super::{Claim, Decision, Observation, Options, Pod, Resources};
use compute_api::NodeExpiry;

/// The former name of [`earliest_expiry`](super::earliest_expiry).
#[deprecated(note = "renamed to `earliest_expiry`")]
pub fn roll_up<'a>(claims: impl IntoIterator<Item = &'a Claim>) -> Option<NodeExpiry> {
    super::earliest_expiry(claims)
}

/// The former name of [`check_teardown`](super::check_teardown).
///
/// # Errors
/// If the teardown is blocked.
#[deprecated(note = "renamed to `check_teardown`")]
pub fn gate(expiry: Option<NodeExpiry>, ends_at: i64) -> Result<(), String> {
    super::check_teardown(expiry, ends_at)
}

/// The former name of [`unschedulable_pods`](super::unschedulable_pods).
#[deprecated(note = "renamed to `unschedulable_pods`")]
pub fn waiting(observation: &Observation) -> impl Iterator<Item = &Pod> {
    super::unschedulable_pods(observation)
}

/// The former name of [`max_allocatable`](super::max_allocatable).
#[deprecated(note = "renamed to `max_allocatable`")]
pub fn most(observation: &Observation, options: &Options) -> Resources {
    super::max_allocatable(observation, options)
}

/// The former name of [`machine_counts`](super::machine_counts).
#[deprecated(note = "renamed to `machine_counts`")]
pub fn growth(observation: &Observation, decision: &Decision) -> (usize, usize) {
    super::machine_counts(observation, decision)
}

impl Resources {
    /// The former name of [`Self::has_room_for`].
    #[deprecated(note = "renamed to `has_room_for`")]
    pub fn holds(&self, used: Self, other: Self) -> bool {
        self.has_room_for(used, other)
    }

    /// The former name of [`Self::component_max`].
    #[deprecated(note = "renamed to `component_max`")]
    pub fn larger(self, other: Self) -> Self {
        self.component_max(other)
    }
}
