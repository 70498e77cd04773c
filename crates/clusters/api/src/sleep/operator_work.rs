//! The writes that only a Pod can act on, and the responses of the Pods.

use jiff::{SignedDuration, Timestamp};

/// How long after a write the writes of Pods count as a response to it.
pub const RESPONSE_PERIOD: SignedDuration = SignedDuration::from_mins(15);

/// The latest write to a cluster that needs one of its operators: a change to a custom resource from outside the cluster,
/// or a deletion that waits for a finalizer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OperatorWork {
    /// The time of the write. It also identifies the write.
    pub written_at: Timestamp,
    /// The kind and the name of the object, such as `Certificate default/web`.
    pub object: String,
    /// Whether a Pod has changed or removed that object since.
    pub is_answered: bool,
    /// The time of the last write of a Pod in the [`RESPONSE_PERIOD`].
    pub last_response: Option<Timestamp>,
}
