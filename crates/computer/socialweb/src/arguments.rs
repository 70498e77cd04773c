//! The arguments of the commands that both programs have.

pub(crate) mod access;
pub mod access_log;
pub(crate) mod app;
pub mod cluster;
pub(crate) mod deploy;
pub mod help;
pub(crate) mod invitation;
pub mod link;
pub(crate) mod member;
pub(crate) mod registry;
pub mod remote;
pub mod renting;
pub(crate) mod secret;
pub(crate) mod ssh_key;
pub(crate) mod token;
pub mod units;
pub mod vm;
pub(crate) mod webhook;
pub mod workspace;

pub(crate) use cluster::{
    ClusterBackupsOptions, ClusterCommand, ClusterOptions, ClusterPurgeOptions, ClusterRestoreOptions,
    CredentialOptions, ExportOptions, ForkOptions, ImportOptions, KubeconfigOptions, NodeFlags, Setting,
};

use clap::Subcommand;
use std::path::PathBuf;

// The help shows a command only if the `COMMAND_GROUPS` of the program list it.
#[derive(Subcommand, Debug)]
pub enum ClientCommand {
    /// Run a project or an image in a cluster and print its URL
    Deploy(Box<deploy::DeployOptions>),
    /// List the apps from `deploy`, read their logs, roll them back and delete them
    App(Box<app::AppOptions>),
    /// Manage clusters and their kubeconfigs
    Cluster(Box<ClusterOptions>),
    /// Manage the versioned secrets in a cluster's vault
    Secret(Box<secret::SecretOptions>),
    /// Manage the images and tokens of your container registry
    Registry(registry::RegistryOptions),
    /// Get a kubeconfig for a workspace
    #[command(subcommand)]
    Workspace(workspace::WorkspaceCommand),
    /// Log in to a gateway with an atproto account
    Login(remote::LoginOptions),
    /// End the session on a gateway, and revoke the kubeconfigs that it issued
    Logout(remote::LogoutOptions),
    /// Show the account that commands use, with its usage and limits
    Whoami(remote::TargetFlags),
    /// Share an account or a cluster, and switch to a shared account
    Member(member::MemberOptions),
    /// Manage the tokens with which pipelines deploy
    Token(token::TokenOptions),
    /// Manage the keys with which you log in to a gateway over SSH
    SshKey(ssh_key::SshKeyOptions),
    /// Get notified of crashes, monthly limits and a lost sign-in
    Webhook(webhook::WebhookOptions),
}

/// Rejects a missing file at startup, because it would otherwise fail a node much later.
pub fn existing_file(path: &str) -> Result<PathBuf, String> {
    match std::fs::metadata(path) {
        Ok(found) if found.is_file() => Ok(path.into()),
        Ok(_) => Err("it is not a file".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}
