//! Tests of renting general-purpose VMs. They boot a minimal image, or Debian under `cargo xtask e2e rental`.

mod guest_image;
mod host_vms;
mod infra_records;
mod infra_sync;
mod request_command;
mod termination;
