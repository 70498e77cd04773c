//! The startup protocol of helper processes that outlive the process that starts them.
//!
//! A helper reads its request from stdin and forks into the background. It signals readiness by closing stdout. Any
//! output before that is an error message.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const MAX_MESSAGE_BYTES: usize = 8 << 10;

const MAX_REQUEST_BYTES: u64 = 16 << 20;

/// Starts a helper and waits until it is ready. Returns its error message, which is empty on success.
///
/// # Errors
/// Fails if it cannot be run, or takes longer than `timeout`.
pub fn run(program: &Path, subcommand: &str, argument: &OsStr, input: &[u8], timeout: Duration) -> io::Result<String> {
    let mut child = Command::new(program)
        .args([subcommand.as_ref(), argument])
        .env_clear()
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", program.display())))?;
    let message = communicate(&mut child, input, timeout);
    if message.is_err() {
        let _ = child.kill();
    }
    child.wait()?;
    Ok(String::from_utf8_lossy(&message?).trim().to_owned())
}

fn communicate(child: &mut Child, input: &[u8], timeout: Duration) -> io::Result<Vec<u8>> {
    if let Some(mut stdin) = child.stdin.take() {
        // If the helper exited early, its output has the reason.
        let _ = stdin.write_all(input);
    }
    child.stdout.take().map_or(Ok(Vec::new()), |output| read_message(output, timeout))
}

/// Reads to EOF within `timeout`, and returns the first 8 KiB.
pub fn read_message(output: impl Read + AsFd, timeout: Duration) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    read_with_timeout(output, timeout, |bytes| {
        text.extend_from_slice(&bytes[..bytes.len().min(MAX_MESSAGE_BYTES - text.len())])
    })?;
    Ok(text)
}

/// Reads to EOF within `timeout`, and passes each chunk to `consume`.
pub fn read_with_timeout(
    mut output: impl Read + AsFd,
    timeout: Duration,
    mut consume: impl FnMut(&[u8]),
) -> io::Result<()> {
    let deadline = Instant::now() + timeout;
    let mut buffer = [0; 1024];
    loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let poll_timeout = Timespec::try_from(remaining).map_err(io::Error::other)?;
        // A peer that never pauses would keep `poll` from timing out.
        let ready = if remaining.is_zero() {
            Ok(0)
        } else {
            poll(&mut [PollFd::new(&output, PollFlags::IN)], Some(&poll_timeout))
        };
        match ready {
            Ok(0) => return Err(io::Error::new(io::ErrorKind::TimedOut, format!("timed out after {timeout:?}"))),
            Ok(_) => match output.read(&mut buffer)? {
                0 => return Ok(()),
                bytes_read => consume(&buffer[..bytes_read]),
            },
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// In the helper: reads the request from stdin.
pub fn read_request() -> io::Result<Vec<u8>> {
    let mut request = Vec::new();
    io::stdin().take(MAX_REQUEST_BYTES).read_to_end(&mut request)?;
    Ok(request)
}

/// In the helper: detaches from its parent's session, descriptors and working directory.
pub fn detach() -> io::Result<()> {
    os_linux::process::close_others_on_exec()?;
    rustix::process::setsid()?;
    Ok(rustix::process::chdir("/")?)
}

/// In the helper: redirects the standard streams to `/dev/null`, which signals readiness to its parent.
pub fn close_stdio() -> io::Result<()> {
    let null = File::options().read(true).write(true).open("/dev/null")?;
    rustix::stdio::dup2_stdin(null.as_fd())?;
    rustix::stdio::dup2_stdout(null.as_fd())?;
    Ok(rustix::stdio::dup2_stderr(null.as_fd())?)
}
