//! The files that a server stores for its clusters and accounts.
//!
//! | Item | Purpose |
//! | --- | --- |
//! | [`Kind`] | Declares each kind of file: its owner, charge and proof, and its behaviour in a backup, deletion, fork and failover |
//! | [`ClustersDirectory`] | The directory `clusters`, which can be a mount point, and which replicas share |
//! | [`Inventory`] | The records in the store of the files that must exist |
//! | [`deleted`] | The files of the deleted clusters that can still be restored |
//! | [`content`] | Copies of sparse files, and the check of free space that precedes a write |
//!
//! This crate is internal. Its enums are exhaustive, so that a new variant fails the build of the code that must handle it.

pub mod content;
pub mod deleted;
mod directory;
mod inventory;
mod kinds;

pub use directory::ClustersDirectory;
pub use inventory::{IndexReader, Inventory, Survey, record_restored_length, restored_value};
pub use kinds::KEPT_IMAGES_DIRECTORY;
pub use kinds::{
    Backup, Charge, Declaration, Deletion, Failover, Fork, INDEX_FILE, Kind, Owner, Proof, image_name, is_valid_handle,
};
