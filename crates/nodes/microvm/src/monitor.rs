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

const MAX_RESPONSE_BYTES: u64 = 1 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The QMP name of the migration stream's descriptor.
const MIGRATION_FD_NAME: &str = "devices";
/// The statuses of a migration that has not ended.
const MIGRATING: [&str; 4] = ["setup", "active", "device", "cancelling"];
/// In bytes per second. QEMU's default is 128 MiB.
const UNLIMITED_BANDWIDTH: u64 = 1 << 40;

/// Creates a monitor socket pair. The second end becomes QEMU's standard input.
pub(crate) fn socket_pair() -> io::Result<(UnixStream, Stdio)> {
    let (client_end, qemu_end) = UnixStream::pair()?;
    Ok((client_end, OwnedFd::from(qemu_end).into()))
}

/// The name of the monitor's socket in the directory of a QEMU process.
pub(crate) const SOCKET_FILE: &str = "monitor.sock";

/// Creates the socket on which a QEMU process accepts monitor connections, one at a time.
pub(crate) fn listen(dir: &Path) -> io::Result<OwnedFd> {
    Ok(UnixListener::bind(socket_path(&File::open(dir)?))?.into())
}

/// A path that fits into a socket address, however long the directory's own path is.
fn socket_path(dir: &File) -> String {
    format!("/proc/self/fd/{}/{SOCKET_FILE}", dir.as_raw_fd())
}

/// Connects to a Unix socket, and sets its write timeout.
pub(crate) fn connect_socket(path: &str, timeout: Duration) -> io::Result<UnixStream> {
    use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with};
    let socket = UnixStream::from(socket_with(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None)?);
    // The write timeout also limits how long `connect` blocks while the listener's backlog is full.
    socket.set_write_timeout(Some(timeout))?;
    connect(&socket, &SocketAddrUnix::new(path)?)?;
    Ok(socket)
}

/// A QMP connection. Closing it does not affect the VM.
#[derive(Debug)]
pub(crate) struct Monitor {
    reader: BufReader<UnixStream>,
    timeout: Duration,
}

impl Monitor {
    /// Negotiates capabilities on a connected socket. `timeout` applies to each operation.
    pub(crate) fn new(socket: UnixStream, timeout: Duration) -> io::Result<Self> {
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        let mut monitor = Self { reader: BufReader::new(socket), timeout };
        monitor.execute("qmp_capabilities", &json!({}), None)?;
        Ok(monitor)
    }

    /// Connects to the socket that [`listen`] created in `dir`.
    pub(crate) fn connect(dir: &Path, timeout: Duration) -> io::Result<Self> {
        Self::new(connect_socket(&socket_path(&File::open(dir)?), timeout)?, timeout)
    }

    /// Presses Ctrl-Alt-Del, on which the guest's init process shuts down, and makes QEMU exit at the reset that
    /// follows. Unlike the ACPI power button, the keyboard needs neither kernel modules nor a daemon in the guest.
    pub(crate) fn request_shutdown(&mut self) -> io::Result<()> {
        self.execute("set-action", &json!({"reboot": "shutdown"}), None)?;
        let keys = ["ctrl", "alt", "delete"].map(|key| json!({"type": "qcode", "data": key}));
        self.execute("send-key", &json!({"keys": keys}), None).map(drop)
    }

    /// Sets whether the migration stream omits memory that is a shared mapping of a file.
    pub(crate) fn exclude_shared_memory(&mut self, is_excluded: bool) -> io::Result<()> {
        let capabilities = json!({"capabilities": [{"capability": "x-ignore-shared", "state": is_excluded}]});
        self.execute("migrate-set-capabilities", &capabilities, None).map(drop)
    }

    /// Pauses the VM and saves its CPU and device state, without the memory, which has its own file.
    pub(crate) fn save(&mut self, mut state_file: File) -> io::Result<()> {
        self.exclude_shared_memory(true)?;
        self.migrate(|mut stream| io::copy(&mut stream, &mut state_file).map(drop))
    }

    /// Pauses the VM, which flushes its disks, and passes its migration stream to `read`.
    pub(crate) fn migrate(&mut self, read: impl FnOnce(UnixStream) -> io::Result<()>) -> io::Result<()> {
        self.pause()?;
        self.execute("migrate-set-parameters", &json!({"max-bandwidth": UNLIMITED_BANDWIDTH}), None)?;
        // QEMU cannot migrate to a regular file descriptor.
        let (stream, qemu_end) = UnixStream::pair()?;
        stream.set_read_timeout(Some(self.timeout))?;
        self.execute("getfd", &json!({"fdname": MIGRATION_FD_NAME}), Some(qemu_end.into()))?;
        self.execute("migrate", &json!({"uri": format!("fd:{MIGRATION_FD_NAME}")}), None)?;
        read(stream)?;
        self.wait_for_status("query-migrate", "completed", &MIGRATING)
    }

    /// Restores the state that [`save`](Self::save) wrote. The VM stays paused.
    pub(crate) fn load(&mut self, state_file: File) -> io::Result<()> {
        self.exclude_shared_memory(true)?;
        self.load_paused(state_file)
    }

    /// Loads a migration stream. The VM stays paused, as it was when it was saved.
    pub(crate) fn load_paused(&mut self, mut state: impl Read + Send + 'static) -> io::Result<()> {
        let (mut stream, qemu_end) = UnixStream::pair()?;
        self.execute("getfd", &json!({"fdname": MIGRATION_FD_NAME}), Some(qemu_end.into()))?;
        // The thread exits when QEMU has read everything or has exited. QMP reports any failure.
        std::thread::spawn(move || io::copy(&mut state, &mut stream));
        self.execute("migrate-incoming", &json!({"uri": format!("fd:{MIGRATION_FD_NAME}")}), None)?;
        self.wait_for_status("query-status", "paused", &["inmigrate"])
    }

    /// Cancels the outgoing migration, if there is one.
    pub(crate) fn cancel_migration(&mut self) -> io::Result<()> {
        self.execute("migrate_cancel", &json!({}), None)?;
        let started_at = Instant::now();
        loop {
            let response = self.execute("query-migrate", &json!({}), None)?;
            if !response["status"].as_str().is_some_and(|status| MIGRATING.contains(&status)) {
                return Ok(());
            }
            if started_at.elapsed() >= self.timeout {
                return Err(io::ErrorKind::TimedOut.into());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns the VM's run state, such as `running`, `paused` or `io-error`.
    pub(crate) fn status(&mut self) -> io::Result<String> {
        let response = self.execute("query-status", &json!({}), None)?;
        Ok(response["status"].as_str().unwrap_or_default().to_owned())
    }

    pub(crate) fn is_running(&mut self) -> io::Result<bool> {
        Ok(self.status()? == "running")
    }

    pub(crate) fn pause(&mut self) -> io::Result<()> {
        self.execute("stop", &json!({}), None).map(drop)
    }

    pub(crate) fn unpause(&mut self) -> io::Result<()> {
        self.execute("cont", &json!({}), None).map(drop)
    }

    /// Polls until the status is `expected`. Only the statuses in `pending` may occur meanwhile.
    fn wait_for_status(&mut self, command: &str, expected: &str, pending: &[&str]) -> io::Result<()> {
        let started_at = Instant::now();
        loop {
            let response = self.execute(command, &json!({}), None)?;
            match response["status"].as_str() {
                Some(status) if status == expected => return Ok(()),
                Some(status) if pending.contains(&status) && started_at.elapsed() < self.timeout => {
                    std::thread::sleep(POLL_INTERVAL)
                }
                _ => return Err(io::Error::other(format!("{command} returned {response}"))),
            }
        }
    }

    /// Sends a command with an optional descriptor, and returns its result.
    pub(crate) fn execute(
        &mut self,
        command: &str,
        arguments: &Value,
        fd_to_send: Option<OwnedFd>,
    ) -> io::Result<Value> {
        let line = json!({"execute": command, "arguments": arguments}).to_string();
        let descriptor = fd_to_send.as_ref().map(AsFd::as_fd);
        let mut ancillary_storage = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = SendAncillaryBuffer::new(&mut ancillary_storage);
        if let Some(descriptor) = &descriptor {
            ancillary.push(SendAncillaryMessage::ScmRights(std::slice::from_ref(descriptor)));
        }
        // A command is much smaller than the socket buffer, so the write is never partial.
        sendmsg(self.reader.get_ref(), &[IoSlice::new(line.as_bytes())], &mut ancillary, SendFlags::NOSIGNAL)?;
        let started_at = Instant::now();
        loop {
            if started_at.elapsed() > self.timeout {
                return Err(io::ErrorKind::TimedOut.into());
            }
            let mut line = String::new();
            if self.reader.by_ref().take(MAX_RESPONSE_BYTES).read_line(&mut line)? == 0 {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, format!("QEMU exited during {command}")));
            }
            let mut response: Value = serde_json::from_str(&line).map_err(io::Error::other)?;
            if let Some(error) = response.get("error") {
                return Err(io::Error::other(format!("{command}: {}", error["desc"].as_str().unwrap_or("no reason"))));
            }
            // Skip the greeting and events.
            if let Some(response) = response.get_mut("return") {
                return Ok(response.take());
            }
        }
    }
}
