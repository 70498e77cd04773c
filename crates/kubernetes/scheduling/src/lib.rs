//! Pod placement without I/O: the filters and scores of the scheduler.
//!
//! The scheduler applies them to the nodes that exist. The scaler (the node autoscaler) applies them to nodes that it
//! could start or remove.

mod affinity;
pub mod daemons;
mod decide;
mod demand;
mod matching;
pub mod meta;
mod node_pods;
pub mod pods;
pub mod preemption;
mod resources;
mod score;
pub mod sizing;
mod snapshot;
mod spread;
mod storage;
pub mod taints;
pub mod volumes;

pub use decide::has_claim_conflict;
pub use decide::{Unschedulable, decide, filter};
pub use matching::{satisfies_node_affinity, selects, tolerates};
pub use node_pods::NodePods;
pub use resources::{Resources, requests, requests_with_defaults};
pub use snapshot::Snapshot;
pub use storage::{BindingState, DISK_DRIVER, Preparation, Storage};

/// Node label that limits the number of Pods on the node. DaemonSet Pods and terminating Pods do not count, and a Pod
/// that is nominated for the node may exceed the limit.
pub const POD_LIMIT_LABEL: &str = "socialweb.computer/pods-per-node";
/// Annotation of a node that the scaler has cordoned for removal. The value is the Unix time of the cordon.
pub const SCALE_IN_ANNOTATION: &str = "socialweb.computer/scale-in";

#[cfg(test)]
mod tests;
