//! Arguments of the `market` commands. They control which accounts may rent VMs from each other.
//!
//! An AT Protocol account has a user name (handle), a permanent ID (DID) and a home server (PDS). The PLC directory is
//! the public registry of DIDs. A *bidder* is a host that rents out VMs.

use super::existing_file;
use super::remote::RemoteFlags;
use atproto::{AtIdentifier, Network, Url};
use clap::{Args, Subcommand};
use std::path::PathBuf;

/// Selects the acting account: the one that is logged in to a gateway, unless `--account` is given.
#[derive(Args, Debug)]
#[command(next_help_heading = "Connection")]
pub(crate) struct ActingAccountFlags {
    #[command(flatten)]
    pub(crate) remote: RemoteFlags,
    /// Act as this handle or DID, without a gateway [default: the account of `login`]
    #[arg(long, global = true, value_name = "ACCOUNT", value_parser = AtIdentifier::from_input, conflicts_with = "gateway")]
    pub(crate) account: Option<AtIdentifier>,
    /// A file with the password or an app password of --account. Changes need it, or `market sign-in`
    #[arg(long, global = true, value_name = "FILE", value_parser = existing_file)]
    pub(crate) password_file: Option<PathBuf>,
    /// With --account: the PLC directory that resolves did:plc
    #[arg(long, global = true, value_name = "URL", default_value = "https://plc.directory")]
    pub(crate) plc_url: Url,
    /// With --account: a PDS that resolves handles [default: DNS and HTTPS]
    #[arg(long, global = true, value_name = "URL")]
    pub(crate) handle_resolver: Option<Url>,
    /// With --account: a private network that atproto servers may be in
    #[arg(long = "atproto-allow-network", global = true, value_name = "CIDR")]
    pub(crate) allowed_networks: Vec<Network>,
}

#[derive(Args, Debug)]
pub(crate) struct SignInOptions {
    #[command(flatten)]
    pub(crate) flags: ActingAccountFlags,
    /// Serve the sign-in page through this ingress relay. The session then lasts 2 years instead of 14 days
    #[arg(long, value_name = "URL", value_parser = parse_https_relay, help_heading = "Sign-in")]
    pub(crate) ingress_relay: Option<ingress_relay::RelayUrl>,
}

pub(super) fn parse_https_relay(text: &str) -> Result<ingress_relay::RelayUrl, String> {
    let relay: ingress_relay::RelayUrl = text.parse().map_err(|error| format!("{error}"))?;
    if relay.is_https() { Ok(relay) } else { Err("OAuth needs a relay that uses https".to_owned()) }
}

#[derive(Args, Debug)]
pub(crate) struct OtherAccount {
    /// The other account's handle or DID
    #[arg(value_name = "ACCOUNT", value_parser = AtIdentifier::from_input)]
    pub(crate) subject: AtIdentifier,
}

#[derive(Args, Debug)]
pub(crate) struct VouchOptions {
    #[command(flatten)]
    pub(crate) flags: ActingAccountFlags,
    #[command(subcommand)]
    pub(crate) command: VouchCommand,
}

#[derive(Subcommand, Debug)]
pub(crate) enum VouchCommand {
    /// Publish that you trust an account. By default, a rental needs a vouch in each direction
    Add(OtherAccount),
    /// Withdraw a vouch. Running VMs are not affected
    Remove(OtherAccount),
    /// List your vouches, and whether each is mutual
    List,
}

#[derive(Args, Debug)]
pub(crate) struct IdentityOptions {
    #[command(flatten)]
    pub(crate) flags: ActingAccountFlags,
    #[command(subcommand)]
    pub(crate) command: IdentityCommand,
}

#[derive(Subcommand, Debug)]
pub(crate) enum IdentityCommand {
    /// Show your DID, the accounts that you act for (operators) and those that act for you (agents)
    Show,
    /// As an operator, confirm that an account such as your bidder's acts for you and shares your vouches
    Associate(OtherAccount),
    /// Withdraw the confirmation of `associate`
    Dissociate(OtherAccount),
    /// As an agent, name your operator. Needs --account and its main password
    #[command(subcommand)]
    AgentOf(AgentOfCommand),
}

#[derive(Subcommand, Debug)]
pub(crate) enum AgentOfCommand {
    /// Add an operator to your DID document
    Add(AgentOfOptions),
    /// Remove an operator from your DID document
    Remove(AgentOfOptions),
}

#[derive(Args, Debug)]
pub(crate) struct AgentOfOptions {
    /// The operator's handle or DID
    #[arg(value_parser = AtIdentifier::from_input)]
    pub(crate) operator: AtIdentifier,
    /// The confirmation code that your server emails after a first attempt
    #[arg(long, value_name = "CODE", help_heading = "Confirmation")]
    pub(crate) email_token: Option<String>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum PolicyCommand {
    /// Check a policy for mistakes, without contacting any server
    Check {
        /// The name of a built-in policy, or a workflow file
        #[arg(value_name = "NAME|FILE")]
        policy: String,
    },
}
