//! The arguments of the `token` commands, which give pipelines limited access to an account.

use super::remote::TargetFlags;
use super::units;
use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;

#[derive(Args, Debug)]
pub struct TokenOptions {
    #[command(flatten)]
    pub(crate) target: TargetFlags,
    #[command(subcommand)]
    pub(crate) command: TokenCommand,
}

#[derive(Subcommand, Debug)]
pub(crate) enum TokenCommand {
    /// Create a token for `SOCIALWEB_TOKEN` and print it, or a rule for the OIDC tokens of a pipeline
    Create(Box<CreateOptions>),
    /// List your tokens and rules
    List,
    /// Revoke a token, or a rule and the tokens that were issued under it
    Revoke {
        /// The ID or the name, as `token list` shows them
        token: String,
    },
    /// Read a pipeline's OIDC token from standard input, and print a token for an hour. It needs no login
    Exchange,
}

#[derive(Args, Debug)]
pub(crate) struct CreateOptions {
    /// A label, such as the name of the pipeline
    pub(crate) name: String,
    /// The changes that it may make. Without any, it can only read
    #[arg(long = "allow", value_enum, value_name = "ACTION", value_delimiter = ',', help_heading = "Rights")]
    pub(crate) actions: Vec<Action>,
    /// A cluster that it may use, a prefix such as `pr-*`, or `*` for all
    #[arg(long = "cluster", value_name = "PATTERN", help_heading = "Rights")]
    pub(crate) clusters: Vec<String>,
    /// A further cluster that it may copy, with its data and secrets
    #[arg(long = "fork-of", value_name = "PATTERN", help_heading = "Rights")]
    pub(crate) fork_sources: Vec<String>,
    /// A name that it may push to, such as `shop:1`, a prefix such as `shop:pr-*`, or `*` for all
    #[arg(long = "image", value_name = "PATTERN", help_heading = "Rights")]
    pub(crate) images: Vec<String>,
    /// How long it is valid, from 1m to 366d
    #[arg(long, value_name = "DURATION", default_value = "90d", value_parser = units::seconds, help_heading = "Rights")]
    pub(crate) lifetime: u32,
    /// Create a rule for the OIDC tokens of this issuer, instead of a secret
    #[arg(long, value_name = "URL", requires = "oidc_claims", help_heading = "OIDC")]
    pub(crate) oidc_issuer: Option<String>,
    /// A claim that the OIDC token must have, such as repository_id=123456
    #[arg(long = "oidc-claim", value_name = "NAME=VALUE", value_parser = parse_claim)]
    #[arg(requires = "oidc_issuer", help_heading = "OIDC")]
    pub(crate) oidc_claims: Vec<(String, String)>,
}

#[derive(Clone, Copy, Debug, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Action {
    /// Deploy and roll back apps, and create their clusters
    Deploy,
    /// Delete apps and clusters
    Delete,
    /// Push to the names of --image, and pull from the account's registry
    Push,
    /// Create clusters that expire within a day, and use and delete those, as `cluster run` does
    Test,
    /// Make its copies public
    Public,
    /// Allow the outbound connections of its copies
    Outbound,
    /// Run the CronJobs of its copies
    #[value(name = "cronjobs")]
    CronJobs,
}

impl Action {
    /// Whether it lifts a protection of copies. The gateway's API has these in the field `opens`.
    pub(crate) fn is_opening(self) -> bool {
        matches!(self, Self::Public | Self::Outbound | Self::CronJobs)
    }
}

fn parse_claim(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE, such as repository=team/shop")?;
    Ok((name.to_owned(), value.to_owned()))
}
