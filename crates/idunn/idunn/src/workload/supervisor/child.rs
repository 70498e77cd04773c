//! Starts and stops the user's program for the supervisor, the wrapper process that runs an ordinary program as an
//! Idunn service. The program gets a free loopback port in `PORT`, and none of its descendants outlives it.

use super::{Config, FAST_POLL_INTERVAL, HOST_NAMES_VARIABLE, Result, VARIABLES, poll_until};
use crate::config::document::text::Word;
use crate::release::secrets::VARIABLES_SECRET;
use crate::system::accounts;
use crate::workload::ProcessExit;
use crate::workload::state_directories;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, kill_process_group, wait};
use std::collections::{BTreeMap, HashMap};
use std::ffi::OsString;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Set in a trial run, so that the program can avoid effects outside its state directory.
pub(crate) const TRIAL_VARIABLE: &str = "IDUNN_TRIAL";

/// Linux's limit for one `NAME=value`, including the terminating NUL.
const MAX_VARIABLE_BYTES: usize = 128 << 10;

/// A running program. Dropping it kills every descendant of the supervisor and waits for them to exit.
pub(super) struct Child {
    /// `None` if only tasks run.
    pid: Option<Pid>,
    address: SocketAddr,
    environment: Environment,
    started: Instant,
    /// The process groups that the supervisor started, with the exit status of their leader once it has exited.
    groups: HashMap<Pid, Option<ProcessExit>>,
}

impl Child {
    pub(super) fn spawn(config: &Config, arguments: &[Word], state_dir: Option<&Path>) -> Result<Self> {
        if let Some(state_dir) = state_dir {
            state_directories::attach(&config.app, &config.program.state_directories, state_dir)?;
        }
        let mut child = Self::new(config, state_dir)?;
        child.pid = Some(child.spawn_task(child.command(arguments).process_group(0))?);
        Ok(child)
    }

    /// Prepares the program's environment for tasks, without starting the program.
    pub(super) fn without_program(config: &Config, state_dir: Option<&Path>) -> Result<Self> {
        if let Some(state_dir) = state_dir {
            state_directories::attach_for_command(&config.app, &config.program.state_directories, state_dir)?;
        }
        Self::new(config, state_dir)
    }

    fn new(config: &Config, state_dir: Option<&Path>) -> Result<Self> {
        let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let environment = Environment::new(config, state_dir, address)?;
        Ok(Self { pid: None, address, environment, started: Instant::now(), groups: HashMap::new() })
    }

    /// Starts a process beside the program, which is stopped with it. `command` must create a process group.
    pub(super) fn spawn_task(&mut self, command: &mut Command) -> Result<Pid> {
        let pid = self.environment.spawn(command)?;
        self.groups.insert(pid, None);
        Ok(pid)
    }

    /// Returns the exit status of a task once, after killing the rest of its process group.
    pub(super) fn take_task_exit(&mut self, task: Pid) -> Option<ProcessExit> {
        let exit_status = (*self.groups.get(&task)?)?;
        self.groups.remove(&task);
        signal_group(task, Signal::KILL);
        Some(exit_status)
    }

    /// Returns the exit status of the program, if it has exited.
    pub(super) fn exit_status(&mut self) -> Option<ProcessExit> {
        self.reap();
        self.groups.get(&self.pid?).copied().flatten()
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(super) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// Builds a command with the program's variables and working directory.
    pub(super) fn command(&self, arguments: &[impl AsRef<str>]) -> Command {
        self.environment.command(arguments)
    }

    /// Explains a program or script that is named relative to the release, but would be looked for elsewhere.
    pub(super) fn relative_path_advice(&self, arguments: &[impl AsRef<str>]) -> Option<String> {
        let Environment { variables, directory, .. } = &self.environment;
        let app = Path::new(variables.get("APP_DIRECTORY")?);
        let mut paths = arguments.iter().take(2).map(AsRef::<str>::as_ref);
        let path = paths.find(|path| app.join(path).is_file() && !directory.join(path).exists())?;
        let path = path.trim_start_matches("./");
        Some(format!("{path} is not in the working directory; the release's file is '${{APP_DIRECTORY}}/{path}'"))
    }

    pub(super) fn check_running(&mut self) -> Result<()> {
        self.exit_status().map_or(Ok(()), |exit_status| Err(format!("the program {exit_status}").into()))
    }

    /// Sends SIGTERM to the process groups of the program and its tasks, and kills what remains after `timeout`.
    pub(super) fn stop(&mut self, timeout: Duration) {
        self.stop_with_timeouts(timeout, &HashMap::new());
    }

    /// Like [`Self::stop`], but the process groups in `task_timeouts` have their own timeout.
    pub(super) fn stop_with_timeouts(&mut self, timeout: Duration, task_timeouts: &HashMap<Pid, Duration>) {
        self.groups.keys().for_each(|group| signal_group(*group, Signal::TERM));
        let started = Instant::now();
        poll_until(task_timeouts.values().copied().fold(timeout, Duration::max), || {
            if self.reap() {
                return true;
            }
            let elapsed = started.elapsed();
            let mut has_time_left = elapsed < timeout;
            for (group, exit_status) in &self.groups {
                if elapsed >= task_timeouts.get(group).copied().unwrap_or(timeout) {
                    signal_group(*group, Signal::KILL);
                } else if exit_status.is_none() {
                    has_time_left = true;
                }
            }
            !has_time_left
        });
        self.kill_all();
    }

    pub(super) fn kill_all(&mut self) {
        // The supervisor is a subreaper, so each round's orphans become its children, even those in other sessions.
        while !self.reap() {
            for child in children() {
                let _ = kill_process(child, Signal::KILL);
            }
            std::thread::sleep(FAST_POLL_INTERVAL);
        }
    }

    /// Reaps exited children and returns whether none is left.
    pub(super) fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if self.groups.contains_key(&pid) => {
                    let exit_status = status
                        .exit_status()
                        .map(ProcessExit::Code)
                        .or(status.terminating_signal().map(ProcessExit::Signal));
                    self.groups.insert(pid, exit_status);
                }
                Ok(Some(_)) => {}
                result => return matches!(result, Err(Errno::CHILD)),
            }
        }
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        self.kill_all();
    }
}

pub(super) fn signal_group(group: Pid, signal: Signal) {
    // This fails only if the group has exited.
    let _ = kill_process_group(group, signal);
}

/// Lists the direct children of this process.
fn children() -> impl Iterator<Item = Pid> {
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|entry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let stat = fs::read(entry.path().join("stat")).ok()?;
        // The format is `PID (NAME) STATE PARENT_PID ...`.
        let stat = String::from_utf8_lossy(&stat);
        let (_, after_name) = stat.rsplit_once(')')?;
        let parent = after_name.split_whitespace().nth(1)?.parse().ok()?;
        (Pid::from_raw(parent) == Some(getpid())).then_some(pid)
    })
}

struct Environment {
    variables: BTreeMap<String, String>,
    /// The recipe's `secret_values`, which need not be UTF-8. They override `variables`.
    secrets: BTreeMap<String, OsString>,
    directory: PathBuf,
}

impl Environment {
    fn new(config: &Config, state_dir: Option<&Path>, address: SocketAddr) -> Result<Self> {
        let home = state_dir.unwrap_or(Path::new("/tmp")).display().to_string();
        // The values of `PORT`, `HOST`, `APP_DIRECTORY` and `STATE_DIRECTORY`.
        let values =
            [address.port().to_string(), address.ip().to_string(), config.app.display().to_string(), home.clone()];
        let variables = VARIABLES.into_iter().zip(values).chain([("HOME", home)]);
        let user = std::env::var("USER").unwrap_or_else(|_| accounts::login(rustix::process::geteuid().as_raw()));
        let variables = variables.chain([("LANG", "C.UTF-8".to_owned()), ("USER", user.clone()), ("LOGNAME", user)]);
        let variables = variables.map(|(name, value)| (name.to_owned(), value)).collect();
        let mut environment =
            Self { variables, secrets: BTreeMap::new(), directory: state_dir.unwrap_or(&config.app).to_owned() };
        if let Some(directory) = &config.program.directory {
            environment.directory = config.app.join(environment.substitute(directory));
        }
        if !config.host_names.is_empty() {
            environment.variables.insert(HOST_NAMES_VARIABLE.to_owned(), config.host_names.join(","));
        }
        for (name, value) in &config.program.environment {
            environment.variables.insert(name.to_string(), environment.substitute(value));
        }
        if state_dir != config.state.as_deref() {
            environment.variables.insert(TRIAL_VARIABLE.to_owned(), "1".to_owned());
        }
        for name in &config.program.secret_values {
            let content = fs::read(std::env::var(name.as_str())?)
                .map_err(|error| format!("cannot read the secret {name}: {error}"))?;
            environment.secrets.insert(name.to_string(), secret_value(name.as_str(), content)?);
        }
        if let Some(path) = std::env::var_os(VARIABLES_SECRET) {
            let overrides: BTreeMap<String, String> = serde_json::from_slice(&fs::read(path)?)?;
            environment.secrets.retain(|name, _| !overrides.contains_key(name));
            environment.variables.extend(overrides);
        }
        Ok(environment)
    }

    fn substitute(&self, argument: &impl AsRef<str>) -> String {
        VARIABLES.iter().fold(argument.as_ref().to_owned(), |text, name| {
            text.replace(&format!("${{{name}}}"), &self.variables[*name])
        })
    }

    fn spawn(&self, command: &mut Command) -> Result<Pid> {
        let child = command.spawn().map_err(|error| {
            format!("cannot run {} in {}: {error}", command.get_program().display(), self.directory.display())
        })?;
        Ok(Pid::from_child(&child))
    }

    fn command(&self, arguments: &[impl AsRef<str>]) -> Command {
        let mut arguments = arguments.iter().map(|argument| self.substitute(argument));
        let mut command = Command::new(arguments.next().unwrap_or_default());
        command
            .args(arguments)
            .envs(&self.variables)
            .envs(&self.secrets)
            .current_dir(&self.directory)
            .stdin(Stdio::null());
        command
    }
}

/// Converts the content of a secret file to the value of a variable, without trailing line breaks.
fn secret_value(name: &str, mut content: Vec<u8>) -> Result<OsString> {
    const ADVICE: &str = "remove it from `secret_values`, so that the program gets the path of its file";
    while matches!(content.last(), Some(b'\r' | b'\n')) {
        content.pop();
    }
    if content.contains(&0) {
        return Err(format!("the secret {name} contains a NUL byte, which a variable cannot hold: {ADVICE}").into());
    }
    if name.len() + "=".len() + content.len() >= MAX_VARIABLE_BYTES {
        return Err(format!("the secret {name} exceeds Linux's limit of 128 KiB for a variable: {ADVICE}").into());
    }
    Ok(OsString::from_vec(content))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_value_keeps_its_bytes_or_is_refused_by_name() {
        assert_eq!(secret_value("KEY", b" \xff\n\xe9 \r\n".to_vec()).unwrap().into_vec(), b" \xff\n\xe9 ");
        for (content, cause) in
            [(b"hunter\0".to_vec(), "KEY contains a NUL"), (b"hunter".repeat(30_000), "KEY exceeds")]
        {
            let message = secret_value("KEY", content).unwrap_err().to_string();
            assert!(message.contains(cause) && !message.contains("hunter"), "{message}");
        }
    }
}
