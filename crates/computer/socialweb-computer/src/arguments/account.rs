//! Arguments of the `admin account` commands, and of `admin usage`.
//!
//! An account belongs to an AT Protocol user, who has a permanent ID (DID) and a user name (handle).

use super::units;
use atproto::AtIdentifier;
use clap::{Args, Subcommand, ValueEnum};

#[derive(Subcommand, Debug)]
pub(crate) enum AccountCommand {
    /// List accounts
    #[command(visible_alias = "ls")]
    List,
    /// Show an account with its limits, usage and clusters
    Get(AccountArgument),
    /// Override the server's limits for one account
    SetLimits {
        #[command(flatten)]
        target: AccountArgument,
        #[command(flatten)]
        limits: LimitOverrides,
    },
    /// Block an account, revoke its sessions and kubeconfigs, release its nodes, and delete its rented VMs. Its clusters are kept
    Suspend {
        #[command(flatten)]
        target: AccountArgument,
        /// The reason that the owner sees
        #[arg(long, value_name = "TEXT", value_parser = super::abuse::parse_reason, help_heading = "Suspension")]
        reason: Option<String>,
    },
    /// Let a suspended account sign in again. Its members and tokens work again, and its kubeconfigs stay revoked
    Resume(AccountArgument),
    /// Delete an account with all its clusters and volumes. It can sign in again unless it is suspended
    #[command(visible_alias = "rm")]
    Delete {
        #[command(flatten)]
        target: AccountArgument,
        /// Confirm the deletion of an account that has clusters
        #[arg(long, help_heading = "Deletion")]
        yes: bool,
        /// Do not wait for the deletion to finish
        #[arg(long, help_heading = "Deletion")]
        no_wait: bool,
    },
}

#[derive(Args, Debug)]
pub(crate) struct AccountArgument {
    /// The account's DID, or its handle at the last sign-in
    #[arg(value_parser = AtIdentifier::from_input)]
    pub(crate) account: AtIdentifier,
}

#[derive(Args, Debug)]
#[command(next_help_heading = "Limits")]
pub(crate) struct LimitOverrides {
    /// Maximum number of clusters
    #[arg(long, value_name = "N")]
    pub(crate) clusters: Option<u32>,
    /// Maximum number of nodes in all clusters
    #[arg(long, value_name = "N")]
    pub(crate) nodes: Option<u32>,
    /// Maximum total capacity of persistent volumes and pushed images
    #[arg(long, value_name = "SIZE", value_parser = units::mebibytes)]
    pub(crate) volume_size: Option<u32>,
    /// Maximum total size of stored API objects
    #[arg(long, value_name = "SIZE", value_parser = units::mebibytes)]
    pub(crate) stored_size: Option<u32>,
    /// Maximum memory that the server holds for the account
    #[arg(long, value_name = "SIZE", value_parser = units::mebibytes)]
    pub(crate) memory: Option<u32>,
    /// Maximum node-hours per calendar month
    #[arg(long, value_name = "HOURS", value_parser = node_hours)]
    pub(crate) node_hours: Option<String>,
    /// Maximum traffic per calendar month
    #[arg(long, value_name = "SIZE", value_parser = units::mebibytes)]
    pub(crate) traffic: Option<u32>,
    /// Maximum new certificates in 7 days
    #[arg(long, value_name = "N")]
    pub(crate) certificates: Option<u32>,
    /// Return these limits to the server's defaults
    #[arg(long, value_name = "LIMIT", value_delimiter = ',')]
    pub(crate) reset: Vec<Limit>,
}

/// Names one flag of [`LimitOverrides`], for `--reset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Limit {
    Clusters,
    Nodes,
    VolumeSize,
    StoredSize,
    Memory,
    NodeHours,
    Traffic,
    Certificates,
}

fn node_hours(text: &str) -> Result<String, &'static str> {
    api::account::parse_node_hours(text).map(|_| text.to_owned())
}

#[derive(Args, Debug)]
#[command(next_help_heading = "Usage report")]
pub(crate) struct UsageOptions {
    /// The calendar month in UTC [default: the current one]
    #[arg(long, value_name = "YYYY-MM")]
    pub(crate) month: Option<api::account::Month>,
    /// Print CSV for a spreadsheet
    #[arg(long)]
    pub(crate) csv: bool,
}
