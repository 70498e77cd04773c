//! The names, listings and errors of an account's container registry. The client links this crate, and `image-registry`
//! re-exports it.

mod error;
mod images;
mod names;

pub use error::{Error, ErrorKind, Result};
pub use images::{Image, ImageKind, LOADED_IMAGE_ANNOTATION, Retention, deployment_tag};
pub use names::{Repository, Selector, parse_digest, parse_name};
