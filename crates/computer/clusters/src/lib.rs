//! Virtual clusters: their life, how their nodes scale, and the machines that are claimed for them.
//!
//! Three controllers over the home workspaces: the life of a `Cluster` ([`Clusters`] starts them
//! all), the scaler, which simulates the scheduler to create and delete `NodeClaim`s, and the fulfilment
//! of claims by a `compute_api::NodeProvider`. A fourth archives the logs of finished Pods.

mod change;
mod claims;
mod conditions;
mod homes;
mod lifecycle;
mod logs;
mod machine_index;
mod observe;
mod options;
pub mod scale;
mod scaler;
mod service;
mod settings;

pub use claims::VolumeFlusher;
pub use logs::{ArchivedLog, LogArchive};
pub use machine_index::MachineIndex;
pub use options::Options;
pub use service::Clusters;
