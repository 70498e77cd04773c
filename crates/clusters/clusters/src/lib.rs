//! Controllers for virtual clusters. A `Workspace` is a user's account, and a `NodeClaim` requests the VM of one node.
//! [`Clusters`] starts all of them:
//!
//! - The workspace controller deletes the `Cluster`s of a deleted `Workspace`.
//! - The lifecycle controller initializes, stops and deletes `Cluster`s.
//! - The scaler simulates the scheduler to create and delete `NodeClaim`s.
//! - The NodeClaim controller provisions machines from a `compute_api::NodeProvider`.
//! - The sleep controller stops or suspends the nodes of clusters without traffic, and wakes the clusters on demand.
//! - The hibernation controller removes idle clusters from the informer caches.
//! - The log collector archives the logs of finished Pods.

mod accounts;
mod bills;
mod claim_summary;
mod claims;
mod cluster_index;
mod conditions;
mod defaults;
mod eviction;
mod expiry;
mod hibernation;
mod lifecycle;
mod logs;
mod machine_index;
mod machine_type;
mod observe;
mod options;
mod outbound;
mod references;
mod scaler;
mod service;
mod settings;
mod shutdown;
mod sleep;
mod takedowns;
mod teardown;
mod update;
mod workspaces;

pub use claims::VolumeFlusher;
pub use defaults::Defaults;
pub use hibernation::is_hibernated;
pub use lifecycle::{ClusterSaver, DeletedClusterKeeper, SaveProgress};
pub use logs::{ArchivedLog, LogArchive};
pub use machine_index::MachineIndex;
pub use options::Options;
pub use outbound::OutboundService;
pub use scaler::PodSizeCheck;
pub use service::Clusters;
pub use sleep::{ClaimedNode, DiscardedNode, NodeSuspender, SavedNodes, SleepHook, Traffic, TrafficGuard, WorkLog};
pub use sleep::{Keepers, ValueKeeper};
pub use takedowns::spawn_takedown_controller;
