//! The subcommands of `run`, each of which runs one server in the foreground.
//!
//! On the compute market, a *bidder* rents out VMs as nodes to a *gateway*, a server that hosts users' clusters.

use super::bidder::BidderOptions;
use super::relay::RelayOptions;
use super::service::RunServiceOptions;
use super::ssh_gateway::RunGatewayCommand;
use clap::Subcommand;

#[derive(Subcommand)]
pub(crate) enum RunCommand {
    /// Rent out this host's VMs on the compute market
    Bidder(Box<BidderOptions>),
    /// Run a gateway through which users rent VMs
    #[command(subcommand)]
    Gateway(RunGatewayCommand),
    /// Run an iroh relay, through which gateways, bidders and rented nodes reach each other
    Relay(Box<RelayOptions>),
    /// Run the gateway or the bidder from a configuration file, as an installed service does
    Service(RunServiceOptions),
}
