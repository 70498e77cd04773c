//! Small processes of ours that outlive the daemon: how they are started, and how they say that they are ready.
//!
//! One reads what to do from its standard input. The end of its standard output means that it is ready; anything said
//! there before is why it is not. By then the process that was started has ended, and its child belongs to nobody.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Bytes of what a helper says.
const MOST_MESSAGE: usize = 8 << 10;

/// Bytes of what a helper is to do.
const MOST_REQUEST: u64 = 16 << 20;

/// Runs a helper until it is ready; the answer is empty, or says why it is not.
///
/// # Errors
/// When it cannot be run, or takes longer than `limit`.
pub(crate) fn run(
    program: &Path,
    command: &str,
    argument: &OsStr,
    input: &[u8],
    limit: Duration,
) -> io::Result<String> {
    let mut child = Command::new(program)
        .args([command.as_ref(), argument])
        .env_clear()
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", program.display())))?;
    let message = converse(&mut child, input, limit);
    if message.is_err() {
        let _ = child.kill();
    }
    child.wait()?;
    Ok(String::from_utf8_lossy(&message?).trim().to_owned())
}

fn converse(child: &mut Child, input: &[u8], limit: Duration) -> io::Result<Vec<u8>> {
    if let Some(mut stdin) = child.stdin.take() {
        // One that has ended early says why on its output.
        let _ = stdin.write_all(input);
    }
    child.stdout.take().map_or(Ok(Vec::new()), |output| read_message(output, limit))
}

/// The first kilobytes of what somebody says, who has to end in time.
pub(crate) fn read_message(output: impl Read + AsFd, limit: Duration) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    read_in_time(output, limit, |bytes| text.extend_from_slice(&bytes[..bytes.len().min(MOST_MESSAGE - text.len())]))?;
    Ok(text)
}

/// Reads to the end, which has to come in time.
pub(crate) fn read_in_time(
    mut output: impl Read + AsFd,
    limit: Duration,
    mut keep: impl FnMut(&[u8]),
) -> io::Result<()> {
    let deadline = Instant::now() + limit;
    let mut buffer = [0; 1024];
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let timeout = Timespec::try_from(left).map_err(io::Error::other)?;
        // A peer that never pauses would keep `poll` from timing out.
        let ready =
            if left.is_zero() { Ok(0) } else { poll(&mut [PollFd::new(&output, PollFlags::IN)], Some(&timeout)) };
        match ready {
            Ok(0) => return Err(io::Error::new(io::ErrorKind::TimedOut, format!("it took longer than {limit:?}"))),
            Ok(_) => match output.read(&mut buffer)? {
                0 => return Ok(()),
                count => keep(&buffer[..count]),
            },
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// The helper's side: what it is to do.
pub(crate) fn request() -> io::Result<Vec<u8>> {
    let mut request = Vec::new();
    io::stdin().take(MOST_REQUEST).read_to_end(&mut request)?;
    Ok(request)
}

/// The helper's side: leaves the daemon's session and everything else that it was started with.
pub(crate) fn detach() -> io::Result<()> {
    os_linux::process::close_others_on_exec()?;
    rustix::process::setsid()?;
    Ok(rustix::process::chdir("/")?)
}

/// The helper's side: nothing more is said or heard, so the daemon knows that it is ready.
pub(crate) fn silence() -> io::Result<()> {
    let null = File::options().read(true).write(true).open("/dev/null")?;
    rustix::stdio::dup2_stdin(null.as_fd())?;
    rustix::stdio::dup2_stdout(null.as_fd())?;
    Ok(rustix::stdio::dup2_stderr(null.as_fd())?)
}
