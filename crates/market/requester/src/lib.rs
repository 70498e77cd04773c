//! Rents the nodes of clusters from the compute market.
//!
//! For each node, [`Requester`] publishes a request for a VM in the AT Protocol repository of the cluster's owner.
//! Other hosts (*bidders*) bid, and the winner starts the VM. The `market` crate runs this exchange, which is called a
//! *contract*. This crate adds what turns the VM into a node:
//!
//! - `spec` builds the request from the cluster's settings.
//! - `guest_api` gives the VM its join credential.
//! - `heartbeats` detects a node that has become unreachable.
//! - `rental` and `report` show bids, steps and failures to the user.
//!
//! [`ProviderRouter`] chooses between the market and the local host for each node.

mod guest_api;
mod heartbeats;
mod machine;
mod options;
mod provider;
mod rental;
mod report;
mod router;
mod spec;

pub use options::{Options, Timeouts};
pub use provider::Requester;
pub use router::{ProviderRouter, RevocableDisks};
pub use spec::parse_policy;
