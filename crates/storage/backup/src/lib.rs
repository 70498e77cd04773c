//! Archives of clusters and of whole servers, and crash-consistent copies of volumes that are in use.
//!
//! | Module | Content |
//! | --- | --- |
//! | [`archive`] | The file format: compressed blocks of records, with a checksum and optional encryption |
//! | [`volumes`] | Snapshots of a cluster's volumes, and their export and import |
//! | [`server`] | Backup and restore of the store and the state directory |
//! | [`repository`] | Incremental and continuous backups of a server in S3-compatible storage or a directory |
//! | [`stream`] | Connects the blocking archive reader and writer to HTTP bodies |
//!
//! The API server reads and writes the objects of a single cluster, because that needs knowledge of their kinds.

pub mod archive;
mod disk;
mod error;
pub mod repository;
pub mod server;
mod spool;
pub mod stream;
pub mod volumes;

pub use disk::{Disk, file_system_space};
pub use error::{Error, Result};
pub use spool::Spool;
