//! A TCP socket that tells a complete stream from an aborted one, in both directions.

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// A socket that resets its connection if it is dropped before its output has been shut down.
#[derive(Debug)]
pub struct ResettingSocket {
    stream: TcpStream,
    switch: ResetSwitch,
    is_shut_down: bool,
    /// The kernel reports a reset to one call only, which may be a write. Later reads would see a normal end.
    failure: Option<ErrorKind>,
}

/// Enables the reset of a [`ResettingSocket`] that TLS or an HTTP server owns.
#[derive(Clone, Debug, Default)]
pub struct ResetSwitch(Arc<AtomicBool>);

impl ResetSwitch {
    /// From now on, the socket resets its connection unless it is shut down.
    pub fn enable(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Enables the reset if only the end of the connection delimits the response: after a protocol upgrade, and for an
    /// HTTP/1.0 body without a length. A client detects any other incomplete response by itself.
    #[cfg(feature = "http1")]
    pub fn enable_for(&self, request_version: hyper::Version, response: &hyper::Response<impl hyper::body::Body>) {
        let is_http10 = [request_version, response.version()].contains(&hyper::Version::HTTP_10);
        let has_length = response.body().size_hint().exact().is_some()
            || response.headers().contains_key(hyper::header::CONTENT_LENGTH);
        if response.status() == hyper::StatusCode::SWITCHING_PROTOCOLS || (is_http10 && !has_length) {
            self.enable();
        }
    }
}

impl ResettingSocket {
    /// Wraps a socket whose reset is enabled.
    pub fn new(stream: TcpStream) -> Self {
        let (socket, switch) = Self::with_switch(stream);
        switch.enable();
        socket
    }

    /// Wraps a socket that closes normally until the switch is enabled.
    pub fn with_switch(stream: TcpStream) -> (Self, ResetSwitch) {
        let switch = ResetSwitch::default();
        (Self { stream, switch: switch.clone(), is_shut_down: false, failure: None }, switch)
    }

    /// The socket itself.
    pub fn get_ref(&self) -> &TcpStream {
        &self.stream
    }

    /// Resets the connection before it returns, and discards the unsent output.
    pub fn reset_now(self) {
        self.switch.0.store(false, Ordering::Relaxed);
        // This fails only if the connection has already ended.
        let _ = self.stream.set_zero_linger();
    }

    fn record_failure<T>(&mut self, result: io::Result<T>) -> io::Result<T> {
        // A peer that has closed normally causes `BrokenPipe`, and its output is complete.
        if let Err(error) = &result
            && error.kind() != ErrorKind::BrokenPipe
        {
            self.failure = Some(error.kind());
        }
        result
    }
}

impl Drop for ResettingSocket {
    fn drop(&mut self) {
        if self.is_shut_down || !self.switch.0.load(Ordering::Relaxed) {
            return;
        }
        // This fails only if the connection has already ended.
        let _ = self.stream.set_zero_linger();
        #[cfg(target_os = "linux")]
        if self.failure.is_none() {
            // After an error, the reset is immediate.
            let _ = keep_open_until_sent(&self.stream);
        }
    }
}

/// Delays a reset, which discards the unsent output. A server that responds without reading the whole request ends with
/// a reset, and a slow client must still get that response.
#[cfg(target_os = "linux")]
fn keep_open_until_sent(stream: &TcpStream) -> Result<(), runtime::BoxError> {
    const SEND_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);
    /// These sockets no longer count against the limits of their servers.
    static DELAYED_RESETS: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(64);

    let executor = tokio::runtime::Handle::try_current()?;
    let permit = DELAYED_RESETS.try_acquire()?;
    let duplicate = socket2::SockRef::from(stream).try_clone()?;
    // The socket is now writable only when all of its output has been sent.
    duplicate.set_tcp_notsent_lowat(1)?;
    executor.spawn(async move {
        let _permit = permit;
        if let Ok(duplicate) = TcpStream::from_std(duplicate.into()) {
            let _ = tokio::time::timeout(SEND_TIMEOUT, duplicate.writable()).await;
        }
    });
    Ok(())
}

impl AsyncRead for ResettingSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let capacity = buffer.remaining();
        let result = ready!(Pin::new(&mut self.stream).poll_read(cx, buffer));
        self.record_failure(result)?;
        let has_ended = capacity > 0 && buffer.remaining() == capacity;
        match self.failure {
            Some(kind) if has_ended => Poll::Ready(Err(kind.into())),
            _ => Poll::Ready(Ok(())),
        }
    }
}

impl AsyncWrite for ResettingSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.stream).poll_write(cx, data));
        Poll::Ready(self.record_failure(result))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, slices));
        Poll::Ready(self.record_failure(result))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_shut_down = true;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
