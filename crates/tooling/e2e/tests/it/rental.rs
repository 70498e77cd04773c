//! Tests of renting general-purpose VMs. They boot a minimal image, or Debian under `cargo xtask e2e rental`.

mod bidder_image;
mod guest_image;
mod host_vms;
mod public_urls;
mod request_command;
mod secrets;
mod termination;
