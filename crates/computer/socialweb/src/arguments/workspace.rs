//! Arguments of the `workspace` commands.
//!
//! They act on the server on this host, or on a *gateway*, the public API of a remote server.

use super::remote::RemoteFlags;
use super::units;
use clap::{Args, Subcommand};
use std::path::PathBuf;

#[derive(Subcommand, Debug)]
pub enum WorkspaceCommand {
    /// Print an administrator's kubeconfig for a workspace and all workspaces below it
    Kubeconfig(Box<WorkspaceKubeconfigOptions>),
}

#[derive(Args, Debug)]
pub struct WorkspaceKubeconfigOptions {
    /// The workspace's path, such as root:team. Omit it on a gateway, which uses the workspace of your account
    pub(crate) path: Option<String>,
    /// Merge it into this file (mode 0600) as the current context, instead of printing it
    #[arg(long, value_name = "FILE", help_heading = "Kubeconfig")]
    pub(crate) file: Option<PathBuf>,
    /// How long the certificate is valid: from 10m to 7d, or from 1m to 24h on a gateway
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = units::seconds, help_heading = "Kubeconfig")]
    pub(crate) lifetime: u32,
    /// Use the server on this host, even if `SOCIALWEB_GATEWAY` is set
    #[arg(long, conflicts_with = "gateway", help_heading = "Connection")]
    pub(crate) local: bool,
    #[command(flatten)]
    pub(crate) remote: RemoteFlags,
}
