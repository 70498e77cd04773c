//! Runs the `socialweb-computer` CLI or the client in tests, as a user with an empty home directory.
//!
//! A test may run `dev up`, which starts a local development server in the background. `dev down` stops that server and
//! its VMs.

use crate::wait::COMMAND_TIMEOUT;
use crate::{Artifacts, CommandOutput, Kubectl, Machine, Streaming, machines, program};
use anyhow::Result;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

/// The CLI with its own state and logins. Command lines are split at whitespace. Dropping it runs `dev down`.
#[derive(Debug)]
pub struct Cli {
    artifacts: Artifacts,
    home: TempDir,
    is_client: bool,
}

impl Cli {
    /// Creates the home directory. Its name needs shell quoting.
    pub fn new(artifacts: Artifacts) -> Result<Self> {
        Ok(Self { artifacts, home: tempfile::Builder::new().prefix("a user's home-").tempdir()?, is_client: false })
    }

    /// Like [`Self::new`], but runs [the client](Artifacts::client).
    pub fn client(artifacts: Artifacts) -> Result<Self> {
        let mut cli = Self::new(Artifacts { program: artifacts.client(), ..artifacts })?;
        cli.is_client = true;
        Ok(cli)
    }

    /// The home directory, which is also the working directory of commands.
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    /// The default state directory.
    pub fn state(&self) -> PathBuf {
        self.home().join("state/socialweb-computer")
    }

    /// Returns a command to which the caller can add arguments that contain spaces.
    pub fn command(&self, line: &str) -> Command {
        self.command_of(&self.artifacts.program, line)
    }

    /// Like [`Self::command`], but runs [the client](Artifacts::client) with this user's logins.
    pub fn client_command(&self, line: &str) -> Command {
        self.command_of(&self.artifacts.client(), line)
    }

    fn command_of(&self, program: &Path, line: &str) -> Command {
        let mut command = Command::new(program);
        command.args(line.split_whitespace()).current_dir(self.home()).env("SOCIALWEB_AGENT", &self.artifacts.agent);
        // The cache directory is shared with the other tests.
        command.env("XDG_STATE_HOME", self.home().join("state")).env("XDG_CONFIG_HOME", self.home().join("config"));
        command.env_remove("SOCIALWEB_STATE").env_remove("SOCIALWEB_CONFIG").env_remove("SOCIALWEB_GATEWAY");
        command.env_remove("SOCIALWEB_TOKEN");
        if self.is_client {
            command.env("HOME", self.home()).env_remove("DOCKER_CONFIG").env_remove("KUBECONFIG");
        }
        command
    }

    /// Runs a command. A nonzero exit status is not an error.
    pub fn run(&self, line: &str) -> Result<CommandOutput> {
        self.run_with_env(line, &[])
    }

    /// Like [`Self::run`], with additional environment variables.
    pub fn run_with_env(&self, line: &str, variables: &[(&str, &str)]) -> Result<CommandOutput> {
        if line.contains("dev up") {
            crate::acquire_vm_slot()?;
        }
        program::run(self.command(line).envs(variables.iter().copied()), b"", COMMAND_TIMEOUT)
    }

    /// Like [`Self::run`], with `input` on stdin.
    pub fn run_with_input(&self, line: &str, input: &[u8]) -> Result<CommandOutput> {
        program::run(&mut self.command(line), input, COMMAND_TIMEOUT)
    }

    /// Like [`Self::run`], for a command from [`Self::command`] or one that runs the program.
    pub fn run_command(command: &mut Command) -> Result<CommandOutput> {
        program::run(command, b"", COMMAND_TIMEOUT)
    }

    /// Like [`Self::run_command`], with `input` on standard input.
    pub fn run_command_with_input(command: &mut Command, input: &[u8]) -> Result<CommandOutput> {
        program::run(command, input, COMMAND_TIMEOUT)
    }

    /// Like [`Self::run_command`], for a command that needs a longer timeout.
    pub fn run_command_within(command: &mut Command, timeout: Duration) -> Result<CommandOutput> {
        program::run(command, b"", timeout)
    }

    /// Runs a command, requires success and returns its stdout.
    pub fn output(&self, line: &str) -> Result<String> {
        self.run(line)?.ok()
    }

    /// Like [`Self::output`], with `--output json`.
    pub fn json(&self, line: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.output(&format!("--output json {line}"))?)?)
    }

    /// Starts a command that waits for the user, such as `login`.
    pub fn stream(&self, line: &str) -> Result<Streaming> {
        Streaming::start(&mut self.command(line))
    }

    /// Runs `cluster kubeconfig` with `arguments`, and returns a kubectl for the result.
    pub fn kubectl(&self, file: &str, arguments: &str) -> Result<Kubectl> {
        self.output(&format!("cluster kubeconfig --file {file} {arguments}"))?;
        Ok(Kubectl::new(&self.artifacts.kubectl, self.home(), self.home().join(file)))
    }

    /// Stops the development environment after a successful run, without printing its log.
    pub fn teardown(self) -> Result<()> {
        self.output("dev down")?;
        Ok(std::fs::remove_dir_all(self.state())?)
    }

    /// Lists the VMs of the development environment, including those that it rents from its two sample VM hosts
    /// (bidders).
    pub fn dev_machines(&self) -> Result<Vec<Machine>> {
        let lists =
            ["dev", "dev/bidder1.test", "dev/bidder2.test"].map(|path| machines::list(&self.state().join(path)));
        Ok(lists.into_iter().collect::<Result<Vec<_>>>()?.concat())
    }
}

impl Drop for Cli {
    fn drop(&mut self) {
        if self.is_client {
            return;
        }
        if let Ok(log) = std::fs::read_to_string(self.state().join("dev/dev.log")) {
            eprintln!("--- dev.log:\n{log}");
            for machine in self.dev_machines().unwrap_or_default() {
                eprintln!("--- console of VM {}:\n{}", machine.id(), machine.console_tail());
            }
        }
        if let Err(error) = self.output("dev down") {
            eprintln!("cannot clean up {}: {error:#}", self.home().display());
        }
    }
}
