//! Tests of renting general-purpose VMs. They boot a minimal image, or Debian under `cargo xtask e2e rental`.

mod bidder_image;
mod browser_terminal;
mod gateway_methods;
mod guest_image;
mod host_vms;
mod infra_records;
mod infra_sync;
mod nested;
mod public_urls;
mod request_command;
mod secrets;
mod ssh_gateway;
mod termination;
