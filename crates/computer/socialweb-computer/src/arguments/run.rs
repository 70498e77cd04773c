//! The subcommands of `run`, each of which runs in the foreground.
//!
//! On the compute market, a *bidder* rents out VMs as nodes to a *gateway*, a server that hosts users' clusters.

use super::bidder::BidderOptions;
use super::ingress_relay::{ExposeOptions, IngressRelayOptions};
use super::relay::RelayOptions;
use super::request::RequestOptions;
use super::service::RunServiceOptions;
use super::ssh_gateway::RunGatewayCommand;
use clap::Subcommand;

#[derive(Subcommand)]
pub(crate) enum RunCommand {
    /// Rent a VM on the compute market, run a command or shell in it, and release it
    Request(Box<RequestOptions>),
    /// Rent out this host's VMs on the compute market
    Bidder(Box<BidderOptions>),
    /// Run a gateway through which users rent VMs
    #[command(subcommand)]
    Gateway(RunGatewayCommand),
    /// Run an iroh relay, through which gateways, bidders and rented nodes reach each other
    Relay(Box<RelayOptions>),
    /// Run an ingress relay, which gives public HTTPS URLs to servers and VMs that have no inbound port
    IngressRelay(Box<IngressRelayOptions>),
    /// Publish a local HTTP server through an ingress relay
    Expose(Box<ExposeOptions>),
    /// Run the gateway or the bidder from a configuration file, as an installed service does
    Service(RunServiceOptions),
    /// Host the account with which this VM rents further VMs. `run request --allow-renting` starts it in the VM
    #[command(hide = true)]
    GuestAccount,
}
