//! Rents the nodes of clusters from the compute market.
//!
//! For each node, [`Requester`] starts a contract under the account of the cluster's owner. The `market` crate runs
//! that contract, and this crate adds what turns the VM into a node:
//!
//! - `spec` builds the request from the cluster's settings.
//! - `guest_api` gives the VM its join credential.
//! - `rental` and `report` show bids, steps and failures to the user.
//!
//! [`ProviderRouter`] chooses between the market and the local host for each node. `docs/glossary.md` defines the
//! terms.

mod guest_api;
mod kernel_support;
mod node_contract;
mod node_keys;
mod options;
mod provider;
mod rental;
mod report;
mod router;
mod spec;
mod stored_messages;

pub use node_keys::NodeKeys;
pub use options::{Agent, Options, Timeouts};
pub use provider::Requester;
pub use router::{ProviderRouter, RevocableDisks};
pub use spec::parse_policy;
