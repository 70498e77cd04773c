//! A client for QEMU's monitor (QMP).

#[cfg(test)]
mod tests;

use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use serde_json::{Value, json};
use std::fs::File;
use std::io::{self, BufRead, BufReader, IoSlice, Read};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

/// The longest answer, bytes.
const MAX_ANSWER: u64 = 1 << 20;
const PAUSE: Duration = Duration::from_millis(2);

/// What QEMU calls the stream that it saves to or loads from.
const STREAM: &str = "devices";

/// A socket for a monitor, and the end that QEMU takes as its input.
pub(crate) fn socket() -> io::Result<(UnixStream, Stdio)> {
    let (ours, theirs) = UnixStream::pair()?;
    Ok((ours, OwnedFd::from(theirs).into()))
}

/// The name of the monitor's socket in the directory of a QEMU process.
pub(crate) const SOCKET: &str = "monitor.sock";

/// Creates the socket on which a QEMU process accepts monitor connections, one at a time.
pub(crate) fn listen(dir: &Path) -> io::Result<OwnedFd> {
    Ok(UnixListener::bind(socket_path(&File::open(dir)?))?.into())
}

/// A path that fits into a socket address, however long the directory's own path is.
fn socket_path(dir: &File) -> String {
    format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd())
}

/// The monitor of one QEMU. Without it a machine runs on.
#[derive(Debug)]
pub(crate) struct Monitor {
    answers: BufReader<UnixStream>,
    limit: Duration,
}

impl Monitor {
    /// Over the other end of what QEMU was given. Nothing is waited for longer than `limit`.
    pub(crate) fn new(socket: UnixStream, limit: Duration) -> io::Result<Self> {
        socket.set_read_timeout(Some(limit))?;
        socket.set_write_timeout(Some(limit))?;
        let mut monitor = Self { answers: BufReader::new(socket), limit };
        monitor.execute("qmp_capabilities", &json!({}), None)?;
        Ok(monitor)
    }

    /// Connects to the socket that [`listen`] created in `dir`.
    pub(crate) fn connect(dir: &Path, limit: Duration) -> io::Result<Self> {
        use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with};
        let socket =
            UnixStream::from(socket_with(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None)?);
        // This also bounds the wait for a place in the listener's backlog.
        socket.set_write_timeout(Some(limit))?;
        connect(&socket, &SocketAddrUnix::new(socket_path(&File::open(dir)?))?)?;
        Self::new(socket, limit)
    }

    /// Resumes the machine if QEMU has paused it because the host's disk was full.
    pub(crate) fn resume_after_disk_full(&mut self) -> io::Result<()> {
        if self.execute("query-status", &json!({}), None)?["status"] == "io-error" {
            tracing::info!("resuming a machine that was paused because the disk was full");
            self.execute("cont", &json!({}), None)?;
        }
        Ok(())
    }

    /// Leaves the guest's memory, which has its own file, out of the migration stream.
    fn exclude_memory(&mut self) -> io::Result<()> {
        let capabilities = json!({"capabilities": [{"capability": "x-ignore-shared", "state": true}]});
        self.execute("migrate-set-capabilities", &capabilities, None).map(drop)
    }

    /// Stops the machine for good and writes all but its memory.
    pub(crate) fn save(&mut self, mut to: File) -> io::Result<()> {
        self.exclude_memory()?;
        self.execute("stop", &json!({}), None)?;
        // QEMU takes no plain file.
        let (mut stream, end) = UnixStream::pair()?;
        self.execute("getfd", &json!({"fdname": STREAM}), Some(end.into()))?;
        let written = std::thread::spawn(move || io::copy(&mut stream, &mut to));
        self.execute("migrate", &json!({"uri": format!("fd:{STREAM}")}), None)?;
        self.until("query-migrate", "completed", &["setup", "active", "device"])?;
        written.join().map_err(|_| io::Error::other("the writing thread ended by a fault"))?.map(drop)
    }

    /// Reads what [`save`](Self::save) wrote, and lets the machine run.
    pub(crate) fn load(&mut self, mut from: File) -> io::Result<()> {
        self.exclude_memory()?;
        let (mut stream, end) = UnixStream::pair()?;
        self.execute("getfd", &json!({"fdname": STREAM}), Some(end.into()))?;
        // It ends when QEMU has read all, or has ended; what went wrong then, QEMU tells.
        std::thread::spawn(move || io::copy(&mut from, &mut stream));
        self.execute("migrate-incoming", &json!({"uri": format!("fd:{STREAM}")}), None)?;
        // It is as it was saved.
        self.until("query-status", "paused", &["inmigrate"])?;
        self.execute("cont", &json!({}), None).map(drop)
    }

    /// Asks until the status is `wanted`, which comes after one of `before`.
    fn until(&mut self, command: &str, wanted: &str, before: &[&str]) -> io::Result<()> {
        let start = Instant::now();
        loop {
            let answer = self.execute(command, &json!({}), None)?;
            match answer["status"].as_str() {
                Some(status) if status == wanted => return Ok(()),
                Some(status) if before.contains(&status) && start.elapsed() < self.limit => std::thread::sleep(PAUSE),
                _ => return Err(io::Error::other(format!("{command} answers {answer}"))),
            }
        }
    }

    /// Sends a command, with a descriptor if it takes one, and returns the answer.
    pub(crate) fn execute(&mut self, command: &str, arguments: &Value, passed: Option<OwnedFd>) -> io::Result<Value> {
        let line = json!({"execute": command, "arguments": arguments}).to_string();
        let descriptor = passed.as_ref().map(AsFd::as_fd);
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if let Some(descriptor) = &descriptor {
            control.push(SendAncillaryMessage::ScmRights(std::slice::from_ref(descriptor)));
        }
        // A command is far shorter than the socket's buffer, so it goes as a whole.
        sendmsg(self.answers.get_ref(), &[IoSlice::new(line.as_bytes())], &mut control, SendFlags::NOSIGNAL)?;
        let start = Instant::now();
        loop {
            if start.elapsed() > self.limit {
                return Err(io::ErrorKind::TimedOut.into());
            }
            let mut line = String::new();
            if self.answers.by_ref().take(MAX_ANSWER).read_line(&mut line)? == 0 {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, format!("QEMU ended at {command}")));
            }
            let mut answer: Value = serde_json::from_str(&line).map_err(io::Error::other)?;
            if let Some(error) = answer.get("error") {
                return Err(io::Error::other(format!("{command}: {}", error["desc"].as_str().unwrap_or("no reason"))));
            }
            // Others are its greeting and events.
            if let Some(answer) = answer.get_mut("return") {
                return Ok(answer.take());
            }
        }
    }
}
