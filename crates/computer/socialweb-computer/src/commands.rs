//! Implementations of the subcommands other than `serve`.

pub(crate) mod abuse;
pub(crate) mod account;
pub(crate) mod admitted_bidders;
mod answers;
pub(crate) mod app;
pub(crate) mod atproto_relay;
pub(crate) mod backup;
pub(crate) mod bidder;
pub(crate) mod check_host;
pub(crate) mod cloud;
pub(crate) mod cluster;
pub(crate) mod deploy;
pub(crate) mod dev;
pub(crate) mod doctor;
pub(crate) mod drain;
pub(crate) mod guest_image;
pub(crate) mod image;
pub(crate) mod ingress;
pub(crate) mod ingress_relay;
pub(crate) mod key;
pub(crate) mod login;
pub(crate) mod member;
pub(crate) mod missing_files;
pub(crate) mod pki;
pub(crate) mod prepare_host;
pub(crate) mod refresh_kernel;
pub(crate) mod registry;
pub(crate) mod relay;
pub(crate) mod request;
pub(crate) mod requester;
mod requests;
pub(crate) mod secret;
pub(crate) mod service;
pub(crate) mod sign_in;
mod signals;
pub(crate) mod ssh_key;
pub(crate) mod status;
mod stdio;
pub(crate) mod store;
pub(crate) mod token;
mod transfer;
pub(crate) mod trust;
pub(crate) mod usage;
pub(crate) mod webhook;

use crate::output::Format;
use anyhow::Result;
use serde_json::json;
use std::process::ExitCode;

/// Prints the versions of the program and of the Kubernetes API.
pub(crate) fn version(output: Format) -> Result<ExitCode> {
    let version = env!("CARGO_PKG_VERSION");
    output.print(&json!({"version": version, "kubernetes": "v1.36"}), || {
        format!("socialweb-computer {version} (Kubernetes API v1.36)")
    })?;
    Ok(ExitCode::SUCCESS)
}
