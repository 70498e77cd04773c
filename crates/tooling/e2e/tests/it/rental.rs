//! Tests of renting general-purpose VMs. They boot a minimal image, or Debian under `cargo xtask e2e rental`.

mod guest_image;
mod host_vms;
mod request_command;
mod termination;
