//! The arguments of the `app` commands, which operate the apps that `deploy` has created.

use super::deploy::WaitFlags;
use super::remote::TargetFlags;
use super::units;
use clap::{ArgGroup, Args, Subcommand};

#[derive(Args, Debug)]
pub struct AppOptions {
    /// The app's cluster [default: the name of the app, or all clusters for `list`]
    #[arg(long, global = true, value_name = "NAME", help_heading = "Connection")]
    pub(crate) cluster: Option<String>,
    #[command(flatten)]
    pub(crate) target: TargetFlags,
    #[command(subcommand)]
    pub(crate) command: AppCommand,
}

#[derive(Subcommand, Debug)]
pub(crate) enum AppCommand {
    /// List the apps with their URLs
    List,
    /// Show an app's state, settings and releases
    Get {
        /// The app's name
        name: String,
    },
    /// Print the logs of all Pods of an app
    Logs {
        /// The app's name
        name: String,
        /// The number of last lines of each Pod, at most 1000
        #[arg(short = 'n', long, value_name = "N", default_value_t = 100, help_heading = "Selection")]
        lines: u32,
        /// Keep printing new lines, also those of new Pods
        #[arg(short, long, help_heading = "Selection")]
        follow: bool,
    },
    /// Run a command in one of an app's Pods, and exit with its status. Wakes the cluster
    Exec {
        /// The app's name
        name: String,
        /// The command [default: a shell]
        #[arg(last = true)]
        command: Vec<String>,
        /// Allocate no terminal, even if standard input and output are one
        #[arg(short = 'T', long, help_heading = "Session")]
        no_tty: bool,
    },
    /// Run a command in a new container of an app's release, and exit with its status. It gets no input
    Run {
        /// The app's name
        name: String,
        /// The command, which replaces the entrypoint [default: that of a one-time service]
        #[arg(last = true)]
        command: Vec<String>,
        /// Stop the command after this time
        #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = units::seconds, help_heading = "Command")]
        timeout: u32,
    },
    /// Stop an app's running commands, such as a migration that hangs. Their release fails
    Cancel {
        /// The app's name
        name: String,
    },
    /// Return an app with its data to a backup. This replaces the content of its whole cluster, after a backup of that
    Restore(AppRestoreOptions),
    /// Return to an earlier release. Volumes keep their data, and by default secrets keep their values
    Rollback {
        /// The app's name
        name: String,
        /// A release from `app get` [default: the last other one that has worked]
        #[arg(long, value_name = "RELEASE", help_heading = "Rollout")]
        to: Option<u64>,
        /// Also restore that release's secret values
        #[arg(long, help_heading = "Rollout")]
        with_secrets: bool,
        /// Do not wait. The server still undoes a release that fails
        #[arg(long, help_heading = "Rollout")]
        no_wait: bool,
        #[command(flatten)]
        wait: WaitFlags,
    },
    /// Delete an app with its secrets. Its cluster and its volumes are kept
    Delete {
        /// The app's name
        name: String,
        /// Also delete its volumes with their data, and its secrets
        #[arg(long, help_heading = "Deletion")]
        delete_volumes: bool,
        /// Do not wait until its Pods are gone
        #[arg(long, help_heading = "Deletion")]
        no_wait: bool,
    },
}

#[derive(Args, Debug)]
#[command(next_help_heading = "Backup", group(ArgGroup::new("moment").args(["backup", "at"]).required(true)))]
pub(crate) struct AppRestoreOptions {
    /// The app's name
    #[arg(help_heading = None)]
    pub(crate) name: String,
    /// The backup, as `cluster backups CLUSTER` lists it, or `latest`
    #[arg(long, value_name = "ID")]
    pub(crate) backup: Option<String>,
    /// The last moment of the continuous backup before this time: 2026-03-01T14:30:00Z, or '10m ago'
    #[arg(long, value_name = "TIME", value_parser = units::past_time)]
    pub(crate) at: Option<jiff::Timestamp>,
    /// Confirm that the cluster's other apps and volumes are restored too
    #[arg(long)]
    pub(crate) all_apps: bool,
    #[command(flatten)]
    pub(crate) wait: WaitFlags,
}
