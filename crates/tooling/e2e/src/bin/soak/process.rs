//! A server process, which is restarted as a service manager would.

use crate::journal::Journal;
use anyhow::{Context, Result, bail, ensure};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::io::{BufRead as _, BufReader, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const RESTART_DELAY: Duration = Duration::from_secs(1);
/// A service manager sends SIGKILL after this time.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Process {
    pub(crate) name: String,
    /// The output of all runs.
    log: PathBuf,
    /// The process logs this when it has started.
    ready_message: &'static str,
    state: Mutex<State>,
}

struct State {
    command: Command,
    child: Option<Child>,
    /// The earlier runs that were asked to stop, and have not exited yet.
    stopping: Vec<StoppingRun>,
    /// When the next run starts, if none is active. `None` while a fault keeps the process down.
    start_at: Option<Instant>,
    run_number: u32,
    is_ready: bool,
    is_frozen: bool,
    unread_log: LogReader,
}

struct StoppingRun {
    child: Child,
    /// False if it was killed, or had not finished its start.
    must_succeed: bool,
    /// When it got the signal, or was last thawed.
    since: Instant,
}

impl State {
    /// Forgets the stopping runs that have exited. Fails if one has failed or hangs.
    fn reap_stopping(&mut self) -> Result<()> {
        for index in (0..self.stopping.len()).rev() {
            let run = &mut self.stopping[index];
            if let Some(status) = run.child.try_wait()? {
                let run = self.stopping.remove(index);
                ensure!(status.success() || !run.must_succeed, "its shutdown has ended with {status}");
            } else if !self.is_frozen && run.since.elapsed() > STOP_TIMEOUT {
                run.child.kill()?;
                bail!("its shutdown hangs for more than {STOP_TIMEOUT:?}");
            }
        }
        Ok(())
    }
}

impl Process {
    /// The process starts at the first [`Self::supervise`] after [`Self::start`].
    pub(crate) fn new(name: &str, mut command: Command, logs: &Path, ready_message: &'static str) -> Result<Self> {
        let log = logs.join(format!("{name}.log"));
        let output = File::options().create(true).append(true).open(&log)?;
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        let unread_log = LogReader::open(&log)?;
        let state = State {
            command,
            child: None,
            stopping: Vec::new(),
            start_at: None,
            run_number: 0,
            is_ready: false,
            is_frozen: false,
            unread_log,
        };
        Ok(Self { name: name.to_owned(), log, ready_message, state: Mutex::new(state) })
    }

    pub(crate) fn start(&self) {
        self.state.lock().start_at = Some(Instant::now());
    }

    /// Adds flags to the later runs.
    pub(crate) fn add_flags(&self, flags: &[String]) {
        self.state.lock().command.args(flags);
    }

    /// Starts the process if it should run. Fails if it has panicked, has exited by itself after its start, or has not
    /// shut down cleanly.
    pub(crate) fn supervise(&self, journal: &Journal) -> Result<()> {
        let state = &mut *self.state.lock();
        let exit = state.child.as_mut().map(Child::try_wait).transpose()?.flatten();
        while let Some(line) = state.unread_log.next_line()? {
            if line.contains("panicked at") {
                bail!("{} has panicked: {line}", self.name);
            }
            if line.contains(self.ready_message) && state.child.is_some() {
                state.is_ready = true;
            }
        }
        state.reap_stopping().with_context(|| format!("{} did not stop cleanly", self.name))?;
        if let Some(status) = exit {
            if state.is_ready {
                bail!("{} has exited while it was serving ({status}): {}", self.name, state.unread_log.last_line);
            }
            journal.record(&self.name, format!("did not start ({status}): {}", state.unread_log.last_line));
            state.child = None;
            state.start_at = Some(Instant::now() + RESTART_DELAY);
        }
        if state.child.is_none() && state.start_at.is_some_and(|time| time <= Instant::now()) {
            state.child = Some(state.command.spawn().with_context(|| format!("cannot start {}", self.name))?);
            state.run_number += 1;
            state.is_ready = false;
        }
        Ok(())
    }

    /// Sends a signal that stops the process, and no longer supervises that run. [`Self::start`] begins the next one.
    pub(crate) fn stop(&self, signal: Signal) -> Result<()> {
        let mut state = self.state.lock();
        state.start_at = None;
        let must_succeed = state.is_ready && signal != Signal::KILL;
        state.is_ready = false;
        if let Some(child) = state.child.take() {
            kill_process(Pid::from_child(&child), signal)?;
            state.stopping.push(StoppingRun { child, must_succeed, since: Instant::now() });
        }
        Ok(())
    }

    /// Like [`Self::stop`] with SIGKILL, which also ends the runs that are stopping.
    pub(crate) fn kill(&self) -> Result<()> {
        self.stop(Signal::KILL)?;
        self.signal_all(Signal::KILL)
    }

    /// Sends a signal to the current run, and to those that are stopping.
    pub(crate) fn signal_all(&self, signal: Signal) -> Result<()> {
        let mut state = self.state.lock();
        state.is_frozen = signal == Signal::STOP;
        if let Some(child) = &state.child {
            kill_process(Pid::from_child(child), signal)?;
        }
        for run in &mut state.stopping {
            kill_process(Pid::from_child(&run.child), signal)?;
            run.since = Instant::now();
            if signal == Signal::KILL {
                run.must_succeed = false;
            }
        }
        Ok(())
    }

    /// Waits until [`Self::supervise`] has seen the exit of each stopping run.
    pub(crate) fn wait_for_exit(&self, journal: &Journal) -> Result<()> {
        journal.retry(format_args!("see the exit of {}", self.name), || {
            ensure!(!self.is_stopping(), "it is still running");
            Ok(())
        })
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.state.lock().is_ready
    }

    pub(crate) fn is_running(&self) -> bool {
        let state = self.state.lock();
        state.child.is_some() || !state.stopping.is_empty()
    }

    pub(crate) fn is_stopping(&self) -> bool {
        !self.state.lock().stopping.is_empty()
    }

    /// The resident memory without the program's code, of which each new step pages in more.
    pub(crate) fn anonymous_bytes(&self) -> Result<u64> {
        let pid = self.state.lock().child.as_ref().context("the process is not running")?.id();
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let value = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).context("no RssAnon")?;
        Ok(value.trim_end_matches("kB").trim().parse::<u64>()? << 10)
    }

    /// The number of starts so far.
    pub(crate) fn run_number(&self) -> u32 {
        self.state.lock().run_number
    }

    /// Returns a reader of the lines that the process logs from now on.
    pub(crate) fn follow_log(&self) -> Result<LogReader> {
        LogReader::open(&self.log)
    }
}

/// Reads the lines that are appended to a file.
pub(crate) struct LogReader {
    file: BufReader<File>,
    partial_line: Vec<u8>,
    last_line: String,
}

impl LogReader {
    fn open(path: &Path) -> Result<Self> {
        let mut file = File::open(path)?;
        file.seek(SeekFrom::End(0))?;
        Ok(Self { file: BufReader::new(file), partial_line: Vec::new(), last_line: String::new() })
    }

    fn next_line(&mut self) -> Result<Option<String>> {
        self.file.read_until(b'\n', &mut self.partial_line)?;
        if !self.partial_line.ends_with(b"\n") {
            return Ok(None);
        }
        self.last_line = String::from_utf8_lossy(&self.partial_line).trim_end().to_owned();
        self.partial_line.clear();
        Ok(Some(self.last_line.clone()))
    }

    /// Reads the new lines up to the first one that contains `text`. Returns whether there is one.
    pub(crate) fn find(&mut self, text: &str) -> Result<bool> {
        while let Some(line) = self.next_line()? {
            if line.contains(text) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends SIGTERM to a shell that runs `trap` at that signal, and returns the result of its supervision.
    fn terminate(trap: &str, stopping_for: Duration) -> Result<()> {
        let directory = tempfile::tempdir()?;
        let journal = Journal::create(&directory.path().join("steps"))?;
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!("trap '{trap}' TERM; echo ready; while true; do sleep 0.01; done"));
        let process = Process::new("shell", command, directory.path(), "ready")?;
        let wait = test_support::Wait::new("the shell");
        process.start();
        while !process.is_ready() {
            std::thread::sleep(wait.next_interval(&"starting")?);
            process.supervise(&journal)?;
        }
        process.stop(Signal::TERM)?;
        process.state.lock().stopping[0].since -= stopping_for;
        while process.is_stopping() {
            std::thread::sleep(wait.next_interval(&"stopping")?);
            process.supervise(&journal)?;
        }
        Ok(())
    }

    #[test]
    fn a_shutdown_must_succeed_in_time() {
        terminate("exit 0", Duration::ZERO).unwrap();
        let failure = terminate("exit 3", Duration::ZERO).unwrap_err();
        assert_eq!(failure.root_cause().to_string(), "its shutdown has ended with exit status: 3");
        let hang = terminate("true", STOP_TIMEOUT).unwrap_err();
        assert_eq!(hang.root_cause().to_string(), "its shutdown hangs for more than 30s");
    }
}
