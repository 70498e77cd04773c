//! Rents out this host's VMs on the compute market.
//!
//! A *requester* publishes a request for a VM, and hosts (*bidders*) bid on it. The `market` crate runs that exchange,
//! and stores a `Bid` for each request. This crate supplies the rest of a bidder:
//!
//! - It starts and destroys the VMs of accepted bids, and reports their exits. A node of a cluster runs on a
//!   [`compute_api::NodeProvider`], and any other VM on a [`compute_api::VmProvider`].
//! - It serves the *guest control plane*, an HTTP API from which a VM obtains *workload tokens*: JWTs that prove its
//!   identity to the requester.
//! - It publishes the *offering*, the record through which requesters find the host.
//!
//! VMs outlive the process, and the next [`Bidder::start`] on the same state adopts them.
//! See `docs/operations/bidder.md`.

mod guest_api;
mod guests;
mod http_server;
mod monitor;
mod offering;
mod options;
mod service;
mod sign_in;
mod status;
mod user_data;
mod vms;

pub use options::{Dependencies, GeneralVms, HostCheck, Options};
pub use service::Bidder;
pub use sign_in::SignIn;
pub use status::{IDENTITY_NAME, Phase, Status, VmKind, VmStatus};

/// Converts a failure of the host to the protocol's retryable error.
fn unavailable(error: impl ToString) -> market_protocol::Error {
    market_protocol::ErrorKind::Unavailable.error(error)
}
