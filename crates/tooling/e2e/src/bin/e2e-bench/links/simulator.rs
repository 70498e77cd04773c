//! Runs the simulated nodes of one bidder in a child process, which has its own open file limit and CPU time.

use anyhow::Result;
use clap::Args;
use e2e::{Streaming, WAIT_TIMEOUT};
use simulated_node::Simulator;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::process::Command;
use tempfile::TempDir;

const READY_PREFIX: &str = "the simulator has the process ID ";
const LOG_FILE: &str = "log";

#[derive(Args)]
pub(crate) struct Options {
    directory: PathBuf,
}

/// Serves the directory until stdin closes, so that the nodes do not outlive the benchmark.
pub(crate) fn run(options: &Options) -> Result<()> {
    server_base::file_limit::raise();
    tracing::dispatcher::set_global_default(e2e::file_log(&options.directory.join(LOG_FILE))?)?;
    let _simulator = Simulator::start(&options.directory)?;
    println!("{READY_PREFIX}{}", std::process::id());
    io::copy(&mut io::stdin(), &mut io::sink())?;
    Ok(())
}

/// Dropping it kills the process.
pub(super) struct SimulatorProcess {
    pub(super) pid: u32,
    _process: Streaming,
    directory: TempDir,
}

impl SimulatorProcess {
    pub(super) fn start() -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let process = Streaming::start(Command::new(std::env::current_exe()?).arg("simulator").arg(directory.path()))?;
        let pid = process.wait_for_rest_of_line(READY_PREFIX, WAIT_TIMEOUT)?.parse()?;
        Ok(Self { pid, _process: process, directory })
    }

    pub(super) fn bidder_flag(&self) -> String {
        format!("--test-simulated-nodes={}", self.directory.path().display())
    }

    /// Lists the machines that the bidder has started and not released. Each has a file.
    pub(super) fn machine_ids(&self) -> Result<Vec<OsString>> {
        let mut ids = Vec::new();
        for entry in fs::read_dir(self.directory.path().join("machines"))? {
            ids.push(entry?.file_name());
        }
        Ok(ids)
    }

    pub(super) fn log_file(&self) -> PathBuf {
        self.directory.path().join(LOG_FILE)
    }
}
