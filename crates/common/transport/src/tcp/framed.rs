//! Marks the end of a byte stream in its data, for a carrier that cannot report a reset, such as hyper's HTTP/2 CONNECT.
//!
//! A frame is a big-endian `u16` and that many bytes. An empty frame is the normal end of its direction.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const HEADER_BYTES: usize = 2;
/// The most data that a writer puts into one frame, which then fits in one HTTP/2 frame.
pub(super) const MAX_PAYLOAD_BYTES: usize = (16 << 10) - HEADER_BYTES;

/// A stream whose reader fails with [`ErrorKind::ConnectionReset`] if the peer drops its end without a shutdown. As with
/// TLS, a writer must flush.
#[derive(Debug)]
pub struct FramedStream<S> {
    carrier: S,
    input: Input,
    /// The frame that is being written, and how much of it the carrier has accepted.
    output: Vec<u8>,
    written_bytes: usize,
    is_shut_down: bool,
}

#[derive(Clone, Copy, Debug)]
enum Input {
    Header { bytes: [u8; HEADER_BYTES], length: usize },
    Payload { remaining_bytes: usize },
    Ended,
}

impl Input {
    const NEXT_FRAME: Self = Self::Header { bytes: [0; HEADER_BYTES], length: 0 };
}

impl<S> FramedStream<S> {
    /// Wraps a stream whose peer uses frames too.
    pub fn new(carrier: S) -> Self {
        Self { carrier, input: Input::NEXT_FRAME, output: Vec::new(), written_bytes: 0, is_shut_down: false }
    }

    /// The earlier frame must have been written, and `payload` must not exceed [`MAX_PAYLOAD_BYTES`].
    fn start_frame(&mut self, payload: &[u8]) {
        self.output = [&(payload.len() as u16).to_be_bytes()[..], payload].concat();
    }
}

impl<S: AsyncRead + Unpin> FramedStream<S> {
    /// Reads at least one byte.
    fn poll_carrier(&mut self, cx: &mut Context<'_>, target: &mut [u8]) -> Poll<io::Result<usize>> {
        let mut buffer = ReadBuf::new(target);
        ready!(Pin::new(&mut self.carrier).poll_read(cx, &mut buffer))?;
        match buffer.filled().len() {
            0 => Poll::Ready(Err(ErrorKind::ConnectionReset.into())),
            length => Poll::Ready(Ok(length)),
        }
    }
}

impl<S: AsyncWrite + Unpin> FramedStream<S> {
    fn poll_output(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written_bytes < self.output.len() {
            match ready!(Pin::new(&mut self.carrier).poll_write(cx, &self.output[self.written_bytes..]))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                length => self.written_bytes += length,
            }
        }
        self.output = Vec::new();
        self.written_bytes = 0;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for FramedStream<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if buffer.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }
        loop {
            match this.input {
                Input::Header { mut bytes, mut length } => {
                    length += ready!(this.poll_carrier(cx, &mut bytes[length..]))?;
                    this.input = match u16::from_be_bytes(bytes) {
                        _ if length < HEADER_BYTES => Input::Header { bytes, length },
                        0 => Input::Ended,
                        size => Input::Payload { remaining_bytes: size.into() },
                    };
                }
                Input::Payload { remaining_bytes } => {
                    let limit = remaining_bytes.min(buffer.remaining());
                    let length = ready!(this.poll_carrier(cx, buffer.initialize_unfilled_to(limit)))?;
                    buffer.advance(length);
                    this.input = match remaining_bytes - length {
                        0 => Input::NEXT_FRAME,
                        remaining_bytes => Input::Payload { remaining_bytes },
                    };
                    return Poll::Ready(Ok(()));
                }
                Input::Ended => {
                    // Wait for the carrier's own end. Dropping an open HTTP/2 stream cancels it, with its unsent output.
                    let _ = ready!(this.poll_carrier(cx, &mut [0]));
                    return Poll::Ready(Ok(()));
                }
            }
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for FramedStream<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.is_shut_down {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }
        ready!(this.poll_output(cx))?;
        let payload = &data[..data.len().min(MAX_PAYLOAD_BYTES)];
        if !payload.is_empty() {
            this.start_frame(payload);
        }
        match this.poll_output(cx) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Ready(Ok(())) | Poll::Pending => Poll::Ready(Ok(payload.len())),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_output(cx))?;
        Pin::new(&mut this.carrier).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !this.is_shut_down {
            ready!(this.poll_output(cx))?;
            this.start_frame(&[]);
            this.is_shut_down = true;
        }
        ready!(this.poll_output(cx))?;
        Pin::new(&mut this.carrier).poll_shutdown(cx)
    }
}
