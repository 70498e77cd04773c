//! Runs `socialweb-computer bidder run`, the server with which a host rents out VMs, and its operator's commands.

use super::service::Service;
use super::{Account, Launch};
use crate::gateway::PASSWORD;
use crate::in_process::InProcess;
use crate::simulation::SimulatedHost;
use crate::{Artifacts, CommandOutput, Kubectl, Machine, Mode, WAIT_TIMEOUT, machines, program, until};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use simulated_node::Simulator;
use std::cell::RefCell;
use std::path::PathBuf;

/// The bidder logs this after it has published the record that advertises it to renters.
const READY_MESSAGE: &str = "the bidder is ready";

/// A bidder with its own state directory. Dropping it kills the process and its VMs.
pub struct Bidder {
    /// The bidder's account, or its operator's if it runs with `--local-repository`.
    pub account: Account,
    kubectl_program: PathBuf,
    mode: Mode,
    in_process: RefCell<Option<InProcess>>,
    simulated_host: Option<SimulatedHost>,
    /// Declared last, because it deletes the directory.
    service: Service,
}

impl Bidder {
    /// Prepares a bidder with capacity for four default nodes, without starting it. `launch` must have the flags of its
    /// identity, the AT Protocol servers and the relay through which renters reach it.
    pub fn new(artifacts: &Artifacts, account: Account, launch: &Launch) -> Result<Self> {
        let agent = format!("--agent={}", artifacts.agent.display());
        let defaults = [&agent, "--cpus=4", "--memory=4Gi", "--disk=80Gi"].map(String::from);
        let service = Service::new(artifacts, "bidder", launch.with_defaults(&defaults))?;
        let kubectl_program = artifacts.kubectl.clone();
        Ok(Self {
            account,
            kubectl_program,
            mode: Mode::Vms,
            in_process: RefCell::default(),
            simulated_host: None,
            service,
        })
    }

    /// Like [`Self::new`], but signs in as `account` with its password, and starts the process.
    pub fn with_password(artifacts: &Artifacts, account: Account, launch: &Launch) -> Result<Self> {
        Self::with_mode(Mode::Vms, artifacts, account, launch)
    }

    /// Like [`Self::with_password`], in any mode.
    pub fn with_mode(mode: Mode, artifacts: &Artifacts, account: Account, launch: &Launch) -> Result<Self> {
        let mut bidder = Self::new(artifacts, account, launch)?;
        let password_file = bidder.service.directory().join("password");
        std::fs::write(&password_file, format!("{PASSWORD}\n"))?;
        let identity =
            [format!("--account={}", bidder.account.handle), format!("--password-file={}", password_file.display())];
        bidder.service.launch = bidder.service.launch.with_defaults(&identity);
        bidder.set_mode(mode)?;
        bidder.start()?;
        Ok(bidder)
    }

    /// Sets the mode of a bidder that has not been started.
    pub fn set_mode(&mut self, mode: Mode) -> Result<()> {
        ensure!(self.simulated_host.is_none(), "the mode is already set");
        self.mode = mode;
        if mode != Mode::Vms {
            let host = SimulatedHost::start(self.service.directory(), &self.service.log_file())?;
            self.service.launch.flags.push(host.flag());
            self.simulated_host = Some(host);
        }
        Ok(())
    }

    /// The simulator of the bidder's machines. Fails if they are VMs.
    pub fn simulator(&self) -> Result<&Simulator> {
        Ok(&self.simulated_host()?.simulator)
    }

    /// The bidder's simulated machines, which other threads can list. Fails if they are VMs.
    pub fn simulated_host(&self) -> Result<&SimulatedHost> {
        self.simulated_host.as_ref().context("the machines are not simulated")
    }

    /// Starts the process, waits until its log matches a regular expression, and returns the match.
    pub fn start_until(&self, pattern: &str) -> Result<String> {
        ensure!(self.mode != Mode::InProcess, "this needs a child process");
        if self.mode == Mode::Vms {
            crate::acquire_vm_slot()?;
        }
        self.service.start(&[], pattern)
    }

    /// Starts the process on the existing state directory, and waits until it is ready.
    pub fn start(&self) -> Result<()> {
        self.start_with(&[])
    }

    /// Like [`Self::start`], with flags that override the original ones.
    pub fn start_with(&self, flags: &[&str]) -> Result<()> {
        if self.mode == Mode::Vms {
            crate::acquire_vm_slot()?;
        }
        if self.mode != Mode::InProcess {
            return self.service.start(flags, READY_MESSAGE).map(drop);
        }
        ensure!(self.service.launch.launcher.is_empty(), "a launcher needs a child process");
        self.crash();
        let log_offset = self.log().len();
        let mut all_flags = vec![format!("--state={}", self.service.directory().display())];
        all_flags.extend_from_slice(&self.service.launch.flags);
        all_flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
        *self.in_process.borrow_mut() = Some(InProcess::bidder(&all_flags, &self.service.log_file())?);
        until("the bidder", WAIT_TIMEOUT, || Ok(self.log()[log_offset..].contains(READY_MESSAGE)))
    }

    /// Stops the process with SIGTERM. Its VMs keep running.
    pub fn stop(&self) -> Result<()> {
        self.in_process.take().map_or_else(|| self.service.stop(), InProcess::stop)
    }

    /// Kills the process with SIGKILL, or cancels a bidder in this process. Its VMs keep running.
    pub fn crash(&self) {
        self.in_process.take();
        self.service.crash();
    }

    /// Kills the process and its VMs, as a power failure would. The VMs' files remain until the next start.
    pub fn power_off(&self) -> Result<()> {
        self.crash();
        if self.simulated_host.is_some() {
            self.machines()?.iter().try_for_each(Machine::kill)?;
        }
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
        match &self.simulated_host {
            Some(host) => host.machines(),
            None => machines::list(&self.state()),
        }
    }

    /// Stops the bidder at the end of a successful test. Fails if a VM remains.
    pub fn teardown(mut self) -> Result<()> {
        self.simulated_host.iter().try_for_each(SimulatedHost::check_supported)?;
        let remaining = self.machines()?;
        ensure!(remaining.is_empty(), "{} still has VMs: {remaining:?}", self.account.handle);
        self.stop()?;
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
