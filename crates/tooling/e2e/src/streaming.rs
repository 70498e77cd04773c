//! Interacts with a long-running command, such as `logs -f`, `attach` or `port-forward`.

use crate::program;
use anyhow::{Context, Result, bail};
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::io::{Read, Write};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

/// A running program. It is killed when this is dropped.
#[derive(Debug)]
pub struct Streaming {
    command_line: String,
    child: Child,
    stdin: Option<ChildStdin>,
    capture: Arc<Capture>,
}

/// The combined stdout and stderr, shared with the reader threads.
#[derive(Debug, Default)]
struct Capture {
    state: Mutex<CaptureState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct CaptureState {
    bytes: Vec<u8>,
    /// The number of pipes, out of stdout and stderr, that have reached EOF.
    closed_pipes: usize,
}

impl Capture {
    fn lock(&self) -> MutexGuard<'_, CaptureState> {
        self.state.lock()
    }

    fn read_from(&self, mut pipe: impl Read) {
        let mut buffer = [0; 4096];
        loop {
            let bytes_read = pipe.read(&mut buffer).unwrap_or(0);
            let mut state = self.lock();
            state.bytes.extend(&buffer[..bytes_read]);
            state.closed_pipes += usize::from(bytes_read == 0);
            self.changed.notify_all();
            if bytes_read == 0 {
                return;
            }
        }
    }
}

impl Streaming {
    /// Starts a program.
    pub fn start(command: &mut Command) -> Result<Self> {
        let command_line = program::format_command(command);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(|| format!("`{command_line}` cannot be started"))?;
        let capture = Arc::new(Capture::default());
        if let (Some(stdout), Some(stderr)) = (child.stdout.take(), child.stderr.take()) {
            // The threads exit when the child closes its pipes.
            thread::spawn({
                let capture = capture.clone();
                move || capture.read_from(stdout)
            });
            thread::spawn({
                let capture = capture.clone();
                move || capture.read_from(stderr)
            });
        }
        let stdin = child.stdin.take();
        Ok(Self { command_line, child, stdin, capture })
    }

    /// Waits until the output contains `expected`, and returns all output so far.
    ///
    /// # Errors
    /// If `timeout` expires or the process closes its output first.
    pub fn wait_for_output(&self, expected: &str, timeout: Duration) -> Result<String> {
        self.wait_for_match(expected, timeout, |output| output.contains(expected).then_some(output))
    }

    /// Waits for a complete line that contains `prefix`, and returns the text after it. Unlike the whole output, the
    /// result does not depend on the order in which stdout and stderr were read.
    ///
    /// # Errors
    /// If `timeout` expires or the process closes its output first.
    pub fn wait_for_rest_of_line(&self, prefix: &str, timeout: Duration) -> Result<String> {
        self.wait_for_match(prefix, timeout, |output| Some(output.split_once(prefix)?.1.split_once('\n')?.0))
    }

    fn wait_for_match(&self, expected: &str, timeout: Duration, find: impl Fn(&str) -> Option<&str>) -> Result<String> {
        let started = Instant::now();
        let mut state = self.capture.lock();
        loop {
            let text = String::from_utf8_lossy(&state.bytes).into_owned();
            if let Some(found) = find(&text) {
                return Ok(found.to_owned());
            }
            let remaining = timeout.saturating_sub(started.elapsed());
            if state.closed_pipes == 2 || remaining.is_zero() {
                bail!(
                    "`{}` did not print {expected:?} within {:?}; output: {text}",
                    self.command_line,
                    started.elapsed()
                );
            }
            self.capture.changed.wait_for(&mut state, remaining);
        }
    }

    /// Writes to stdin.
    ///
    /// # Errors
    /// If stdin is closed.
    pub fn write_stdin(&mut self, text: &str) -> Result<()> {
        let stdin = self.stdin.as_mut().context("stdin is closed")?;
        stdin
            .write_all(text.as_bytes())
            .and_then(|()| stdin.flush())
            .with_context(|| format!("`{}`", self.command_line))
    }

    /// Closes stdin.
    pub fn close_stdin(&mut self) {
        self.stdin = None;
    }

    /// Closes stdin, waits for the process to exit, and returns its status and output.
    ///
    /// # Errors
    /// If the process does not exit within `timeout`.
    pub fn wait(mut self, timeout: Duration) -> Result<(ExitStatus, String)> {
        self.close_stdin();
        let status = program::wait_or_kill(&mut self.child, timeout)?;
        let mut state = self.capture.lock();
        while state.closed_pipes < 2 {
            self.capture.changed.wait(&mut state);
        }
        let text = String::from_utf8_lossy(&state.bytes).into_owned();
        let status =
            status.with_context(|| format!("`{}` did not exit within {timeout:?}: {text}", self.command_line))?;
        Ok((status, text))
    }
}

impl Drop for Streaming {
    fn drop(&mut self) {
        program::kill_server(&mut self.child);
    }
}
