//! A client for the gateway's `execPod` WebSocket.

use anyhow::{Context, Result, bail};
use e2e::WAIT_TIMEOUT;
use e2e::gateway::{Credential, GatewayEnv};
use std::net::{Ipv4Addr, TcpStream};
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::{self, Message, WebSocket};

pub(super) const STDIN: u8 = 0;
pub(super) const RESIZE: u8 = 4;

pub(super) struct Shell {
    socket: WebSocket<TcpStream>,
    /// The content of all messages so far.
    received: String,
}

impl Shell {
    pub(super) fn open(gateway: &GatewayEnv, credential: &Credential, cluster: &str, pod: &str) -> Result<Self> {
        let Credential::Bearer(token) = credential else { bail!("the shell needs a bearer token") };
        let port = gateway.url.port().context("the gateway has no port")?;
        let query = format!("cluster={cluster}&namespace=default&name={pod}");
        let url = format!("ws://127.0.0.1:{port}/xrpc/computer.socialweb.gateway.execPod?{query}");
        let mut request = url.into_client_request()?;
        request.headers_mut().insert("authorization", format!("Bearer {token}").parse()?);
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        Ok(Self { socket: tungstenite::client(request, stream)?.0, received: String::new() })
    }

    pub(super) fn send(&mut self, channel: u8, text: &str) -> Result<()> {
        Ok(self.socket.send(Message::binary([&[channel], text.as_bytes()].concat()))?)
    }

    /// Reads until the output or the gateway's error contains `expected`.
    pub(super) fn wait_for(&mut self, expected: &str) -> Result<()> {
        let started = std::time::Instant::now();
        while !self.received.contains(expected) {
            match self.socket.read() {
                Ok(Message::Binary(frame)) => self.received.push_str(&String::from_utf8_lossy(&frame[1..])),
                Ok(Message::Text(error)) => self.received.push_str(&error),
                Ok(Message::Ping(_)) if started.elapsed() < WAIT_TIMEOUT => {}
                other => bail!("expected {expected:?} in {:?}, but received {other:?}", self.received),
            }
        }
        Ok(())
    }
}
