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
pub struct StreamWriter(mpsc::Sender<Bytes>);

impl Write for StreamWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        self.0.blocking_send(Bytes::copy_from_slice(chunk)).map_err(|_| io::Error::from(ErrorKind::BrokenPipe))?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs `write` on a blocking thread, and returns what it writes. The stream ends with an error unless it is complete.
pub fn produce(write: impl FnOnce(StreamWriter) -> Result<(), BoxError> + Send + 'static) -> ByteStream {
    produce_with_timeout(write, IDLE_TIMEOUT)
}

fn produce_with_timeout(
    write: impl FnOnce(StreamWriter) -> Result<(), BoxError> + Send + 'static,
    idle_timeout: Duration,
) -> ByteStream {
    let (chunks, mut written) = mpsc::channel(QUEUED_CHUNKS);
    let writer = runtime::spawn_blocking(move || {
        write(StreamWriter(chunks)).inspect_err(|error| tracing::warn!(%error, "cannot finish an archive"))
    });
    // This task frees the thread and its files if the consumer stops reading without dropping the stream.
    let (sender, receiver) = mpsc::channel(1);
    let relay = runtime::spawn(async move {
        while let Some(chunk) = written.recv().await {
            if sender.send_timeout(chunk, idle_timeout).await.is_err() {
                return Err(io::Error::new(ErrorKind::TimedOut, format!("no data was read for {idle_timeout:?}")));
            }
        }
        writer.await.map_err(io::Error::other)?.map_err(io::Error::other)
    });
    stream::try_unfold((receiver, relay), |(mut receiver, relay)| async move {
        match receiver.recv().await {
            Some(chunk) => Ok(Some((chunk, (receiver, relay)))),
            None => relay.await.map_err(io::Error::other)?.map(|()| None),
        }
    })
    .fuse()
    .boxed()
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

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::TryStreamExt;

    async fn read_all(stream: ByteStream) -> io::Result<Vec<Bytes>> {
        stream.try_collect().await
    }

    #[tokio::test]
    async fn a_stream_fails_if_its_consumer_has_paused_for_too_long() {
        let (stopped, wait_for_stop) = tokio::sync::oneshot::channel();
        let write = move |mut output: StreamWriter| {
            while output.write_all(b"part").is_ok() {}
            stopped.send(()).unwrap();
            Ok(())
        };
        let stream = produce_with_timeout(write, Duration::from_millis(1));
        wait_for_stop.await.unwrap();
        assert_eq!(read_all(stream).await.unwrap_err().kind(), ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn a_stream_ends_as_its_writer_does() {
        assert_eq!(read_all(produce(|mut output| Ok(output.write_all(b"all")?))).await.unwrap(), ["all"]);
        assert_eq!(read_all(produce(|_| Err("no disk".into()))).await.unwrap_err().to_string(), "no disk");
        let error = read_all(produce(|_| panic!("a bug"))).await.unwrap_err();
        assert!(error.to_string().contains("panicked"), "{error}");
    }
}
