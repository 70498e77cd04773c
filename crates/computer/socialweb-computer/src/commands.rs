//! Implementations of the subcommands other than `serve`.

pub(crate) mod account;
mod answers;
pub(crate) mod backup;
pub(crate) mod bidder;
pub(crate) mod check_host;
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
pub(crate) mod pki;
pub(crate) mod prepare_host;
pub(crate) mod refresh_kernel;
pub(crate) mod registry;
pub(crate) mod relay;
pub(crate) mod request;
pub(crate) mod secret;
pub(crate) mod service;
pub(crate) mod sign_in;
pub(crate) mod ssh_key;
pub(crate) mod status;
pub(crate) mod store;
mod transfer;
pub(crate) mod trust;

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
