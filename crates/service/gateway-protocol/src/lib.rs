//! The types and formats that a server shares with its clients. The client links this crate, so it must stay portable.

mod backups;
pub mod files;
pub mod kubeconfig;
pub mod proof;
mod registry;
pub mod ssh_keys;
pub mod tokens;
pub mod version;
pub mod wire_messages;

pub use backups::{BackupGap, ClusterBackup, INTERRUPTED_RESTORE_ANNOTATION, INTERRUPTION_LIFETIME, RestoredCluster};
pub use registry::{OWN_REGISTRY_HOST, image_hosts, registry_hosts, stable_image_host};
pub use tokens::{select_account, selected_account, token_account};
