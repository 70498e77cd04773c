//! One SPDY connection: the streams that the client opens, and one writer for all of them.

use super::frame::{FLAG_FIN, Frame, GOAWAY, HEADERS, PING, RST_STREAM, SYN_REPLY, SYN_STREAM};
use super::headers::{Reader, Writer};
use bytes::{Buf, Bytes, BytesMut};
use controller_runtime::BoxError;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

/// Maximum payload size of a received frame.
const MAX_RECEIVE_BYTES: usize = 1 << 20;
/// Maximum payload size of a sent frame.
const MAX_SEND_BYTES: usize = 32 * 1024;
const REFUSED_STREAM: u32 = 3;

enum Outgoing {
    Frame(Frame),
    Reply(u32),
}

/// A stream that the client opened.
pub(in super::super) struct SpdyStream {
    id: u32,
    headers: Vec<(String, String)>,
    /// Data from the client. The channel closes when the client finishes or resets the stream, or disconnects.
    pub(in super::super) input: mpsc::Receiver<Bytes>,
    /// Set before `input` closes, if the client has finished the stream.
    pub(in super::super) is_finished: Arc<AtomicBool>,
    writer: mpsc::Sender<Outgoing>,
}

impl SpdyStream {
    /// A header that the client opened the stream with.
    pub(in super::super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
    }

    /// Returns a handle for sending on this stream.
    pub(in super::super) fn output(&self) -> Output {
        Output { id: self.id, writer: self.writer.clone() }
    }
}

/// The sending side of a stream.
pub(in super::super) struct Output {
    id: u32,
    writer: mpsc::Sender<Outgoing>,
}

impl Output {
    /// Sends data. Returns `false` if the connection is closed.
    pub(in super::super) async fn send(&self, mut bytes: Bytes) -> bool {
        while !bytes.is_empty() {
            let payload = bytes.split_to(bytes.len().min(MAX_SEND_BYTES));
            let frame = Frame::Data { stream: self.id, fin: false, payload };
            if self.writer.send(Outgoing::Frame(frame)).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Half-closes the stream.
    pub(in super::super) async fn finish(self) {
        let frame = Frame::Data { stream: self.id, fin: true, payload: Bytes::new() };
        // The connection may be closed already.
        let _ = self.writer.send(Outgoing::Frame(frame)).await;
    }
}

/// Limits of a session.
#[derive(Clone, Copy)]
pub(in super::super) struct Session {
    pub(in super::super) max_streams: usize,
    pub(in super::super) queue_capacity: usize,
    pub(in super::super) idle_timeout: Duration,
}

impl Session {
    /// Serves a connection until it closes, and sends each stream that the client opens to `new_streams`.
    pub(in super::super) async fn serve<IO: AsyncRead + AsyncWrite>(
        self,
        io: IO,
        new_streams: mpsc::Sender<SpdyStream>,
    ) -> Result<(), BoxError> {
        let (reader, writer) = tokio::io::split(io);
        tokio::pin!(reader, writer);
        let (outgoing_sender, queue) = mpsc::channel(self.queue_capacity);
        tokio::select! {
            result = self.read(reader, outgoing_sender, new_streams) => result,
            result = write(writer, queue) => result,
        }
    }

    async fn read(
        self,
        mut reader: impl AsyncRead + Unpin,
        writer: mpsc::Sender<Outgoing>,
        new_streams: mpsc::Sender<SpdyStream>,
    ) -> Result<(), BoxError> {
        let mut buffer = BytesMut::new();
        let mut headers = Reader::new();
        let mut streams: HashMap<u32, (mpsc::Sender<Bytes>, Arc<AtomicBool>)> = HashMap::new();
        let closed_error = || BoxError::from("the connection ended");
        loop {
            while let Some(frame) = Frame::decode(&mut buffer, MAX_RECEIVE_BYTES)? {
                match frame {
                    Frame::Data { stream, fin, payload } => {
                        if let Some((input, _)) = streams.get(&stream).filter(|_| !payload.is_empty()) {
                            // Discard the data if the stream's receiver has been dropped.
                            let _ = input.send(payload).await;
                        }
                        if fin && let Some((input, is_finished)) = streams.remove(&stream) {
                            is_finished.store(true, Ordering::Release);
                            drop(input);
                        }
                    }
                    Frame::Control { type_: SYN_STREAM, flags, mut payload } => {
                        // The headers follow the stream ID (4 bytes) and 6 bytes of fields that are unused here.
                        if payload.len() < 10 {
                            return Err("a SYN_STREAM frame is too short".into());
                        }
                        let id = payload.get_u32() & 0x7fff_ffff;
                        payload.advance(6);
                        let pairs = headers.read(&payload)?;
                        if streams.len() >= self.max_streams {
                            let mut payload = BytesMut::new();
                            payload.extend_from_slice(&id.to_be_bytes());
                            payload.extend_from_slice(&REFUSED_STREAM.to_be_bytes());
                            let reject = Frame::Control { type_: RST_STREAM, flags: 0, payload: payload.freeze() };
                            writer.send(Outgoing::Frame(reject)).await.map_err(|_| closed_error())?;
                            continue;
                        }
                        let (input, receiver) = mpsc::channel(self.queue_capacity);
                        let is_finished = Arc::new(AtomicBool::new(flags & FLAG_FIN != 0));
                        if flags & FLAG_FIN == 0 {
                            streams.insert(id, (input, is_finished.clone()));
                        }
                        writer.send(Outgoing::Reply(id)).await.map_err(|_| closed_error())?;
                        let stream =
                            SpdyStream { id, headers: pairs, input: receiver, is_finished, writer: writer.clone() };
                        new_streams.send(stream).await.map_err(|_| closed_error())?;
                    }
                    Frame::Control { type_: RST_STREAM, mut payload, .. } => {
                        if let Ok(id) = payload.try_get_u32() {
                            streams.remove(&(id & 0x7fff_ffff));
                        }
                    }
                    // All header blocks share one compression window, so these must be decompressed too.
                    Frame::Control { type_: HEADERS | SYN_REPLY, payload, .. } => {
                        headers.read(payload.get(4..).unwrap_or_default())?;
                    }
                    Frame::Control { type_: PING, flags, payload } => {
                        let echo = Frame::Control { type_: PING, flags, payload };
                        writer.send(Outgoing::Frame(echo)).await.map_err(|_| closed_error())?;
                    }
                    Frame::Control { type_: GOAWAY, .. } => return Ok(()),
                    Frame::Control { .. } => {}
                }
            }
            let read = tokio::time::timeout(self.idle_timeout, reader.read_buf(&mut buffer));
            if read.await.map_err(|_| "idle for too long")?? == 0 {
                return Ok(());
            }
        }
    }
}

async fn write(mut writer: impl AsyncWrite + Unpin, mut queue: mpsc::Receiver<Outgoing>) -> Result<(), BoxError> {
    let mut headers = Writer::new();
    while let Some(next) = queue.recv().await {
        let frame = match next {
            Outgoing::Frame(frame) => frame,
            Outgoing::Reply(id) => {
                let mut payload = BytesMut::new();
                payload.extend_from_slice(&id.to_be_bytes());
                payload.extend_from_slice(&headers.write(&[]));
                Frame::Control { type_: SYN_REPLY, flags: 0, payload: payload.freeze() }
            }
        };
        writer.write_all(&frame.encode()).await?;
        writer.flush().await?;
    }
    Ok(())
}
