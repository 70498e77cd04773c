//! The API server of the control plane, with all clusters and the subresources that reach nodes, vaults and accounts.

mod hosting;

pub(crate) use hosting::{Api, Listener};
