//! Tests of renting plain VMs. They boot a minimal image, or Debian under `cargo xtask e2e rental`.
//!
//! The modules named `extended` are too slow for every run, or need more of the host. Only `cargo xtask e2e extended`
//! runs them.

mod bidder_image;
mod browser_terminal;
mod compute_contracts;
mod extended;
mod gateway_methods;
pub(crate) mod host_vms;
mod infra_nodes;
mod infra_records;
pub(crate) mod infra_sync;
mod nested;
mod public_urls;
mod records;
mod request_command;
mod requested_image;
mod requester_server;
mod secrets;
mod ssh_gateway;
mod termination;
