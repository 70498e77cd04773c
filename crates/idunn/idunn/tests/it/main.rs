//! Idunn from outside its modules: against what its parts drive, and as a whole.

#![allow(clippy::unwrap_used)]

mod app;
mod bad_input;
mod builds;
mod crashes;
mod daemon;
mod ending;
mod examples;
mod firewall;
mod fronts;
mod init;
mod lease;
mod managed_odin;
mod migrations;
mod nginx;
mod odin;
mod operations;
mod processes;
mod programs;
mod promises;
mod released;
mod stage;
#[cfg(feature = "systemd")]
mod systemd;
mod verification;
mod wrong;
