//! Terminates the TLS of one visitor's connection, and forwards its bytes to a route's target.

use bytes::Bytes;
use rustls::ServerConfig;
use serde_json::{Value, json};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::Message;
use transport::tcp::{OptionalCloseNotify, ResettingSocket, copy_with_resets};

const MAX_PAYLOAD_BYTES: usize = 32 << 10;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const IO_ERROR: &str = "upstream_io_error";

/// The queue of frames for the server. A send has no effect once the bridge has closed, which ends all connections.
#[derive(Clone)]
pub(super) struct Output(pub(super) mpsc::Sender<Message>);

impl Output {
    pub(super) async fn control(&self, message: Value) {
        let _ = self.0.send(Message::text(message.to_string())).await;
    }

    pub(super) async fn reset(&self, id: u32, code: &str) {
        self.control(json!({"type": "reset", "conn": id, "code": code})).await;
    }

    async fn data(&self, id: u32, payload: &[u8]) {
        let _ = self.0.send(Message::binary([&id.to_be_bytes()[..], payload].concat())).await;
    }
}

/// Serves the connection `id`. `input` has the visitor's bytes, and closes when the visitor stops sending.
pub(super) async fn run(id: u32, target: String, tls: Arc<ServerConfig>, input: mpsc::Receiver<Bytes>, output: Output) {
    let (bridge_end, tls_end) = tokio::io::duplex(MAX_PAYLOAD_BYTES);
    let (reader, writer) = tokio::io::split(bridge_end);
    let has_failed = AtomicBool::new(false);
    let forwarding = async {
        let result = forward(tls_end, tls, &target).await;
        has_failed.store(result.is_err(), Ordering::Relaxed);
        result
    };
    let sending = async {
        send_output(id, reader, &output).await;
        // An `end` before the `reset` would make the output look complete.
        if !has_failed.load(Ordering::Relaxed) {
            output.control(json!({"type": "end", "conn": id})).await;
        }
    };
    let exchange = futures_util::future::join(forwarding, sending);
    let result = tokio::select! {
        (result, ()) = exchange => result,
        never = deliver_input(input, writer) => match never {},
    };
    if let Err(code) = result {
        output.reset(id, code).await;
    }
}

/// Fails with the code for a `reset` message.
async fn forward(stream: DuplexStream, tls: Arc<ServerConfig>, target: &str) -> Result<(), &'static str> {
    let visitor = transport::tls::accept(Some(tls), stream, HANDSHAKE_TIMEOUT).await.map_err(|_| IO_ERROR)?;
    let upstream = TcpStream::connect(target).await.map_err(|error| {
        tracing::warn!(%error, "cannot connect to {target}");
        "upstream_connect_failed"
    })?;
    upstream.set_nodelay(true).map_err(|_| IO_ERROR)?;
    let (visitor, upstream) = (OptionalCloseNotify(visitor), ResettingSocket::new(upstream));
    copy_with_resets(visitor, upstream, Duration::MAX).await.map_err(|_| IO_ERROR)
}

async fn deliver_input(mut input: mpsc::Receiver<Bytes>, mut writer: WriteHalf<DuplexStream>) -> Infallible {
    // A write fails only after `forward` has returned, and the remaining input is then discarded.
    while let Some(payload) = input.recv().await {
        let _ = writer.write_all(&payload).await;
    }
    let _ = writer.shutdown().await;
    std::future::pending().await
}

async fn send_output(id: u32, mut reader: ReadHalf<DuplexStream>, output: &Output) {
    let mut buffer = vec![0; MAX_PAYLOAD_BYTES];
    while let Ok(length @ 1..) = reader.read(&mut buffer).await {
        output.data(id, &buffer[..length]).await;
    }
}
