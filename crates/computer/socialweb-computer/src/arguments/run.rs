//! The subcommands of `run`, each of which runs in the foreground.
//!
//! On the compute market, a *bidder* rents out VMs as nodes to a *gateway*, a server that hosts users' clusters.

use super::bidder::BidderOptions;
use super::relay::RelayOptions;
use super::request::RequestOptions;
use super::service::RunServiceOptions;
use clap::Subcommand;

#[derive(Subcommand)]
pub(crate) enum RunCommand {
    /// Rent a VM on the compute market, run a command or shell in it, and release it
    Request(Box<RequestOptions>),
    /// Rent out this host's VMs on the compute market
    Bidder(Box<BidderOptions>),
    /// Run an iroh relay, through which gateways, bidders and rented nodes reach each other
    Relay(Box<RelayOptions>),
    /// Run the gateway or the bidder from a configuration file, as an installed service does
    Service(RunServiceOptions),
}
