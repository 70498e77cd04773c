//! Tests of renting general-purpose VMs. They boot a minimal image, or Debian under `cargo xtask e2e rental`.

mod gateway_methods;
mod bidder_image;
mod browser_terminal;
mod guest_image;
mod host_vms;
mod nested;
mod request_command;
mod secrets;
mod ssh_gateway;
mod termination;
