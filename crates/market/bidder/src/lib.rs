//! Rents out this host's VMs on the compute market.
//!
//! The `market` crate runs the bids and contracts. This crate supplies the rest of a bidder:
//!
//! - It starts and destroys the VMs of accepted bids, and reports their exits. A node runs on a
//!   [`compute_api::NodeProvider`], and a plain VM on a [`compute_api::VmProvider`].
//! - It serves the guest control plane, from which guests obtain workload tokens.
//! - It publishes the offering and the heartbeat.
//!
//! VMs outlive the process, and the next [`Bidder::start`] on the same state adopts them. See
//! `docs/operations/bidder.md`, and `docs/glossary.md` for the terms.

#[cfg(test)]
mod drain_tests;
mod guest_api;
mod guest_tools;
mod guests;
mod http_server;
mod images;
mod lifetimes;
mod link_server;
mod monitor;
mod offering;
mod options;
mod service;
mod sign_in;
mod status;
mod status_page;
mod tuning;
mod user_data;
mod vms;
mod webrtc;
mod write_budget;

pub use guest_tools::{GuestTool, GuestToolError, GuestTools};
pub use images::RemoteImage;
pub use lifetimes::Lifetimes;
pub use options::{Dependencies, GeneralVms, HostCheck, ImageCacheOptions, Options};
pub use service::Bidder;
pub use sign_in::{SIGN_IN_EXPIRY_ANNOTATION, SignIn};
pub use status::{IDENTITY_NAME, Phase, REQUESTER_HANDLE, Status, VmKind, VmStatus};
pub use tuning::Tuning;

/// Converts a failure of the host to the protocol's retryable error.
fn unavailable(error: impl ToString) -> market_protocol::Error {
    market_protocol::ErrorKind::Unavailable.error(error)
}
