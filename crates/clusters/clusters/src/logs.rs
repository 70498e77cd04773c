//! Keeps the logs of finished Pods after their node is released.
//!
//! The collector copies a Pod's logs from its node when the Pod finishes, and deletes them with the Pod. The scaler
//! delays the release of a node until the copies exist. The API server reads them when the node is not connected.

mod archive;
pub(crate) mod collector;
mod text;

pub use archive::{ArchivedLog, LogArchive};

#[cfg(test)]
mod tests;
