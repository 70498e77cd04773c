//! End-to-end scenarios for Idunn, the daemon that builds and deploys services from Git. They use real repositories,
//! nginx, and a client that generates continuous load.
//!
//! [`run_scenario`] runs the full scenario in a temporary directory, for both the demo and a test.
//! [`run_systemd_scenario`] is shorter and needs a dedicated Debian machine.

mod client;
mod debian;
mod host;
mod repository;
mod scenario;

pub use debian::run_systemd_scenario;
pub use host::{Host, InterruptHandler, Programs};
pub use scenario::run_scenario;
