//! The subcommands of `run`, each of which runs one server in the foreground.

use super::relay::RelayOptions;
use clap::Subcommand;

#[derive(Subcommand)]
pub(crate) enum RunCommand {
    /// Run an iroh relay, through which gateways, bidders and rented nodes reach each other
    Relay(Box<RelayOptions>),
}
