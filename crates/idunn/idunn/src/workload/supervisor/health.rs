//! Health checks of a supervised program.

use super::child::Child;
use crate::config::recipe::{SupervisedProgram, Transport};
use crate::system::command::{Bounds, Cancel, Running};
use os_linux::child::ChildLimits;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

/// How much of a response or of a command's output a failure quotes.
const QUOTED_BYTES: u64 = 200;
/// How long the rest of a response is read after its status line.
const BODY_TIMEOUT: Duration = Duration::from_millis(50);
/// A worker without a check is healthy once it has run for this long.
const WORKER_UPTIME: Duration = Duration::from_secs(1);

/// Runs one check. The error names the request and its result.
pub(super) fn check(program: &SupervisedProgram, child: &Child) -> Result<(), String> {
    let (health, address) = (&program.health, child.address());
    let timeout = Duration::from_secs(health.timeout_seconds.into());
    let (request, result) = if let Some(path) = &health.http {
        (format!("GET http://{address}{path}"), get(address, path.as_str(), timeout))
    } else if !health.command.is_empty() {
        let words: Vec<&str> = health.command.iter().map(AsRef::as_ref).collect();
        (format!("`{:.200}`", words.join(" ")), run(child.command(&health.command), timeout))
    } else if program.transport == Transport::Private {
        return if child.uptime() < WORKER_UPTIME { Err("the program is starting".to_owned()) } else { Ok(()) };
    } else {
        (format!("TCP connect to {address}"), TcpStream::connect_timeout(&address, timeout).map(drop))
    };
    result.map_err(|error| {
        let cause = match error.kind() {
            io::ErrorKind::ConnectionRefused => "connection refused; the program must listen on $PORT".to_owned(),
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => format!("no response within {timeout:?}"),
            _ => error.to_string(),
        };
        format!("health check {request} failed: {cause}")
    })
}

fn get(address: SocketAddr, path: &str, timeout: Duration) -> io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(
        format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nUser-Agent: idunn-health\r\nConnection: close\r\n\r\n")
            .as_bytes(),
    )?;
    let mut line = String::new();
    BufReader::new((&stream).take(QUOTED_BYTES)).read_line(&mut line)?;
    // Servers log an error when a client closes with unread data.
    let _ = crate::system::helper::read_message(&stream, BODY_TIMEOUT);
    match line.strip_prefix("HTTP/").and_then(|rest| rest.split_whitespace().nth(1)?.parse::<u16>().ok()) {
        Some(200..400) => Ok(()),
        _ => Err(io::Error::other(format!("the response was {:?}", line.trim_end()))),
    }
}

fn run(mut command: Command, timeout: Duration) -> io::Result<()> {
    let mut running =
        Running::start_merged(&mut command, ChildLimits::default(), &Bounds::new(timeout, Cancel::default()))?;
    let mut output = Vec::new();
    running.by_ref().take(QUOTED_BYTES).read_to_end(&mut output)?;
    io::copy(&mut running, &mut io::sink())?;
    let (status, _) = running.finish()?;
    if status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("{status}, output {:?}", String::from_utf8_lossy(&output).trim())))
}
