//! Shared test helpers: polling with a timeout, skipping, child process guards, temporary directories, ports, real
//! database, DNS and ACME servers, and a fuzzer.

mod fuzz;
pub mod http_listeners;
mod json;
mod named;
mod pebble;
mod ports;
mod process;
mod restarts;
mod rounds;
mod skip;
pub mod stores;
#[cfg(test)]
mod tests;
mod unbound;
mod wait;

pub use fuzz::{fuzz, fuzz_bytes};
pub use json::{from_value, to_value};
pub use named::Named;
pub use pebble::{Pebble, PebbleOptions};
pub use ports::reserve_ports;
pub use restarts::stop_and_reserve_ports;
pub use rounds::{rounds, seed};
pub use skip::{Skippable, skip_check};
pub use unbound::Unbound;
pub use wait::{WAIT_TIMEOUT, Wait, eventually, eventually_blocking, eventually_true};

use std::process::{Child, Command};

/// A child process that is killed and reaped on drop.
#[derive(Debug)]
pub struct ProcessGuard(Child);

impl ProcessGuard {
    /// Starts `command`.
    ///
    /// # Panics
    /// When it cannot be started.
    pub fn spawn(command: &mut Command) -> Self {
        match command.spawn() {
            Ok(child) => Self(child),
            Err(error) => panic!("cannot start {command:?}: {error}"),
        }
    }

    /// The process ID.
    pub fn pid(&self) -> u32 {
        self.0.id()
    }

    /// The child, to take its pipes or to wait for it.
    pub fn child(&mut self) -> &mut Child {
        &mut self.0
    }

    /// Kills the process with SIGKILL and reaps it.
    ///
    /// # Panics
    /// When it cannot be killed.
    pub fn kill(&mut self) {
        stop_and_reserve_ports(self.pid(), || {
            self.0.kill().expect("a child of this process can be killed");
            self.0.wait().expect("a killed child can be reaped");
        });
    }
}

impl Drop for ProcessGuard {
    fn drop(&mut self) {
        // Errors are ignored, because the process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A new directory that is removed when the value is dropped.
///
/// # Panics
/// When it cannot be created.
pub fn tempdir() -> tempfile::TempDir {
    tempfile::Builder::new().prefix("socialweb-test-").tempdir().expect("a temporary directory can be created")
}
