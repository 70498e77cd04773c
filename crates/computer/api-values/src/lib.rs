//! What both sides of the Kubernetes API read and write: `Status` errors and quantities.

pub mod quantity;
pub mod status;
