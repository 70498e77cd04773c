//! The arguments of the `cluster access` commands, and the flags that select the access of a copy.

use super::units;
use api::access::AccessMode;
use api::outbound::Outbound;
use clap::{Args, Subcommand, ValueEnum};
use deploy::isolation;
use serde_json::Value;

// The flags of the commands that copy a cluster.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct CopyFlags {
    /// `private` admits only members, share links and header secrets to the URLs; or `public` [default: private]
    #[arg(long, value_name = "MODE", help_heading = "Settings")]
    pub(crate) access: Option<AccessMode>,
    #[command(flatten)]
    pub(crate) isolation: IsolationFlags,
}

// The flags that decide whether a cluster acts outside itself.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct IsolationFlags {
    /// `allow` or `block` connections to destinations outside the cluster [default for a copy: block]
    #[arg(long, value_name = "SETTING", help_heading = "Copies")]
    outbound: Option<Outbound>,
    /// Whether the CronJobs run [default for a copy: suspend]
    #[arg(long = "cronjobs", value_enum, value_name = "SETTING", help_heading = "Copies")]
    cron_jobs: Option<CronJobs>,
    /// The same as `--cronjobs suspend`
    #[arg(long = "suspend-cronjobs", hide = true, conflicts_with = "cron_jobs", help_heading = "Copies")]
    suspend_cron_jobs: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum CronJobs {
    Run,
    Suspend,
}

impl IsolationFlags {
    pub(crate) fn change(self) -> isolation::Change {
        let cron_jobs = if self.suspend_cron_jobs { Some(CronJobs::Suspend) } else { self.cron_jobs };
        let suspend_cron_jobs = cron_jobs.map(|setting| setting == CronJobs::Suspend);
        isolation::Change { outbound: self.outbound, suspend_cron_jobs }
    }
}

impl From<isolation::Change> for IsolationFlags {
    fn from(change: isolation::Change) -> Self {
        let setting = |suspends| if suspends { CronJobs::Suspend } else { CronJobs::Run };
        Self { outbound: change.outbound, cron_jobs: change.suspend_cron_jobs.map(setting), suspend_cron_jobs: false }
    }
}

impl CopyFlags {
    pub(crate) fn with_access(access: Option<AccessMode>) -> Self {
        Self { access, ..Self::default() }
    }

    /// Returns the flags that are set, as query parameters.
    pub(crate) fn parameters(self) -> Vec<(&'static str, &'static str)> {
        let isolation::Change { outbound, suspend_cron_jobs } = self.isolation.change();
        let mut parameters = Vec::new();
        if let Some(mode) = self.access {
            parameters.push(("access", mode.as_str()));
        }
        if let Some(setting) = outbound {
            parameters.push(("outbound", setting.as_str()));
        }
        if let Some(suspends) = suspend_cron_jobs {
            parameters.push(("suspendCronJobs", if suspends { "true" } else { "false" }));
        }
        parameters
    }

    /// Adds the flags that are set to the input of a method.
    pub(crate) fn add_to(self, input: &mut Value) {
        let isolation::Change { outbound, suspend_cron_jobs } = self.isolation.change();
        if let Some(mode) = self.access {
            input["access"] = mode.as_str().into();
        }
        if let Some(setting) = outbound {
            input["outbound"] = setting.as_str().into();
        }
        if let Some(suspends) = suspend_cron_jobs {
            input["suspendCronJobs"] = suspends.into();
        }
    }
}

#[derive(Subcommand, Debug)]
pub(crate) enum AccessCommand {
    /// Show a cluster's access, with its exempt paths, share links and header secrets
    Get {
        /// The cluster's name
        name: String,
    },
    /// Open paths or LoadBalancers of a private cluster to all visitors, or close them again
    Update {
        /// The cluster's name
        name: String,
        /// This path, and those below it, need no sign-in. Repeatable; replaces the list. With '', exempt none
        #[arg(long = "exempt-path", value_name = "PATH", help_heading = "Settings")]
        exempt_paths: Vec<String>,
        /// Whether LoadBalancer Services get public ports, which admit all clients. At first they are closed
        #[arg(long, value_enum, value_name = "STATE", help_heading = "Settings")]
        load_balancers: Option<LoadBalancers>,
    },
    /// Print a new share link, which opens a private cluster in a browser without a sign-in
    CreateLink {
        /// The cluster's name
        name: String,
        /// A label, such as the name of the recipient
        label: String,
        /// The page to open, on any host name of the cluster [default: the URL of its only app, or its subdomain]
        #[arg(long, help_heading = "Settings")]
        url: Option<atproto::Url>,
        /// How long it is valid, at most 366d [default: 7d]
        #[arg(long, value_name = "DURATION", value_parser = units::positive_seconds, help_heading = "Settings")]
        expires_after: Option<u32>,
    },
    /// Print a new secret, which a program sends to a private cluster in the header `Socialweb-Access`
    CreateSecret {
        /// The cluster's name
        name: String,
        /// A label, such as the name of the program
        label: String,
        /// How long it is valid, at most 366d [default: until it is revoked]
        #[arg(long, value_name = "DURATION", value_parser = units::positive_seconds, help_heading = "Settings")]
        expires_after: Option<u32>,
    },
    /// Revoke a share link or a header secret, with its cookies and open streams
    Revoke {
        /// The cluster's name
        name: String,
        /// The ID that `cluster access get` shows
        id: String,
    },
    /// Print a visit token: a value for the header `Socialweb-Access` that has your own access for six hours
    Token {
        /// The cluster's name
        name: String,
    },
    /// Show or change whether the account's clusters with an expiry are private, as all copies are
    Policy {
        /// Make each new cluster with an expiry private
        #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        #[arg(help_heading = "Settings")]
        private_previews: Option<bool>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LoadBalancers {
    Open,
    Closed,
}
