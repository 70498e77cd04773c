//! Starts, kills and restarts the background processes of a test market, such as `socialweb-computer relay link`.

use crate::{Artifacts, WAIT_TIMEOUT, program, until};
use anyhow::{Context, Result, ensure};
use regex::Regex;
use std::cell::RefCell;
use std::fs::{self, File};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

const LOG_TAIL_LINES: usize = 60;

/// Additions to the command line of a process.
#[derive(Clone, Debug, Default)]
pub struct Launch {
    /// A wrapper that replaces itself with the program, such as `nsenter --net=FILE`. It may be empty.
    pub launcher: Vec<String>,
    /// Additional flags.
    pub flags: Vec<String>,
}

impl Launch {
    /// Adds flags, without a wrapper.
    pub fn with_flags(flags: &[&str]) -> Self {
        Self { launcher: Vec::new(), flags: flags.iter().map(|flag| (*flag).to_owned()).collect() }
    }

    /// Returns a copy with `defaults` before its own flags.
    pub fn with_defaults(&self, defaults: &[String]) -> Self {
        Self { launcher: self.launcher.clone(), flags: [defaults, &self.flags].concat() }
    }
}

/// A bidder or a link relay in a temporary working directory. Dropping it kills the process.
pub(super) struct Service {
    program: PathBuf,
    role: &'static str,
    pub(super) launch: Launch,
    child: RefCell<Option<Child>>,
    /// Suppresses the log that is otherwise printed on drop.
    torn_down: bool,
    directory: TempDir,
}

impl Service {
    pub(super) fn new(artifacts: &Artifacts, role: &'static str, launch: Launch) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix(&format!("socialweb-{role}-")).tempdir()?;
        let program = artifacts.program.clone();
        Ok(Self { program, role, launch, child: RefCell::default(), torn_down: false, directory })
    }

    pub(super) fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub(super) fn log_file(&self) -> PathBuf {
        self.directory().join("log")
    }

    /// Returns a command that runs the program with this service's wrapper and state.
    pub(super) fn command(&self) -> Command {
        let mut words = self.launch.launcher.iter().map(Path::new).chain([self.program.as_path()]);
        let mut command = Command::new(words.next().expect("the program is always present"));
        command.args(words).current_dir(self.directory()).env("SOCIALWEB_STATE", self.directory());
        command
    }

    /// Starts or restarts the process, waits until its output matches `ready_pattern`, and returns the match.
    pub(super) fn start(&self, extra_flags: &[&str], ready_pattern: &str) -> Result<String> {
        self.crash();
        let log_offset = self.log().len();
        let log = File::options().create(true).append(true).open(self.log_file())?;
        let mut command = self.command();
        let subcommand = if self.role == "relay" { "link" } else { "run" };
        command.args([self.role, subcommand]).args(&self.launch.flags).args(extra_flags);
        let mut slot = self.child.borrow_mut();
        let child = slot.insert(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?);
        let (ready_pattern, mut matched) = (Regex::new(ready_pattern)?, None);
        until(self.role, WAIT_TIMEOUT, || {
            ensure!(child.try_wait()?.is_none(), "the {} exited: {}", self.role, &self.log()[log_offset..]);
            matched = ready_pattern.find(&self.log()[log_offset..]).map(|found| found.as_str().to_owned());
            Ok(matched.is_some())
        })?;
        matched.context("the process is not ready")
    }

    /// The stdout and stderr of all runs.
    pub(super) fn log(&self) -> String {
        fs::read_to_string(self.log_file()).unwrap_or_default()
    }

    pub(super) fn pid(&self) -> Option<u32> {
        self.child.borrow().as_ref().map(Child::id)
    }

    /// Sends SIGKILL and waits for the exit.
    pub(super) fn crash(&self) {
        if let Some(mut child) = self.child.take() {
            program::kill_server(&mut child);
        }
    }

    /// Sends SIGTERM, if the process was started, and waits for a successful exit.
    pub(super) fn stop(&self) -> Result<()> {
        let Some(mut child) = self.child.take() else { return Ok(()) };
        program::stop_server(&mut child, self.role)
    }

    pub(super) fn teardown(&mut self) -> Result<()> {
        self.stop()?;
        self.torn_down = true;
        Ok(())
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.crash();
        if !self.torn_down {
            let log = self.log();
            let lines: Vec<_> = log.lines().collect();
            eprintln!("--- {} log:\n{}", self.role, lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n"));
        }
    }
}

/// A `relay link`, which forwards traffic between parties that cannot connect directly.
pub struct LinkRelay {
    /// The value for `--link-relay`.
    pub url: String,
    service: Service,
}

impl LinkRelay {
    const URL_PATTERN: &str = r"http://[^\s/]+:\d+";

    /// Starts a relay on a free port of `ip`.
    pub fn start(artifacts: &Artifacts, ip: IpAddr, launch: &Launch) -> Result<Self> {
        let service = Service::new(artifacts, "relay", launch.clone())?;
        let url = service.start(&["--listen", &SocketAddr::new(ip, 0).to_string()], Self::URL_PATTERN)?;
        Ok(Self { url, service })
    }

    /// The process ID.
    pub fn pid(&self) -> Result<u32> {
        self.service.pid().context("the relay is not running")
    }

    /// The stdout and stderr of all runs.
    pub fn log(&self) -> String {
        self.service.log()
    }

    /// Kills the relay with SIGKILL.
    pub fn crash(&self) {
        self.service.crash();
    }

    /// Starts a killed relay on its previous port.
    pub fn restart(&self) -> Result<()> {
        self.restart_with(&[])
    }

    /// Kills the relay if it runs, and starts it on its previous port with additional flags.
    pub fn restart_with(&self, flags: &[&str]) -> Result<()> {
        let flags = [&["--listen", self.url.trim_start_matches("http://")], flags].concat();
        self.service.start(&flags, Self::URL_PATTERN).map(drop)
    }

    /// Stops the relay at the end of a successful test.
    pub fn teardown(mut self) -> Result<()> {
        self.service.teardown()
    }
}
