//! Runs child processes with a timeout and captures their output.

use crate::wait::{TransientError, WAIT_TIMEOUT};
use anyhow::{Context, Result, ensure};
use os_linux::process::{Process, ProcessId, start_ticks};
use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::thread;
use std::time::Duration;
use test_support::stop_and_reserve_ports;

/// The exit status and output of a finished command.
#[derive(Debug)]
pub struct CommandOutput {
    /// The command line, unquoted, for error messages.
    pub line: String,
    /// The exit status.
    pub status: ExitStatus,
    /// Captured stdout.
    pub output: String,
    /// Captured stderr.
    pub errors: String,
}

impl CommandOutput {
    /// Returns stdout.
    ///
    /// # Errors
    /// If the command failed. The error includes its output.
    pub fn ok(self) -> Result<String> {
        let Self { line: command_line, status, output: stdout, errors: stderr } = self;
        if !status.success() {
            let message = format!("`{command_line}` failed ({status}): {}{}", stdout.trim(), stderr.trim());
            return Err(TransientError(message).into());
        }
        Ok(stdout)
    }

    /// Checks that the command failed with `expected` in its stderr, and returns stderr.
    pub fn expect_error(self, expected: &str) -> Result<String> {
        let Self { line: command_line, status, output: stdout, errors: stderr } = self;
        ensure!(
            !status.success() && stderr.contains(expected),
            "`{command_line}` should have failed with {expected:?}; it exited with {status} and printed: {stdout}{stderr}"
        );
        Ok(stderr)
    }
}

/// Runs a command with `input` on stdin. Fails if it cannot start or does not exit within `timeout`.
pub(crate) fn run(command: &mut Command, input: &[u8], timeout: Duration) -> Result<CommandOutput> {
    run_with_reader(command, input, timeout, |stdout| read_to_string(Some(stdout)))
}

/// Like [`run`]. The output is what `read` returns.
pub(crate) fn run_with_reader(
    command: &mut Command,
    input: &[u8],
    timeout: Duration,
    read: fn(ChildStdout) -> String,
) -> Result<CommandOutput> {
    let command_line = format_command(command);
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("`{command_line}` cannot be started"))?;
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    thread::scope(|scope| {
        // Write errors are ignored, because the child may exit without reading.
        scope.spawn(move || stdin.map(|mut pipe| pipe.write_all(input)));
        let stdout_reader = scope.spawn(move || stdout.map(read).unwrap_or_default());
        let stderr_reader = scope.spawn(|| read_to_string(stderr));
        let status = wait_or_kill(&mut child, timeout)?;
        let join_reader = |reader: thread::ScopedJoinHandle<'_, String>| reader.join().unwrap_or_default();
        let (stdout, stderr) = (join_reader(stdout_reader), join_reader(stderr_reader));
        let status =
            status.with_context(|| format!("`{command_line}` did not exit within {timeout:?}: {stdout}{stderr}"))?;
        Ok(CommandOutput { line: command_line, status, output: stdout, errors: stderr })
    })
}

/// Runs a command without a timeout, and calls `on_line` for each line of its stdout and stderr.
pub(crate) fn run_streaming(mut command: Command, mut on_line: impl FnMut(&str)) -> Result<ExitStatus> {
    let (output, writer) = std::io::pipe()?;
    command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
    let mut child = command.spawn().with_context(|| format!("`{}` cannot be started", format_command(&command)))?;
    // `command` holds the write end of the pipe, which would prevent EOF.
    drop(command);
    for line in BufReader::new(output).lines() {
        on_line(&line?);
    }
    Ok(child.wait()?)
}

/// Waits for a child to exit. After `timeout`, kills it and returns `None`.
pub(crate) fn wait_or_kill(child: &mut Child, timeout: Duration) -> Result<Option<ExitStatus>> {
    // The PID cannot be reused until the child is reaped.
    let pid = child.id();
    let process = match start_ticks(pid)? {
        Some(start_ticks) => Process::open(ProcessId { pid, start_ticks })?,
        None => None,
    };
    let has_exited = match process {
        Some(process) => process.wait_ended(timeout)?,
        None => true,
    };
    if !has_exited {
        child.kill()?;
    }
    let status = child.wait()?;
    Ok(has_exited.then_some(status))
}

/// Stops a server with SIGTERM, and waits for a successful exit. Its ports stay reserved for a restart.
pub(crate) fn stop_server(child: &mut Child, name: &str) -> Result<()> {
    let pid = child.id();
    let exited = || format!("the {name} exited unexpectedly");
    let start_ticks = start_ticks(pid)?.with_context(exited)?;
    let process = Process::open(ProcessId { pid, start_ticks })?.with_context(exited)?;
    let status = stop_and_reserve_ports(pid, || {
        process.terminate()?;
        wait_or_kill(child, WAIT_TIMEOUT)
    })?;
    let status = status.with_context(|| format!("the {name} did not stop"))?;
    ensure!(status.success(), "the {name} stopped with {status}");
    Ok(())
}

/// Kills a server with SIGKILL, and reaps it. Its ports stay reserved for a restart.
pub(crate) fn kill_server(child: &mut Child) {
    stop_and_reserve_ports(child.id(), || {
        // The process may have exited already.
        let _ = child.kill();
        let _ = child.wait();
    });
}

/// Formats a command for messages.
pub(crate) fn format_command(command: &Command) -> String {
    let mut line = match command.get_program().to_string_lossy() {
        path if path.contains('/') => path.rsplit('/').next().unwrap_or_default().to_owned(),
        name => name.into_owned(),
    };
    for argument in command.get_args() {
        let _ = write!(line, " {}", argument.to_string_lossy());
    }
    line
}

fn read_to_string(pipe: Option<impl Read>) -> String {
    let mut bytes = Vec::new();
    // After a read error, keep the partial output.
    let _ = pipe.map(|mut pipe| pipe.read_to_end(&mut bytes));
    String::from_utf8_lossy(&bytes).into_owned()
}
