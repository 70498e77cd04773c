//! The container registry of one account: its files, and the OCI distribution API over them.
//!
//! Each account has its own [`Registry`] and shares no file with another, so no request can reveal another account's
//! images. The gateway authenticates a request and passes it to [`api::serve`]. The host's image service reads the same
//! files when a node of the account pulls an image.

pub mod api;
mod blocking;
mod description;
mod index;
mod manifest;
mod pull_scope;
mod quota;
mod registry;
mod retention;
pub mod workloads;

pub use index::Removal;
pub use pull_scope::PullScope;
pub use quota::{Quota, Storage};
pub use registry::Recovery;
pub use registry::Registry;
pub(crate) use registry_protocol::ImageKind;
pub use registry_protocol::{Error, ErrorKind, Image, Repository, Result, Retention, Selector, parse_name};
pub use retention::Reference;
