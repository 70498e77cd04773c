//! The environment of one test: a server in a temporary directory.
//!
//! The server is `socialweb-computer serve`, which hosts many Kubernetes clusters and runs their nodes as VMs
//! (*machines*). The *agent* is the program that runs inside each VM. `Artifacts` holds the paths of the built
//! programs.

use crate::kubectl::Kubectl;
use crate::machines::{self, Machine};
use crate::program;
use crate::server::{self, LaunchOptions, Server};
use crate::simulation::{Mode, SimulatedHost};
use crate::wait::{COMMAND_TIMEOUT, WAIT_TIMEOUT, until};
use anyhow::{Context, Result, ensure};
use simulated_node::Simulator;
use std::cell::RefCell;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;
use test_artifacts::{Artifacts, CLIENT, INSTALLED_PROGRAM_VARIABLE, PackageFormat};

/// A server with its VMs and files. If it is dropped without [`TestEnv::teardown`], it prints the server's log and the VMs'
/// consoles, then kills all of its processes.
#[derive(Debug)]
pub struct TestEnv {
    artifacts: Artifacts,
    launch: LaunchOptions,
    server: RefCell<Option<Server>>,
    torn_down: bool,
    /// Declared last, so that it is deleted after the server is dropped.
    directory: TempDir,
}

impl TestEnv {
    /// Starts a server in an empty directory. `flags` are passed to `serve`.
    pub fn new(artifacts: Artifacts, flags: &[&str]) -> Result<Self> {
        Self::launched_by(artifacts, &[], flags)
    }

    /// Starts a server in this process, with simulated nodes. Prefer it unless the test's subject is the guest, the VMM
    /// or the server's process.
    pub fn simulated(flags: &[&str]) -> Result<Self> {
        Self::with_mode(Mode::InProcess, flags)
    }

    /// Like [`TestEnv::new`], in any mode, with the artifacts that the environment names.
    pub fn with_mode(mode: Mode, flags: &[&str]) -> Result<Self> {
        let mut env = Self::without_server(Artifacts::from_environment()?, flags)?;
        env.set_mode(mode)?;
        env.start()?;
        Ok(env)
    }

    /// Like [`TestEnv::new`], but starts `serve` through a command that executes its arguments, such as `prlimit`.
    pub fn launched_by(artifacts: Artifacts, launcher: &[&str], flags: &[&str]) -> Result<Self> {
        let mut env = Self::without_server(artifacts, flags)?;
        env.set_launcher(launcher);
        env.start()?;
        Ok(env)
    }

    /// Like [`TestEnv::new`], but runs an installed build without `--agent`: the program that
    /// [`INSTALLED_PROGRAM_VARIABLE`] names, or else one from a tarball of the artifacts.
    pub fn installed(artifacts: Artifacts, flags: &[&str]) -> Result<Self> {
        match std::env::var_os(INSTALLED_PROGRAM_VARIABLE) {
            Some(program) => Self::without_server(artifacts, flags)?.start_installed(program.into()),
            None => Self::packaged(artifacts, PackageFormat::Tarball, flags),
        }
    }

    /// Packs the artifacts, unpacks the package outside the checkout, and runs that program without `--agent`.
    pub fn packaged(artifacts: Artifacts, format: PackageFormat, flags: &[&str]) -> Result<Self> {
        let programs = [artifacts.program.clone(), artifacts.program.with_file_name(CLIENT), artifacts.agent.clone()];
        let env = Self::without_server(artifacts, flags)?;
        // Level 1 is the fastest gzip compression.
        let package = format.pack(&programs, 1, env.directory())?;
        let program = format.unpack(&package, &env.directory().join("installed"))?;
        env.start_installed(program)
    }

    /// Like [`TestEnv::new`], but leaves the start of the server to [`TestEnv::start`].
    pub fn without_server(artifacts: Artifacts, flags: &[&str]) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("socialweb-computer-").tempdir()?;
        fs::create_dir(server::state(directory.path()))?;
        let launch =
            LaunchOptions { flags: flags.iter().map(|flag| (*flag).to_owned()).collect(), ..LaunchOptions::default() };
        Ok(Self { artifacts, launch, server: RefCell::default(), torn_down: false, directory })
    }

    fn start_installed(mut self, program: PathBuf) -> Result<Self> {
        self.artifacts.program = program;
        self.launch.installed = true;
        self.start()?;
        Ok(self)
    }

    /// Starts the server on the existing state directory.
    pub fn start(&self) -> Result<()> {
        let server = Server::start(&self.artifacts, self.directory(), &self.launch)?;
        *self.server.borrow_mut() = Some(server);
        Ok(())
    }

    /// Replaces the flags with which [`TestEnv::start`] runs `serve`.
    pub fn set_flags(&mut self, flags: &[&str]) {
        self.launch.flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
    }

    /// Adds to the flags with which [`TestEnv::start`] runs `serve`.
    pub fn add_flag(&mut self, flag: &str) {
        self.launch.flags.push(flag.to_owned());
    }

    /// Sets the command through which [`TestEnv::start`] runs `serve`.
    pub fn set_launcher(&mut self, launcher: &[&str]) {
        self.launch.launcher = launcher.iter().map(|argument| (*argument).to_owned()).collect();
    }

    /// Sets the mode in which [`TestEnv::start`] runs the server. Simulated machines keep running unless it is
    /// [`Mode::Vms`].
    pub fn set_mode(&mut self, mode: Mode) -> Result<()> {
        self.launch.is_in_process = mode == Mode::InProcess;
        if mode == Mode::Vms {
            self.launch.simulated_host = None;
        } else if self.launch.simulated_host.is_none() {
            let host = SimulatedHost::start(self.directory(), &server::log_file(self.directory()))?;
            self.launch.simulated_host = Some(host);
        }
        Ok(())
    }

    /// The simulator of the server's nodes. Fails if they are VMs.
    pub fn simulator(&self) -> Result<&Simulator> {
        Ok(&self.launch.simulated_host.as_ref().context("the nodes are not simulated")?.simulator)
    }

    /// The server's process ID. Fails if it is not running, or runs in this process.
    pub fn pid(&self) -> Result<u32> {
        self.server.borrow().as_ref().context("the server is not running")?.pid()
    }

    /// Kills the server with SIGKILL. [`TestEnv::start`] restarts it.
    ///
    /// A server in this process is only cancelled, and its destructors run. Test crashes with [`Mode::ChildProcess`].
    pub fn crash(&self) {
        *self.server.borrow_mut() = None;
    }

    /// Stops the server with SIGTERM, and waits for a successful exit. [`TestEnv::start`] restarts it.
    pub fn stop(&self) -> Result<()> {
        self.server.take().context("the server is not running")?.stop()
    }

    /// Stops the server at the end of a successful test.
    ///
    /// # Errors
    /// If a VM still exists, a Pod has needed more than a simulated node offers, or the server does not shut down cleanly.
    pub fn teardown(mut self) -> Result<()> {
        self.launch.simulated_host.iter().try_for_each(SimulatedHost::check_supported)?;
        let remaining: Vec<String> = self.machines()?.iter().map(Machine::id).collect();
        ensure!(remaining.is_empty(), "VMs are still running: {remaining:?}");
        self.server.take().context("the control plane was not started again")?.stop()?;
        self.torn_down = true;
        Ok(())
    }

    /// Kills the server and its machines, without the checks of [`TestEnv::teardown`] and without printing their logs.
    pub fn discard(mut self) -> Result<()> {
        self.torn_down = true;
        self.crash();
        machines::kill_all(&server::state(self.directory()))
    }

    /// The temporary directory. Tests may put their own files in it.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// The server's executable.
    pub fn program(&self) -> &Path {
        &self.artifacts.program
    }

    /// Runs `socialweb-computer` on this state directory, requires success and returns its stdout.
    pub fn run(&self, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(&self.artifacts.program);
        command.args(arguments).arg("--state").arg(server::state(self.directory()));
        program::run(&mut command, b"", COMMAND_TIMEOUT)?.ok()
    }

    /// Runs `cluster create` with `flags`, and returns a kubectl for the cluster.
    pub fn cluster(&self, name: &str, flags: &[&str]) -> Result<Kubectl> {
        self.run(&[&["cluster", "create", name], flags].concat())?;
        self.kubectl(name)
    }

    /// Returns a kubectl with a new credential for an existing cluster.
    pub fn kubectl(&self, cluster: &str) -> Result<Kubectl> {
        let kubeconfig = self.directory().join(format!("{cluster}.kubeconfig"));
        let file = kubeconfig.to_str().context("the temporary directory's path is not UTF-8")?;
        self.run(&["cluster", "kubeconfig", cluster, "--file", file])?;
        Ok(Kubectl::new(&self.artifacts.kubectl, self.directory(), kubeconfig))
    }

    /// A kubectl for the server's management API (the root workspace), which holds the Cluster and NodeClaim objects.
    pub fn root_kubectl(&self) -> Kubectl {
        Kubectl::new(
            &self.artifacts.kubectl,
            self.directory(),
            server::state(self.directory()).join("admin.kubeconfig"),
        )
    }

    /// Lists the server's VMs, oldest first.
    pub fn machines(&self) -> Result<Vec<Machine>> {
        match &self.launch.simulated_host {
            Some(host) => host.machines(),
            None => machines::list(&server::state(self.directory())),
        }
    }

    /// The names of the processes, other than the server, that have a file of the state directory open.
    pub fn helper_processes(&self) -> Result<Vec<String>> {
        let (server_pid, processes) =
            (self.pid()?, machines::processes_using(&server::state(self.directory()), |_| true)?);
        Ok(processes.into_iter().filter(|(_, process)| process.id().pid != server_pid).map(|(name, _)| name).collect())
    }

    /// Waits up to [`WAIT_TIMEOUT`] for a VM to exist, and returns the oldest.
    pub fn wait_for_machine(&self) -> Result<Machine> {
        let mut machines = Vec::new();
        until("a machine", WAIT_TIMEOUT, || {
            machines = self.machines()?;
            Ok(!machines.is_empty())
        })?;
        machines.into_iter().next().context("no VM exists")
    }

    /// Waits up to [`WAIT_TIMEOUT`] until all VMs are released.
    pub fn wait_for_no_machines(&self) -> Result<()> {
        until("the release of all VMs", WAIT_TIMEOUT, || Ok(self.machines()?.is_empty()))
    }

    fn dump_logs_and_kill(&mut self) -> Result<()> {
        eprintln!("--- server log:\n{}", server::log_tail(self.directory()));
        for machine in self.machines()? {
            eprintln!("--- console of VM {}:\n{}", machine.id(), machine.console_tail());
        }
        // Kill the server first, or it would replace the VMs.
        self.crash();
        machines::kill_all(&server::state(self.directory()))
    }
}

impl Drop for TestEnv {
    fn drop(&mut self) {
        if !self.torn_down
            && let Err(error) = self.dump_logs_and_kill()
        {
            eprintln!("cannot clean up {}: {error:#}", self.directory().display());
        }
    }
}
