//! Health checks of a supervised program.
//!
//! The supervisor, a wrapper process around an ordinary program, runs an HTTP request, a command or a TCP connection
//! attempt. A program with `Transport::Private` is a worker, which listens on no port.

use super::child::Child;
use crate::config::recipe::{SupervisedProgram, Transport};
use crate::system::command::{CancelToken, Deadline, Subprocess};
use os_linux::child::ChildLimits;
use std::io::{self, Read};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;
use transport::blocking::Request;

/// The maximum number of bytes of a response, or of a command's output, that an error message quotes.
const MAX_QUOTED_BYTES: u64 = 200;
/// How long the rest of a response is read after its status line.
const BODY_TIMEOUT: Duration = Duration::from_millis(50);
/// A program with no listening port and no configured check is healthy once it has run for this long.
const MIN_WORKER_UPTIME: Duration = Duration::from_secs(1);

/// Runs one check. The error names the request and its result.
pub(super) fn check(program: &SupervisedProgram, child: &Child) -> Result<(), String> {
    let (health, address) = (&program.health, child.address());
    let timeout = Duration::from_secs(health.timeout_seconds.into());
    let (description, result) = if let Some(path) = &health.http {
        (format!("GET http://{address}{path}"), check_http(address, path.as_str(), timeout))
    } else if !health.command.is_empty() {
        let arguments: Vec<&str> = health.command.iter().map(AsRef::as_ref).collect();
        (format!("`{:.200}`", arguments.join(" ")), check_command(child.command(&health.command), timeout))
    } else if program.transport == Transport::Private {
        return if child.uptime() < MIN_WORKER_UPTIME { Err("the program is starting".to_owned()) } else { Ok(()) };
    } else {
        (format!("TCP connect to {address}"), TcpStream::connect_timeout(&address, timeout).map(drop))
    };
    result.map_err(|error| {
        let cause = match error.kind() {
            io::ErrorKind::ConnectionRefused => "connection refused; the program must listen on $PORT".to_owned(),
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => format!("no response within {timeout:?}"),
            _ => error.to_string(),
        };
        format!("health check {description} failed: {cause}")
    })
}

fn check_http(address: SocketAddr, path: &str, timeout: Duration) -> io::Result<()> {
    let stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    let request =
        Request::get(address, path).http_1_1().header("User-Agent", "idunn-health").header("Connection", "close");
    let response = request.send(&stream, MAX_QUOTED_BYTES)?;
    // Servers log an error when a client closes with unread data.
    let _ = crate::system::helper::read_message(&stream, BODY_TIMEOUT);
    match response.status() {
        Some(200..400) => Ok(()),
        _ => Err(io::Error::other(format!("the response was {:?}", response.status_line))),
    }
}

fn check_command(mut command: Command, timeout: Duration) -> io::Result<()> {
    let mut child = Subprocess::start_merged(
        &mut command,
        ChildLimits::default(),
        &Deadline::new(timeout, CancelToken::default()),
    )?;
    let mut output = Vec::new();
    child.by_ref().take(MAX_QUOTED_BYTES).read_to_end(&mut output)?;
    io::copy(&mut child, &mut io::sink())?;
    let (status, _) = child.finish()?;
    if status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("{status}, output {:?}", String::from_utf8_lossy(&output).trim())))
}
