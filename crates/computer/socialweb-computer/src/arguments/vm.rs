//! The flags that this program adds to the client's `vm` commands.
//!
//! By default the *gateway* that the user is logged in to rents the VM. With `--account`, the command rents it
//! directly as that AT Protocol (atproto) account. An account's permanent ID is its DID.

use super::preset::MarketPreset;
use atproto::{AtIdentifier, Url};
use clap::{Arg, Args};
use socialweb::arguments::remote::{RemoteFlags, parse_origin};
use socialweb::arguments::vm::DialFlags;
use std::path::PathBuf;

pub(crate) use socialweb::arguments::vm::{QuietFlag, VmCommand, VmFlags};

#[derive(Args, Debug)]
pub(crate) struct VmOptions {
    #[command(flatten)]
    pub(crate) progress: QuietFlag,
    #[command(flatten)]
    pub(crate) backend: BackendFlags,
    #[command(subcommand)]
    pub(crate) command: VmCommand,
}

/// Selects the party that rents, and the networks through which VMs are reached.
#[derive(Args, Debug)]
#[command(next_help_heading = "Connection", mut_args(extend_help))]
pub(crate) struct BackendFlags {
    #[command(flatten)]
    pub(crate) remote: RemoteFlags,
    /// Rent through the requester on this host, from `requester run` or `service install requester`
    #[arg(long, global = true, conflicts_with_all = ["gateway", "account", "password_file", "relays", "jetstreams", "market_preset"])]
    pub(crate) requester: bool,
    /// Rent as this handle or DID, without a gateway [default: the account of `login`]
    #[arg(long, global = true, value_name = "ACCOUNT", value_parser = AtIdentifier::from_input, conflicts_with = "gateway")]
    pub(crate) account: Option<AtIdentifier>,
    /// With --account: a file with its password or an app password [default: the session of `market sign-in`]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    /// With --account: use the relays, streams and discovery of this market, unless a flag sets them
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) market_preset: Option<MarketPreset>,
    /// With --account: an AT Protocol relay that lists bidders and streams their records
    #[arg(long = "market-relay", global = true, value_name = "URL", value_parser = parse_origin)]
    pub(crate) relays: Vec<Url>,
    /// With --account: a Jetstream server to stream records from, instead of the relays
    #[arg(long = "market-jetstream", global = true, value_name = "URL")]
    pub(crate) jetstreams: Vec<Url>,
    /// With --account: the PLC directory that resolves did:plc
    #[arg(long, global = true, value_name = "URL", default_value = "https://plc.directory", value_parser = parse_origin)]
    pub(crate) plc_url: Url,
    /// With --account: a PDS that resolves handles [default: DNS and HTTPS]
    #[arg(long, global = true, value_name = "URL", value_parser = parse_origin)]
    pub(crate) handle_resolver: Option<Url>,
    #[command(flatten)]
    pub(crate) dial: DialFlags,
}

/// Describes the further effects that the client's flags have with `--account`.
fn extend_help(flag: Arg) -> Arg {
    match flag.get_id().as_str() {
        "link_relay" => flag.help(
            "A link relay to trust even if its address is private. With --account, VMs fetch their secrets through it",
        ),
        "allowed_networks" => flag.help("A private network that atproto servers and the link relays of VMs may be in"),
        _ => flag,
    }
}
