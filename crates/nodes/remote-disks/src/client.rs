//! Forwards the requests of the kernel's NBD driver to the server, and hides connection failures from the kernel.

use crate::protocol::{
    Command, ExportInfo, REPLY_HEADER_BYTES, Request, STATUS_READ_ONLY, STATUS_READ_WRITE, STATUS_UNKNOWN_EXPORT,
};
use bytes::{Buf, Bytes, BytesMut};
use std::collections::VecDeque;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const RECONNECT_INTERVAL: Duration = Duration::from_millis(500);
const READ_BUFFER_BYTES: usize = 64 << 10;

/// Selects an export on a new stream, and closes the export's previous stream. Returns `None` if the server does not
/// know the token, which means that it has detached the disk.
///
/// # Errors
/// When the stream fails.
pub async fn handshake(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    token: &str,
) -> io::Result<Option<ExportInfo>> {
    stream.write_all(token.as_bytes()).await?;
    let read_only = match stream.read_u8().await? {
        STATUS_UNKNOWN_EXPORT => return Ok(None),
        STATUS_READ_ONLY => true,
        STATUS_READ_WRITE => false,
        status => return Err(io::Error::other(format!("the disk server sent the unknown status {status}"))),
    };
    Ok(Some(ExportInfo { size_bytes: stream.read_u64().await?, read_only }))
}

/// Forwards requests from `kernel` to the export `token` until the kernel disconnects. `connect` opens a stream to the
/// server, and is called again after each failure. The kernel's queue depth limits the number of buffered requests.
///
/// # Errors
/// When the server has detached the disk, or the kernel's socket fails.
pub async fn forward<S, F>(
    kernel: impl AsyncRead + AsyncWrite + Unpin,
    token: &str,
    mut connect: impl FnMut() -> F,
) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
    F: Future<Output = io::Result<S>>,
{
    let mut forwarder = Forwarder { kernel, from_kernel: BytesMut::new(), unacknowledged: VecDeque::new() };
    loop {
        let session = async {
            let mut stream = connect().await.map_err(Failure::Retryable)?;
            match handshake(&mut stream, token).await.map_err(Failure::Retryable)? {
                Some(_) => forwarder.run(stream).await,
                None => Err(Failure::Fatal(io::Error::other("the control plane has detached the disk"))),
            }
        };
        match session.await {
            Ok(()) => return Ok(()),
            Err(Failure::Fatal(error)) => return Err(error),
            Err(Failure::Retryable(error)) => tracing::debug!(%error, "reconnecting to the disk server"),
        }
        tokio::time::sleep(RECONNECT_INTERVAL).await;
    }
}

enum Failure {
    Retryable(io::Error),
    Fatal(io::Error),
}

/// The state that survives a reconnect.
struct Forwarder<K> {
    kernel: K,
    /// An incomplete request.
    from_kernel: BytesMut,
    /// The requests without a reply, oldest first.
    unacknowledged: VecDeque<Request>,
}

impl<K: AsyncRead + AsyncWrite + Unpin> Forwarder<K> {
    /// Resends the unacknowledged requests, and then forwards in both directions.
    async fn run(&mut self, stream: impl AsyncRead + AsyncWrite) -> Result<(), Failure> {
        let (mut server_reader, mut server_writer) = tokio::io::split(stream);
        let mut unsent: VecDeque<Bytes> = self.unacknowledged.iter().map(|request| request.encoded.clone()).collect();
        let (mut from_server, mut to_kernel) = (BytesMut::new(), BytesMut::new());
        let error = loop {
            self.from_kernel.reserve(READ_BUFFER_BYTES);
            from_server.reserve(READ_BUFFER_BYTES);
            let next_unsent = unsent.front().cloned().unwrap_or_default();
            tokio::select! {
                read = self.kernel.read_buf(&mut self.from_kernel) => {
                    if read.map_err(Failure::Fatal)? == 0 {
                        return Ok(());
                    }
                    while let Some(request) = Request::decode(&mut self.from_kernel).map_err(Failure::Fatal)? {
                        if request.command == Command::Disconnect {
                            return Ok(());
                        }
                        unsent.push_back(request.encoded.clone());
                        self.unacknowledged.push_back(request);
                    }
                }
                written = server_writer.write(&next_unsent), if !next_unsent.is_empty() => match written {
                    Ok(count) if count == next_unsent.len() => drop(unsent.pop_front()),
                    Ok(count) => unsent[0].advance(count),
                    Err(error) => break error,
                },
                read = server_reader.read_buf(&mut from_server) => match read {
                    Ok(0) => break io::ErrorKind::UnexpectedEof.into(),
                    Ok(_) => {
                        while let Some(reply) = self.take_reply(&mut from_server) {
                            to_kernel.unsplit(reply);
                        }
                        self.kernel.write_all(&to_kernel.split()).await.map_err(Failure::Fatal)?;
                    }
                    Err(error) => break error,
                },
            }
        };
        Err(Failure::Retryable(error))
    }

    /// Removes the reply to the oldest request from `buffer`, if it is complete. The kernel must never receive part of a
    /// reply, because the stream may fail before the rest arrives.
    fn take_reply(&mut self, buffer: &mut BytesMut) -> Option<BytesMut> {
        let request = self.unacknowledged.front()?;
        let succeeded = buffer.starts_with(&request.reply_header(0));
        let length = REPLY_HEADER_BYTES + if succeeded { request.reply_payload_length() } else { 0 };
        if buffer.len() < length {
            return None;
        }
        self.unacknowledged.pop_front();
        Some(buffer.split_to(length))
    }
}
