//! Arguments of the `cluster` commands.

use super::access::{AccessCommand, CopyFlags, IsolationFlags};
use super::remote::TargetFlags;
use super::renting::ClusterMarketFlags;
use super::units;
use atproto::AtIdentifier;
use clap::{Args, Subcommand, ValueEnum};
use std::ffi::OsString;
use std::path::PathBuf;

const MAX_EXPIRY_SECS: u32 = 366 * 86_400;
/// A gateway issues no longer kubeconfig.
const MAX_RUN_SECS: u32 = 86_400;

#[derive(Args, Debug)]
pub struct ClusterOptions {
    #[command(flatten)]
    pub(crate) target: TargetFlags,
    #[command(subcommand)]
    pub(crate) command: ClusterCommand,
}

#[derive(Subcommand, Debug)]
pub(crate) enum ClusterCommand {
    /// Create a cluster and wait until it is Ready
    Create {
        /// The cluster's name
        name: String,
        /// Delete the cluster with its data after this time, such as 1h [default: never]
        #[arg(long, value_name = "DURATION", value_parser = parse_expiry, help_heading = "Settings")]
        expires_after: Option<u32>,
        #[command(flatten)]
        nodes: NodeFlags,
    },
    /// Run a command with the kubeconfig of a new cluster, and then delete the cluster
    Run {
        #[command(flatten)]
        options: RunOptions,
        #[command(flatten)]
        nodes: NodeFlags,
    },
    /// Make images of this machine available to the new Pods of a cluster, under their own names
    Load {
        /// The cluster's name
        name: String,
        /// An image of Docker or Podman, or an archive from `docker save`
        #[arg(value_name = "IMAGE", required = true)]
        images: Vec<String>,
    },
    /// Create a cluster as a copy of another, with its objects, vault and volumes but new credentials
    Fork(ForkOptions),
    /// Write a cluster's objects, vault and volumes to an archive. Secrets in it are not encrypted
    Export(ExportOptions),
    /// Create a cluster from the archive that `cluster export` wrote
    Import(ImportOptions),
    /// List the scheduled backups of a cluster, or the newest backup of each cluster, including deleted ones
    Backups(ClusterBackupsOptions),
    /// Restore a cluster's objects, vault and volumes from a backup or a moment, as a new cluster or in place
    Restore(ClusterRestoreOptions),
    /// Change the settings of a cluster. A new node size applies to nodes that start afterwards
    Update {
        /// The cluster's name
        name: String,
        #[command(flatten)]
        nodes: NodeFlags,
        #[command(flatten)]
        isolation: IsolationFlags,
        /// Return these settings to their defaults
        #[arg(long, value_name = "SETTING", value_delimiter = ',', help_heading = "Settings")]
        reset: Vec<Setting>,
    },
    /// List clusters
    #[command(visible_alias = "ls")]
    List,
    /// Show one cluster
    Get {
        /// The cluster's name
        name: String,
    },
    /// Manage the share links, header secrets and exceptions of a private cluster
    #[command(subcommand)]
    Access(AccessCommand),
    /// Show the request counts, errors, latencies and access log of a cluster's sites and LoadBalancers
    Requests {
        /// The cluster's name
        name: String,
        #[command(flatten)]
        log: super::access_log::LogFlags,
    },
    /// Release a cluster's nodes and stop serving its API. Its objects and volumes are kept
    Stop {
        /// The cluster's name
        name: String,
        /// Do not wait until the nodes are released
        #[arg(long, help_heading = "Waiting")]
        no_wait: bool,
    },
    /// Start a stopped cluster and wait until it is Ready
    Start {
        /// The cluster's name
        name: String,
    },
    /// Stop or suspend a cluster's nodes now. A request or `cluster wake` starts them again
    Sleep {
        /// The cluster's name
        name: String,
        /// Do not wait until the nodes are released or suspended
        #[arg(long, help_heading = "Waiting")]
        no_wait: bool,
    },
    /// Wake a sleeping cluster and wait until its workloads are ready
    Wake {
        /// The cluster's name
        name: String,
        /// Do not wait for the workloads
        #[arg(long, help_heading = "Waiting")]
        no_wait: bool,
    },
    /// Print a kubeconfig with a short-lived client certificate
    Kubeconfig(KubeconfigOptions),
    /// List the kubeconfigs that the gateway has issued for a cluster
    ListKubeconfigs {
        /// The cluster's name
        name: String,
    },
    /// Revoke a kubeconfig that the gateway has issued, and end its open requests
    RevokeKubeconfig {
        /// The cluster's name
        name: String,
        /// The serial number that `list-kubeconfigs` shows
        serial: String,
    },
    /// The credential plugin of `kubeconfig --exec`
    #[command(hide = true)]
    Credential(CredentialOptions),
    /// Delete a cluster with everything in it, remove its kubeconfig context, and wait until it is gone
    #[command(visible_alias = "rm")]
    Delete {
        /// The cluster's name
        name: String,
        /// Do not ask before deleting volumes. The command asks only on a terminal
        #[arg(long, help_heading = "Deletion")]
        yes: bool,
        /// Succeed if there is no such cluster
        #[arg(long, help_heading = "Deletion")]
        ignore_not_found: bool,
        /// Do not wait for the deletion to finish
        #[arg(long, help_heading = "Waiting")]
        no_wait: bool,
        /// Erase the data at once. By default, a cluster with volumes can be restored for seven days
        #[arg(long, conflicts_with = "no_wait", help_heading = "Deletion")]
        purge: bool,
    },
    /// Erase a deleted cluster that the server keeps for a restore, which frees its storage
    Purge(ClusterPurgeOptions),
}

#[derive(Args, Debug)]
pub(crate) struct ClusterPurgeOptions {
    /// The name of the deleted cluster. An existing cluster with this name is not affected
    pub(crate) name: String,
    /// The ID in `cluster backups`, if several deleted clusters have this name
    #[arg(long, value_name = "ID", help_heading = "Deletion")]
    pub(crate) backup: Option<String>,
    /// Erase a cluster of this account, given as a DID or handle
    #[arg(long, value_parser = AtIdentifier::from_input, help_heading = "Operator")]
    pub(crate) account: Option<AtIdentifier>,
}

#[derive(Args, Debug)]
pub(crate) struct RunOptions {
    /// Start with a copy of this cluster, with its data and secrets
    #[arg(long, value_name = "CLUSTER", help_heading = "Cluster")]
    pub(crate) fork_of: Option<String>,
    #[command(flatten)]
    pub(crate) isolation: IsolationFlags,
    /// Delete the cluster after this time, at most 24h, even if the command still runs or this program was killed
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_run_expiry, help_heading = "Cluster")]
    pub(crate) expires_after: u32,
    /// Load this image first, as `cluster load` does. Repeatable
    #[arg(long = "load", value_name = "IMAGE", help_heading = "Cluster")]
    pub(crate) images: Vec<String>,
    /// The program and its arguments. It gets `KUBECONFIG`, and the cluster's name in `SOCIALWEB_TEST_CLUSTER`
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Args, Debug)]
pub(crate) struct ForkOptions {
    /// The cluster to copy. It keeps running
    pub(crate) source: String,
    /// The new cluster's name
    pub(crate) name: String,
    /// Create the cluster stopped, so that its workloads do not run until `cluster start`
    #[arg(long, help_heading = "Settings")]
    pub(crate) stopped: bool,
    /// Delete the new cluster with its data after this time, such as 1h [default: never]
    #[arg(long, value_name = "DURATION", value_parser = parse_expiry, conflicts_with = "stopped")]
    #[arg(help_heading = "Settings")]
    pub(crate) expires_after: Option<u32>,
    #[command(flatten)]
    pub(crate) copy: CopyFlags,
}

#[derive(Args, Debug)]
pub(crate) struct ExportOptions {
    /// The cluster's name
    pub(crate) name: String,
    /// The file to create. It must not exist
    pub(crate) file: PathBuf,
}

#[derive(Args, Debug)]
pub(crate) struct ImportOptions {
    /// The archive
    pub(crate) file: PathBuf,
    /// The new cluster's name
    pub(crate) name: String,
    /// Create the cluster stopped, so that its workloads do not run until `cluster start`
    #[arg(long, help_heading = "Settings")]
    pub(crate) stopped: bool,
    /// Ignore the archive's cluster settings, such as the node size and the market policy
    #[arg(long, help_heading = "Settings")]
    pub(crate) default_settings: bool,
    #[command(flatten)]
    pub(crate) copy: CopyFlags,
}

#[derive(Args, Debug)]
pub(crate) struct ClusterBackupsOptions {
    /// The cluster's name. It may have been deleted
    pub(crate) name: Option<String>,
    /// List the clusters of this account, given as a DID or handle
    #[arg(long, value_parser = AtIdentifier::from_input, help_heading = "Operator")]
    pub(crate) account: Option<AtIdentifier>,
    /// List the clusters of all workspaces, including those of deleted accounts
    #[arg(long, conflicts_with = "account", help_heading = "Operator")]
    pub(crate) all: bool,
}

#[derive(Args, Debug, Default)]
pub(crate) struct ClusterRestoreOptions {
    /// The cluster's name in the backup
    pub(crate) name: String,
    /// The backup, as `cluster backups NAME` lists it [default: the newest]
    #[arg(long, value_name = "ID", help_heading = "Backup")]
    pub(crate) backup: Option<String>,
    /// Restore the last moment of the continuous backup before this time: 2026-03-01T14:30:00Z, or '10m ago'
    #[arg(long, value_name = "TIME", value_parser = units::past_time, conflicts_with = "backup")]
    #[arg(help_heading = "Backup")]
    pub(crate) at: Option<jiff::Timestamp>,
    /// Continue if the backup lacks a volume. Pods that use that volume do not start
    #[arg(long, help_heading = "Backup")]
    pub(crate) allow_missing_volumes: bool,
    /// Replace the cluster's objects, vault and volumes after a backup of them, and keep its URLs and kubeconfigs. A
    /// deleted cluster gets its former URLs
    #[arg(long, conflicts_with_all = ["new_name", "from"], help_heading = "Backup")]
    pub(crate) in_place: bool,
    /// The new cluster's name [default: NAME]
    #[arg(long = "as", value_name = "NEW_NAME", help_heading = "Settings")]
    pub(crate) new_name: Option<String>,
    /// Leave the cluster stopped, so that its workloads do not run until `cluster start`
    #[arg(long, help_heading = "Settings")]
    pub(crate) stopped: bool,
    /// Ignore the backup's cluster settings, such as the node size and the market policy
    #[arg(long, help_heading = "Settings")]
    pub(crate) default_settings: bool,
    #[command(flatten)]
    pub(crate) copy: CopyFlags,
    /// Restore a cluster of this account, given as a DID or handle, into that account
    #[arg(long, value_parser = AtIdentifier::from_input, help_heading = "Operator")]
    pub(crate) account: Option<AtIdentifier>,
    /// Take the cluster from this workspace of `cluster backups --all`. It is restored into `root` or --account
    #[arg(long, value_name = "WORKSPACE", help_heading = "Operator")]
    pub(crate) from: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct KubeconfigOptions {
    /// The cluster's name
    pub(crate) name: String,
    /// Merge it into this file (mode 0600) as the current context, instead of printing it
    #[arg(long, value_name = "FILE", help_heading = "Kubeconfig")]
    pub(crate) file: Option<PathBuf>,
    /// How long the certificate is valid: from 1m to 24h, or to 7d for the operator
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = units::seconds, help_heading = "Kubeconfig")]
    pub(crate) lifetime: u32,
    /// Make kubectl run this program for certificates, so that the kubeconfig has no key and does not expire
    #[arg(long, help_heading = "Kubeconfig")]
    pub(crate) exec: bool,
    /// Request a certificate that is valid until it is revoked
    #[arg(long, conflicts_with_all = ["exec", "lifetime"], help_heading = "Kubeconfig")]
    pub(crate) no_expiry: bool,
}

/// Users' kubeconfigs contain these arguments, so they must stay compatible.
#[derive(Args, Debug)]
pub(crate) struct CredentialOptions {
    /// The cluster's name
    pub(crate) name: String,
    /// The lifetime of a new certificate
    #[arg(long, value_name = "SECONDS", help_heading = "Kubeconfig")]
    pub(crate) lifetime: u32,
    /// The account that must be logged in
    #[arg(long, help_heading = "Kubeconfig")]
    pub(crate) did: Option<atproto::Did>,
    /// The account that shares the cluster, whichever one `member switch` has selected
    #[arg(long, value_name = "DID", help_heading = "Kubeconfig")]
    pub(crate) owner: Option<atproto::Did>,
}

/// The settings of a cluster.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Settings")]
pub(crate) struct NodeFlags {
    /// `private` admits only members, share links and header secrets to the URLs; or `public` [default: public, but
    /// private for a copy]
    #[arg(long, value_name = "MODE")]
    pub(crate) access: Option<api::access::AccessMode>,
    /// Maximum number of nodes [default: 10]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    pub(crate) max_nodes: Option<i32>,
    /// Pods per node above which another node is started, not counting DaemonSets [default: 8]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    pub(crate) pods_per_node: Option<i32>,
    /// How long an unneeded node is kept, such as 30s or 5m [default: `serve --hold`]
    #[arg(long, value_name = "DURATION", value_parser = parse_hold)]
    pub(crate) hold: Option<u32>,
    /// Stop or suspend the nodes after this long without traffic; a request wakes them [default: never]
    #[arg(long, value_name = "DURATION", value_parser = super::units::positive_seconds)]
    pub(crate) sleep_after: Option<u32>,
    /// How to sleep: `stop` deletes the Pods, and `suspend` saves them to disk with their memory [default: stop]
    #[arg(long, value_name = "MODE")]
    pub(crate) sleep_mode: Option<api::sleep::SleepMode>,
    /// Let sleep discard the data in emptyDir volumes, which otherwise keep the cluster awake [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) sleep_discard_empty_dirs: Option<bool>,
    /// Requests for this path, or below it, neither wake the cluster nor keep it awake. Repeatable; replaces the list
    #[arg(long, value_name = "PATH", value_parser = parse_exempt_path)]
    pub(crate) sleep_exempt_path: Vec<String>,
    /// Requests whose User-Agent contains this text neither wake the cluster nor keep it awake. Repeatable; replaces the list
    #[arg(long, value_name = "TEXT", value_parser = parse_exempt_user_agent)]
    pub(crate) sleep_exempt_user_agent: Vec<String>,
    /// Wake for a write to a custom resource, and for a deletion that waits for an operator [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) sleep_wake_on_writes: Option<bool>,
    /// Wake on this cron schedule, such as "0 * * * *". It is in UTC, or follows a prefix such as TZ=Europe/Berlin
    #[arg(long, value_name = "SCHEDULE", value_parser = parse_wake_schedule)]
    pub(crate) sleep_wake_schedule: Option<String>,
    /// Virtual CPUs of a node [default: 1, or more if a Pod needs it]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    pub(crate) cpus: Option<i32>,
    /// Memory of a node, such as 2Gi [default: 512Mi, or more if a Pod needs it]
    #[arg(long, alias = "mem", value_name = "SIZE", value_parser = parse_node_memory)]
    pub(crate) memory: Option<u32>,
    /// Disk of a node, up to `serve --max-node-disk` [default: 20Gi, or more if a Pod needs it]
    #[arg(long, value_name = "SIZE", value_parser = parse_node_disk)]
    pub(crate) disk: Option<u32>,
    /// Maximum total size of the cluster's persistent volumes [default and maximum: the server's limit]
    #[arg(long, value_name = "SIZE", value_parser = units::mebibytes)]
    pub(crate) storage_limit: Option<u32>,
    #[command(flatten)]
    pub(crate) market: ClusterMarketFlags,
}

/// Names one flag of [`NodeFlags`], for `--reset`.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Setting {
    NodeProvider,
    MarketPolicy,
    Bidder,
    DenyBidder,
    MaxNodes,
    PodsPerNode,
    Hold,
    SleepAfter,
    SleepMode,
    SleepDiscardEmptyDirs,
    SleepExemptPath,
    SleepExemptUserAgent,
    SleepWakeOnWrites,
    SleepWakeSchedule,
    Cpus,
    Memory,
    Disk,
    StorageLimit,
}

impl Setting {
    /// The path of the setting below the Cluster's `spec`.
    pub(crate) fn field(self) -> (&'static str, &'static str) {
        match self {
            Self::NodeProvider => ("nodes", "provider"),
            Self::MarketPolicy => ("market", "policy"),
            Self::Bidder => ("market", "bidders"),
            Self::DenyBidder => ("market", "deniedBidders"),
            Self::MaxNodes => ("nodes", "max"),
            Self::PodsPerNode => ("nodes", "podsPerNode"),
            Self::Hold => ("nodes", "holdSeconds"),
            Self::SleepAfter => ("sleep", "afterSeconds"),
            Self::SleepMode => ("sleep", "mode"),
            Self::SleepDiscardEmptyDirs => ("sleep", "discardEmptyDirs"),
            Self::SleepExemptPath => ("sleep", "exemptPaths"),
            Self::SleepExemptUserAgent => ("sleep", "exemptUserAgents"),
            Self::SleepWakeOnWrites => ("sleep", "wakeOnWrites"),
            Self::SleepWakeSchedule => ("sleep", "wakeSchedule"),
            Self::Cpus => ("nodes", "cpus"),
            Self::Memory => ("nodes", "memoryMiB"),
            Self::Disk => ("nodes", "diskMiB"),
            Self::StorageLimit => ("storage", "limitMiB"),
        }
    }
}

fn parse_expiry(text: &str) -> Result<u32, String> {
    match units::positive_seconds(text)? {
        seconds if seconds > MAX_EXPIRY_SECS => Err("the maximum is 366d".to_owned()),
        seconds => Ok(seconds),
    }
}

fn parse_run_expiry(text: &str) -> Result<u32, String> {
    match units::positive_seconds(text)? {
        seconds if seconds > MAX_RUN_SECS => Err("the maximum is 24h; use `cluster create` for longer".to_owned()),
        seconds => Ok(seconds),
    }
}

fn parse_hold(text: &str) -> Result<u32, String> {
    let seconds = units::seconds(text)?;
    i32::try_from(seconds).map(|_| seconds).map_err(|_| format!("the maximum is {} seconds", i32::MAX))
}

fn parse_exempt_path(text: &str) -> Result<String, &'static str> {
    api::sleep::check_exempt_path(text).map(|()| text.to_owned())
}

fn parse_exempt_user_agent(text: &str) -> Result<String, &'static str> {
    api::sleep::check_exempt_user_agent(text).map(|()| text.to_owned())
}

fn parse_wake_schedule(text: &str) -> Result<String, String> {
    text.parse::<api::sleep::WakeSchedule>().map(|_| text.to_owned())
}

pub fn parse_node_memory(text: &str) -> Result<u32, String> {
    parse_size_at_least(text, api::MIN_NODE_MEMORY_MIB)
}

pub fn parse_node_disk(text: &str) -> Result<u32, String> {
    parse_size_at_least(text, api::MIN_NODE_DISK_MIB)
}

fn parse_size_at_least(text: &str, minimum_mib: u32) -> Result<u32, String> {
    match units::mebibytes(text)? {
        mib if mib < minimum_mib => Err(format!("the minimum is {minimum_mib}Mi; a number without a unit is in MiB")),
        mib => Ok(mib),
    }
}
