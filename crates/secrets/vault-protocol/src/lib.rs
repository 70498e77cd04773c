//! The types, limits and JSON encoding of secrets, without I/O. The client links this crate, and `vault` re-exports it.

pub mod clusters;
pub mod encoding;
mod model;

pub use model::{Error, Expected, MAX_PATH_BYTES, MAX_VALUE_BYTES, Secret, Versioned, validate_path, validate_value};
