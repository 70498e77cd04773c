//! Runs `socialweb-computer bidder run`, the server with which a host rents out VMs, and its operator's commands.

use super::service::Service;
use super::{Account, Launch};
use crate::gateway::PASSWORD;
use crate::{Artifacts, CommandOutput, Kubectl, Machine, WAIT_TIMEOUT, machines, program};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::path::PathBuf;

/// The bidder logs this after it has published the record that advertises it to renters.
const READY_MESSAGE: &str = "the bidder is ready";

/// A bidder with its own state directory. Dropping it kills the process and its VMs.
pub struct Bidder {
    /// The bidder's account, or its operator's if it runs with `--local-repository`.
    pub account: Account,
    kubectl_program: PathBuf,
    service: Service,
}

impl Bidder {
    /// Prepares a bidder with capacity for four default nodes, without starting it. `launch` must have the flags of its
    /// identity, the AT Protocol servers and the relay through which renters reach it.
    pub fn new(artifacts: &Artifacts, account: Account, launch: &Launch) -> Result<Self> {
        let agent = format!("--agent={}", artifacts.agent.display());
        let defaults = [&agent, "--cpus=4", "--memory=4Gi", "--disk=80Gi"].map(String::from);
        let service = Service::new(artifacts, "bidder", launch.with_defaults(&defaults))?;
        Ok(Self { account, kubectl_program: artifacts.kubectl.clone(), service })
    }

    /// Like [`Self::new`], but signs in as `account` with its password, and starts the process.
    pub fn with_password(artifacts: &Artifacts, account: Account, launch: &Launch) -> Result<Self> {
        let identity = [format!("--account={}", account.handle), "--password-file=password".into()];
        let bidder = Self::new(artifacts, account, &launch.with_defaults(&identity))?;
        std::fs::write(bidder.service.directory().join("password"), format!("{PASSWORD}\n"))?;
        bidder.start()?;
        Ok(bidder)
    }

    /// Starts the process, waits until its log matches a regular expression, and returns the match.
    pub fn start_until(&self, pattern: &str) -> Result<String> {
        self.service.start(&[], pattern)
    }

    /// Starts the process on the existing state directory, and waits until it is ready.
    pub fn start(&self) -> Result<()> {
        self.start_with(&[])
    }

    /// Like [`Self::start`], with flags that override the original ones.
    pub fn start_with(&self, flags: &[&str]) -> Result<()> {
        self.service.start(flags, READY_MESSAGE).map(drop)
    }

    /// Stops the process with SIGTERM. Its VMs keep running.
    pub fn stop(&self) -> Result<()> {
        self.service.stop()
    }

    /// Kills the process with SIGKILL. Its VMs keep running.
    pub fn crash(&self) {
        self.service.crash();
    }

    /// Kills the process and its VMs, as a power failure would. The VMs' files remain until the next start.
    pub fn power_off(&self) -> Result<()> {
        self.crash();
        machines::kill_all(&self.state())
    }

    /// The process ID.
    pub fn pid(&self) -> Result<u32> {
        self.service.pid().context("the bidder is not running")
    }

    /// The state directory.
    pub fn state(&self) -> PathBuf {
        self.service.directory().join("bidder")
    }

    /// The log of all runs.
    pub fn log(&self) -> String {
        self.service.log()
    }

    /// Runs an operator's command, such as `bidder suspend`, through the same wrapper as the bidder. The line is split
    /// at whitespace. A nonzero exit status is not an error.
    pub fn run(&self, line: &str) -> Result<CommandOutput> {
        program::run(self.service.command().args(line.split_whitespace()), b"", WAIT_TIMEOUT)
    }

    /// Returns the JSON output of `bidder status`.
    pub fn status(&self) -> Result<Value> {
        Ok(serde_json::from_str(&self.run("bidder status --output json")?.ok()?)?)
    }

    /// A kubectl for the bidder's own API. It works only if the bidder is in the test's network namespace.
    pub fn kubectl(&self) -> Kubectl {
        Kubectl::new(&self.kubectl_program, self.service.directory(), self.state().join("admin.kubeconfig"))
    }

    /// Lists the VMs in the state directory, oldest first.
    pub fn machines(&self) -> Result<Vec<Machine>> {
        machines::list(&self.state())
    }

    /// Stops the bidder at the end of a successful test. Fails if a VM remains.
    pub fn teardown(mut self) -> Result<()> {
        let remaining = self.machines()?;
        ensure!(remaining.is_empty(), "{} still has VMs: {remaining:?}", self.account.handle);
        self.service.teardown()
    }
}

impl Drop for Bidder {
    fn drop(&mut self) {
        for machine in self.machines().unwrap_or_default() {
            eprintln!("--- console of VM {} on {}:\n{}", machine.id(), self.account.handle, machine.console_tail());
        }
        if let Err(error) = self.power_off() {
            eprintln!("cannot clean up {}: {error:#}", self.state().display());
        }
    }
}
