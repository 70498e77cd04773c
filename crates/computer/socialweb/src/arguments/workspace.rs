//! Arguments of the `workspace` commands.

use super::remote::TargetFlags;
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
    /// The workspace's path, such as root:team. Only the operator gives one; others get that of their account
    pub(crate) path: Option<String>,
    /// Merge it into this file (mode 0600) as the current context, instead of printing it
    #[arg(long, value_name = "FILE", help_heading = "Kubeconfig")]
    pub(crate) file: Option<PathBuf>,
    /// How long the certificate is valid: from 1m to 24h, or from 10m to 7d for the operator
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = units::seconds, help_heading = "Kubeconfig")]
    pub(crate) lifetime: u32,
    #[command(flatten)]
    pub(crate) target: TargetFlags,
}
