//! Generates kubeconfig files, adds them to and removes them from a user's file, and creates clients from them.

mod merge;
mod remove;

pub(crate) use gateway_protocol::kubeconfig::render_with_user;
pub use gateway_protocol::kubeconfig::{Access, check_permission, client, render};
pub(crate) use merge::merge_into_file;
pub(crate) use remove::{ClusterIdentity, default_files, remove_from_file};
