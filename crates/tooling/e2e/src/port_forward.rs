//! `kubectl port-forward`, and a client of the port that it opens.

use crate::streaming::Streaming;
use crate::wait::WAIT_TIMEOUT;
use anyhow::{Context, Result};
use std::io::{Read, Write};
use std::net::TcpStream;

/// A local port that is forwarded to a Pod until this value is dropped.
#[derive(Debug)]
pub struct PortForward {
    process: Streaming,
    port: u16,
}

impl PortForward {
    pub(crate) fn start(process: Streaming) -> Result<Self> {
        // kubectl prints `Forwarding from 127.0.0.1:<local port> -> <remote port>`.
        let output = process.wait_for_output(" -> ", WAIT_TIMEOUT)?;
        let port = output.split("127.0.0.1:").nth(1).and_then(|rest| rest.split(' ').next());
        let port = port.and_then(|port| port.parse().ok()).with_context(|| format!("no port in {output:?}"))?;
        Ok(Self { process, port })
    }

    /// The port on 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Sends `request` on a new connection and reads the response until EOF.
    ///
    /// # Errors
    /// If the connection fails before any data arrives.
    pub fn exchange(&self, request: &[u8]) -> Result<Vec<u8>> {
        let mut socket = TcpStream::connect(("127.0.0.1", self.port))?;
        socket.set_read_timeout(Some(WAIT_TIMEOUT))?;
        socket.write_all(request)?;
        let mut response = Vec::new();
        // kubectl may reset the connection after the Pod has closed it.
        match socket.read_to_end(&mut response) {
            Err(error) if response.is_empty() => {
                // The empty pattern returns the output so far without waiting.
                let output = self.process.wait_for_output("", WAIT_TIMEOUT)?;
                Err(error).with_context(|| format!("no response; kubectl printed {output:?}"))
            }
            _ => Ok(response),
        }
    }

    /// Fetches `/` over HTTP, headers included.
    pub fn page(&self) -> Result<String> {
        Ok(String::from_utf8_lossy(&self.exchange(b"GET / HTTP/1.0\r\n\r\n")?).into_owned())
    }
}
