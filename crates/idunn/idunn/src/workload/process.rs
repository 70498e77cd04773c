//! The process driver, which runs services in Idunn's own sandbox and does not need systemd.
//!
//! Each instance (one start of a service) has a keeper: a small process that starts the service, captures its output
//! and records its exit status. The keeper is PID 1 of a PID namespace, so killing it kills the whole instance. It is
//! detached from the daemon, which finds its instances through their directories after a restart.

mod driver;
mod keeper;
mod records;
mod sandbox;

pub use driver::{Options, ProcessDriver};
pub use keeper::{KEEPER_SUBCOMMAND, run_keeper};
