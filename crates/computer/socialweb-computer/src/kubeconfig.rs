//! Generates kubeconfig files, merges them into a user's file, and creates clients from them.

mod merge;

pub(crate) use merge::merge_into_file;
pub(crate) use server::kubeconfig::{Access, check_permission, client, render, render_with_user};
