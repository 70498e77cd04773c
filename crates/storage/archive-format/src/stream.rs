//! Connects the blocking archive reader and writer to asynchronous byte streams, such as HTTP bodies.

use bytes::{Buf, Bytes};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use runtime::BoxError;
use std::io::{self, ErrorKind, Read, Write};
use std::time::Duration;
use tokio::sync::mpsc;

/// A transfer fails if the peer sends or accepts nothing for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long input is discarded after its reader has been dropped.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
const CHUNK_BYTES: usize = 64 << 10;
const QUEUED_CHUNKS: usize = 16;

/// The bytes of an archive.
pub type ByteStream = BoxStream<'static, io::Result<Bytes>>;

/// The output of [`produce`]. Writing blocks while the stream's consumer lags, and fails once it is gone.
pub struct StreamWriter(mpsc::Sender<io::Result<Bytes>>);

impl Write for StreamWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        self.0.blocking_send(Ok(Bytes::copy_from_slice(chunk))).map_err(|_| io::Error::from(ErrorKind::BrokenPipe))?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs `write` on a blocking thread, and returns what it writes. If it fails, the stream ends with its error.
pub fn produce(write: impl FnOnce(StreamWriter) -> Result<(), BoxError> + Send + 'static) -> ByteStream {
    let (chunks, mut written) = mpsc::channel(QUEUED_CHUNKS);
    runtime::spawn_blocking(move || {
        if let Err(error) = write(StreamWriter(chunks.clone())) {
            tracing::warn!(%error, "cannot finish an archive");
            // The consumer may be gone.
            let _ = chunks.blocking_send(Err(io::Error::other(error)));
        }
    });
    // This task frees the thread and its files if the consumer stops reading without dropping the stream.
    let (sender, receiver) = mpsc::channel(1);
    runtime::spawn(async move {
        while let Some(chunk) = written.recv().await
            && sender.send_timeout(chunk, IDLE_TIMEOUT).await.is_ok()
        {}
    });
    stream::unfold(receiver, |mut receiver| async move { Some((receiver.recv().await?, receiver)) }).boxed()
}

/// Reads a [`ByteStream`] on a blocking thread.
pub struct StreamReader {
    chunks: mpsc::Receiver<io::Result<Bytes>>,
    current: Bytes,
}

impl StreamReader {
    /// Starts a task that polls `stream`. Reading fails if the stream yields nothing for a minute.
    pub fn new(stream: ByteStream) -> Self {
        Self::without_timeout(
            stream::unfold(stream, |mut stream| async move {
                let stalled = || io::Error::new(ErrorKind::TimedOut, format!("no data arrived for {IDLE_TIMEOUT:?}"));
                let chunk = tokio::time::timeout(IDLE_TIMEOUT, stream.next()).await;
                Some((chunk.unwrap_or_else(|_| Some(Err(stalled())))?, stream))
            })
            .boxed(),
        )
    }

    /// Like [`Self::new`], for a peer that is trusted to continue.
    pub fn without_timeout(mut stream: ByteStream) -> Self {
        let (sender, chunks) = mpsc::channel(QUEUED_CHUNKS);
        runtime::spawn(async move {
            loop {
                let chunk = tokio::select! {
                    chunk = stream.next() => chunk,
                    () = sender.closed() => break,
                };
                let Some(chunk) = chunk else { return };
                let is_last = chunk.is_err();
                // If the reader is gone, the next iteration notices.
                let _ = sender.send(chunk).await;
                if is_last {
                    return;
                }
            }
            // A client that is still uploading receives an error response only if the connection stays open.
            let _ = tokio::time::timeout(DRAIN_TIMEOUT, async { while let Some(Ok(_)) = stream.next().await {} }).await;
        });
        Self { chunks, current: Bytes::new() }
    }
}

impl Read for StreamReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            let Some(chunk) = self.chunks.blocking_recv() else { return Ok(0) };
            self.current = chunk?;
        }
        let length = buffer.len().min(self.current.len());
        self.current.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}
