//! A client for Firecracker's HTTP API, whose socket is in the jail. The process is not trusted.

use crate::monitor;
use os_linux::process::Process;
use rustix::fs::{Mode, OFlags, ResolveFlags};
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

pub(super) const SOCKET_DIR: &str = "/run";
pub(super) const SOCKET_FILE: &str = "api.sock";
const MAX_STATUS_LINE_BYTES: u64 = 64;

/// Presses Ctrl-Alt-Del, on which the guest's init process shuts down and resets the machine.
pub(crate) fn press_ctrl_alt_del(process: &Process, timeout: Duration) -> io::Result<()> {
    let body = r#"{"action_type": "SendCtrlAltDel"}"#;
    send(process, &format!("PUT /actions HTTP/1.1\r\nContent-Length: {}\r\n\r\n{body}", body.len()), timeout)
}

/// Succeeds if the API answers.
pub(super) fn ping(process: &Process, timeout: Duration) -> io::Result<()> {
    send(process, "GET /version HTTP/1.1\r\n\r\n", timeout)
}

fn send(process: &Process, request: &str, timeout: Duration) -> io::Result<()> {
    let mut socket = connect(process, timeout)?;
    socket.set_read_timeout(Some(timeout))?;
    socket.write_all(request.as_bytes())?;
    let mut status_line = String::new();
    BufReader::new(socket.take(MAX_STATUS_LINE_BYTES)).read_line(&mut status_line)?;
    if !status_line.starts_with("HTTP/1.1 2") {
        return Err(io::Error::other(format!("Firecracker answered {:?}", status_line.trim())));
    }
    Ok(())
}

fn connect(process: &Process, timeout: Duration) -> io::Result<UnixStream> {
    let root = File::open(format!("/proc/{}/root", process.id().pid))?;
    // The ID of a process that has exited may have been reused.
    if process.wait_ended(Duration::ZERO)? {
        return Err(ErrorKind::NotFound.into());
    }
    // A symbolic link in the jail could lead to a socket of the host.
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_SYMLINKS;
    let path = format!("{SOCKET_DIR}/{SOCKET_FILE}");
    let socket_file = rustix::fs::openat2(&root, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), resolve)?;
    monitor::connect_socket(&format!("/proc/self/fd/{}", socket_file.as_raw_fd()), timeout)
}
