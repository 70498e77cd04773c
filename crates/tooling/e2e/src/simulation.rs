//! Replaces the VMs of a test's server with simulated nodes.

use crate::{Machine, SimulatedGuests};
use anyhow::{Result, ensure};
use simulated_node::Simulator;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// How a test runs a server or a bidder, and its nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// A child process with VMs, for tests of the guest or the VMM.
    #[default]
    Vms,
    /// A child process with simulated nodes, for tests that kill or freeze the process.
    ChildProcess,
    /// A runtime in the test's process, with simulated nodes.
    InProcess,
}

/// The simulated machines of one host. They stop when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct SimulatedHost {
    pub(crate) simulator: Arc<Simulator>,
    directory: PathBuf,
}

impl SimulatedHost {
    /// Creates a subdirectory of `parent`. The nodes append to `log_file`.
    pub(crate) fn start(parent: &Path, log_file: &Path) -> Result<Self> {
        let directory = parent.join("simulated");
        let simulator = tracing::dispatcher::with_default(&file_log(log_file)?, || Simulator::start(&directory))?;
        Ok(Self { simulator: Arc::new(simulator), directory })
    }

    /// The flag of `serve` and `bidder run`.
    pub(crate) fn flag(&self) -> String {
        format!("--test-simulated-nodes={}", self.directory.display())
    }

    /// Lists the machines, oldest first.
    pub fn machines(&self) -> Result<Vec<Machine>> {
        crate::machines::list_simulated(&self.directory, &self.simulator)
    }

    /// Makes a bidder offer plain VMs from its next start on. `program` is their guest agent.
    pub fn guests(&self, program: &Path) -> Result<SimulatedGuests> {
        SimulatedGuests::new(&self.directory, program)
    }

    /// Fails if a Pod has used a command or a feature that is not simulated.
    pub(crate) fn check_supported(&self) -> Result<()> {
        let messages = self.simulator.unsupported();
        ensure!(messages.is_empty(), "this test needs VMs: {}", messages.join("; "));
        Ok(())
    }
}

/// Returns a subscriber that appends to a file. It uses the program's filter.
pub fn file_log(path: &Path) -> Result<tracing::Dispatch> {
    use tracing_subscriber::layer::SubscriberExt;
    let file = File::options().create(true).append(true).open(path)?;
    let filter = runtime::logging::parse_filter(&runtime::logging::filter_from_env(None))?;
    let layer = tracing_subscriber::fmt::layer().with_ansi(false).with_writer(Arc::new(file));
    Ok(tracing_subscriber::registry().with(filter).with(layer).into())
}
