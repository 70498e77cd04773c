//! Carries a byte stream over a channel, with flow control.
//!
//! Each side may have [`WINDOW_BYTES`] in flight, and gets credit for more when the other side has written them to its
//! local connection. A slow reader therefore slows down only the writer of its own stream.

use crate::frame::Close;
use crate::session::{Channel, Incoming, Side, cost};
use parking_lot::Mutex;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep_until, timeout};
use transport::tcp::Stream;

/// The initial credit in each direction. It is part of the protocol.
pub(crate) const WINDOW_BYTES: usize = 256 << 10;
/// The most data in one frame, which bounds how long a stream delays the others.
pub(crate) const CHUNK_BYTES: usize = 32 << 10;
/// A connection is closed if it accepts no data for this long.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// A stream is closed if it carries no data in either direction for this long.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);

/// The observable state of a stream.
pub(crate) struct Progress {
    last_transfer: Mutex<Instant>,
    close: OnceLock<Close>,
}

impl Progress {
    pub(crate) fn new() -> Self {
        Self { last_transfer: Mutex::new(Instant::now()), close: OnceLock::new() }
    }

    pub(crate) fn record_transfer(&self) {
        *self.last_transfer.lock() = Instant::now();
    }

    /// Completes when no data has been transferred for `duration`.
    pub(crate) async fn idle_for(&self, duration: Duration) {
        let deadline = || *self.last_transfer.lock() + duration;
        while Instant::now() < deadline() {
            sleep_until(deadline()).await;
        }
    }

    /// Returns the cause if the stream has ended abnormally. It is set before the local connection is closed.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.close.get().filter(|close| !close.is_normal()).map(|close| close.reason.as_str())
    }
}

/// Copies data between a channel and a local connection until either ends. After a failure, a subscriber drops its
/// connection without a shutdown, which resets it. The relay reads the failure from `progress`.
pub(crate) async fn pump(channel: Channel, connection: Box<dyn Stream>, progress: &Progress) {
    let (mut reader, mut writer) = tokio::io::split(connection);
    let send = async {
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            match reader.read(&mut buffer).await {
                Ok(0) => return Close::normal(),
                Ok(length) => {
                    channel.acquire_credit(length).await;
                    channel.send_data(&buffer[..length]).await;
                    progress.record_transfer();
                }
                Err(error) => return Close::new(Close::INTERNAL_ERROR, &error.to_string()),
            }
        }
    };
    let receive = async {
        let mut consumed = 0;
        loop {
            let data = match channel.receive().await {
                Incoming::Binary(data) => data,
                Incoming::Close(close) => return close,
                Incoming::Text(_) | Incoming::Response(_) => continue,
            };
            match timeout(WRITE_TIMEOUT, writer.write_all(&data)).await {
                Ok(Ok(())) => consumed += cost(data.len()),
                // A server may respond and close before it has read the request. `send` still forwards the response.
                Ok(Err(_)) => continue,
                Err(_) => return Close::new(Close::POLICY_VIOLATION, "the consumer is too slow"),
            }
            progress.record_transfer();
            if consumed >= WINDOW_BYTES / 4 {
                channel.grant_credit(std::mem::take(&mut consumed)).await;
            }
        }
    };
    let close = tokio::select! {
        close = send => close,
        close = receive => close,
        () = progress.idle_for(IDLE_TIMEOUT) => Close::new(Close::GOING_AWAY, "the connection was idle"),
    };
    progress.close.get_or_init(|| close.clone());
    if !close.is_normal() && channel.side() == Side::Subscriber {
        drop((reader, writer));
        return channel.close(close).await;
    }
    let _ = writer.shutdown().await;
    channel.close(close).await;
    // Closing a connection that has unread data resets it, and its peer could lose the data that was just written.
    let _ = timeout(LINGER_TIMEOUT, tokio::io::copy(&mut reader, &mut tokio::io::sink())).await;
}
