//! Response bodies that a background task produces while they are being sent.

use bytes::Bytes;
use controller_runtime::{Body, BoxError};
use flate2::write::GzEncoder;
use futures_util::{TryStreamExt as _, stream};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use parking_lot::Mutex;
use std::any::Any;
use std::io::Write as _;
use std::sync::Arc;
use tokio::sync::mpsc;

/// A response extension that marks a streamed body. The producer holds a clone until it finishes.
#[derive(Clone, Default)]
pub(crate) struct StreamingBodyGuard(Arc<Mutex<Option<Box<dyn Any + Send>>>>);

impl StreamingBodyGuard {
    /// Keeps a value, such as a flow control permit, alive until the producer finishes.
    pub(crate) fn hold(&self, guard: impl Any + Send) {
        *self.0.lock() = Some(Box::new(guard));
    }
}

/// A chunk of the body, or the error that ends it.
pub(crate) type Chunk = Result<Bytes, BoxError>;

/// Builds a body from a channel of chunks.
pub(crate) fn body(chunks: mpsc::Receiver<Chunk>) -> Body {
    let chunks = stream::unfold(chunks, |mut chunks| async move { Some((chunks.recv().await?, chunks)) });
    Body::new(StreamBody::new(chunks.map_ok(Frame::data)))
}

/// Compresses a body chunk by chunk.
pub(crate) fn gzipped(body: Body) -> Body {
    let encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    let chunks = stream::try_unfold(Some((encoder, body)), |state| async move {
        let Some((mut encoder, mut body)) = state else { return Ok::<_, BoxError>(None) };
        let chunk = body.frame().await.transpose()?.and_then(|frame| frame.into_data().ok());
        let compress = move || match chunk {
            Some(chunk) => {
                encoder.write_all(&chunk)?;
                Ok::<_, std::io::Error>((std::mem::take(encoder.get_mut()), Some(encoder)))
            }
            None => Ok((encoder.finish()?, None)),
        };
        let (gzipped, encoder) = runtime::spawn_blocking(compress).await??;
        Ok(Some((Frame::data(Bytes::from(gzipped)), encoder.map(|encoder| (encoder, body)))))
    });
    Body::new(StreamBody::new(chunks))
}
