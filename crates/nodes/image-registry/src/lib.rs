//! The container registry of one account: its files, and the OCI distribution API over them.
//!
//! Each account has its own [`Registry`] and shares no file with another, so no request can reveal another account's
//! images. The gateway authenticates a request and passes it to [`api::serve`]. The host's image service reads the same
//! files when a node of the account pulls an image.

pub mod api;
mod description;
mod error;
mod index;
mod manifest;
mod names;
mod quota;
mod registry;
mod retention;

pub use description::ImageKind;
pub use error::{Error, ErrorKind, Result};
pub use index::{Image, Removal};
pub use names::{Repository, Selector, parse_name};
pub use quota::{Quota, Storage};
pub use registry::Registry;
pub use retention::{Reference, Retention};
