//! Copies data between two connections. If one of them fails, the data that it has sent is still delivered.

use super::Stream;
use super::framed::MAX_PAYLOAD_BYTES;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::Notify;
use tokio::time::Instant;

const BUFFER_BYTES: usize = 16 << 10;
/// The idle timeout after one direction has failed.
const LINGER_TIMEOUT: Duration = Duration::from_secs(60);
/// How much a client may still send after its backend has closed.
const MAX_DISCARDED_BYTES: u64 = 1 << 20;

/// Copies data in both directions until both ends have closed. Fails with [`io::ErrorKind::TimedOut`] if neither has
/// sent anything for `idle_timeout`, even on a half-closed connection. After an error in one direction, the other one
/// continues until it ends or is idle for a minute.
///
/// A failed connection appears closed to the other one, so use it only for a protocol that marks its own end, such as SSH.
pub async fn copy_until_idle(client: impl Stream, backend: impl Stream, idle_timeout: Duration) -> io::Result<()> {
    copy_both_ways(client, backend, idle_timeout, None, BUFFER_BYTES, OnReadError::Close).await
}

/// Like [`copy_until_idle`], but shuts a direction down only if its source has ended normally. If a read fails, it returns
/// at once. Dropping the other connection then reports the failure to its peer, if it is a
/// [`ResettingSocket`](super::ResettingSocket), a [`FramedStream`](super::FramedStream) or TLS.
pub async fn copy_with_resets(
    client: impl AsyncRead + AsyncWrite,
    backend: impl AsyncRead + AsyncWrite,
    idle_timeout: Duration,
) -> io::Result<()> {
    copy_both_ways(client, backend, idle_timeout, None, MAX_PAYLOAD_BYTES, OnReadError::Abort).await
}

/// Like [`copy_with_resets`], for connections that may be idle for any time. After the backend's direction has ended,
/// the client has `half_close_timeout` to end its own.
pub async fn copy_until_backend_ends(
    client: impl AsyncRead + AsyncWrite,
    backend: impl AsyncRead + AsyncWrite,
    half_close_timeout: Duration,
) -> io::Result<()> {
    copy_both_ways(client, backend, Duration::MAX, Some(half_close_timeout), BUFFER_BYTES, OnReadError::Abort).await
}

/// The action of a copy when it cannot read from a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnReadError {
    /// Ends that direction as if its source had closed.
    Close,
    /// Stops both directions without a shutdown.
    Abort,
}

pub(super) async fn copy_both_ways(
    client: impl AsyncRead + AsyncWrite,
    backend: impl AsyncRead + AsyncWrite,
    idle_timeout: Duration,
    half_close_timeout: Option<Duration>,
    buffer_bytes: usize,
    on_read_error: OnReadError,
) -> io::Result<()> {
    let (mut from_client, to_client) = tokio::io::split(client);
    let (from_backend, to_backend) = tokio::io::split(backend);
    let activity = Activity::start();
    let upload = async {
        let result = copy(&mut from_client, to_backend, buffer_bytes, on_read_error, &activity).await;
        if result.is_err() {
            activity.failure.notify_one();
            // Input on a closed socket, such as a ping, resets the connection and discards the unsent output.
            let _ = tokio::io::copy(&mut from_client.take(MAX_DISCARDED_BYTES), &mut tokio::io::sink()).await;
        }
        result
    };
    let download = async {
        let result = copy(from_backend, to_client, buffer_bytes, on_read_error, &activity).await;
        if result.is_err() {
            activity.failure.notify_one();
        }
        activity.download_end.notify_one();
        result
    };
    let half_closed_too_long = async {
        let Some(timeout) = half_close_timeout else { return std::future::pending().await };
        activity.download_end.notified().await;
        tokio::time::sleep(timeout).await;
    };
    tokio::select! {
        (uploaded, downloaded) = async { tokio::join!(upload, download) } => uploaded.and(downloaded),
        () = activity.until_idle(idle_timeout) => Err(io::ErrorKind::TimedOut.into()),
        () = half_closed_too_long => Err(io::ErrorKind::TimedOut.into()),
        () = activity.abort.notified() => Err(io::ErrorKind::ConnectionReset.into()),
    }
}

struct Activity {
    started_at: Instant,
    /// The time of the last progress, since `started_at`. Storing it neither wakes the task nor sets a timer.
    progress_nanos: AtomicU64,
    failure: Notify,
    abort: Notify,
    download_end: Notify,
}

impl Activity {
    fn start() -> Self {
        Self {
            started_at: Instant::now(),
            progress_nanos: AtomicU64::new(0),
            failure: Notify::new(),
            abort: Notify::new(),
            download_end: Notify::new(),
        }
    }

    fn record_progress(&self) {
        let nanos = u64::try_from(self.started_at.elapsed().as_nanos()).unwrap_or(u64::MAX);
        self.progress_nanos.store(nanos, Ordering::Relaxed);
    }

    async fn until_idle(&self, idle_timeout: Duration) {
        tokio::select! {
            () = self.until_no_progress_for(idle_timeout) => {}
            () = self.failure.notified() => {
                self.record_progress();
                self.until_no_progress_for(idle_timeout.min(LINGER_TIMEOUT)).await;
            }
        }
    }

    async fn until_no_progress_for(&self, duration: Duration) {
        loop {
            let last_progress = Duration::from_nanos(self.progress_nanos.load(Ordering::Relaxed));
            let idle_time = self.started_at.elapsed().saturating_sub(last_progress);
            if idle_time >= duration {
                return;
            }
            tokio::time::sleep(duration - idle_time).await;
        }
    }
}

async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    buffer_bytes: usize,
    on_read_error: OnReadError,
    activity: &Activity,
) -> io::Result<()> {
    let mut buffer = vec![0; buffer_bytes];
    loop {
        let length = match from.read(&mut buffer).await {
            Ok(0) => return to.shutdown().await,
            Ok(length) => length,
            Err(error) if on_read_error == OnReadError::Abort => {
                activity.abort.notify_one();
                return Err(error);
            }
            Err(error) => {
                let _ = tokio::time::timeout(LINGER_TIMEOUT, to.shutdown()).await;
                return Err(error);
            }
        };
        to.write_all(&buffer[..length]).await?;
        to.flush().await?;
        activity.record_progress();
    }
}

#[cfg(test)]
mod tests {
    use super::{LINGER_TIMEOUT, copy_until_backend_ends, copy_until_idle};
    use std::io::ErrorKind;
    use std::time::Duration;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
    use tokio::time::{sleep, timeout};

    #[tokio::test(start_paused = true)]
    async fn a_slow_client_that_pings_gets_all_output_of_a_closed_backend() {
        let (mut client, client_side) = duplex(1024);
        let (mut backend, backend_side) = duplex(1 << 20);
        let output: Vec<u8> = (0..251).cycle().take(200_000).collect();
        backend.write_all(&output).await.unwrap();
        drop(backend);
        let copying = tokio::spawn(copy_until_idle(client_side, backend_side, Duration::MAX));
        for expected in output.chunks(20_000) {
            client.write_all(b"ping").await.unwrap();
            sleep(LINGER_TIMEOUT / 2).await;
            let mut received = vec![0; expected.len()];
            client.read_exact(&mut received).await.unwrap();
            assert_eq!(received, expected);
        }
        // The client never closes its connection.
        let result = timeout(LINGER_TIMEOUT * 2, copying).await.unwrap().unwrap();
        assert_eq!(result.unwrap_err().kind(), ErrorKind::TimedOut);
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_end_of_the_backend_limits_a_half_closed_connection() {
        for backend_ends in [true, false] {
            let (mut client, client_side) = duplex(1024);
            let (mut backend, backend_side) = duplex(1024);
            let closing = if backend_ends { &mut backend } else { &mut client };
            closing.shutdown().await.unwrap();
            let copying = copy_until_backend_ends(client_side, backend_side, Duration::from_secs(1));
            assert_eq!(timeout(LINGER_TIMEOUT * 2, copying).await.is_ok(), backend_ends);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_backend_that_writes_to_a_closed_client_is_disconnected() {
        let (client, client_side) = duplex(1024);
        let (mut backend, backend_side) = duplex(1024);
        drop(client);
        backend.write_all(b"event").await.unwrap();
        let result = copy_until_idle(client_side, backend_side, LINGER_TIMEOUT).await;
        assert_eq!(result.unwrap_err().kind(), ErrorKind::BrokenPipe);
    }
}
