//! Bodies that are sent while they are still being made.

use bytes::Bytes;
use controller_runtime::{Body, BoxError};
use flate2::write::GzEncoder;
use futures_util::{TryStreamExt as _, stream};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use std::any::Any;
use std::io::Write as _;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::mpsc;

/// Belongs to a response whose body is still being made; its maker has a clone until it is done.
#[derive(Clone, Default)]
pub(crate) struct Growing(Arc<Mutex<Option<Box<dyn Any + Send>>>>);

impl Growing {
    /// Keeps something until the body is made.
    pub(crate) fn hold(&self, held: impl Any + Send) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(Box::new(held));
    }
}

/// A part of a body, or why there is no more.
pub(crate) type Part = Result<Bytes, BoxError>;

/// The body that consists of parts.
pub(crate) fn body(parts: mpsc::UnboundedReceiver<Part>) -> Body {
    let parts = stream::unfold(parts, |mut parts| async move { Some((parts.recv().await?, parts)) });
    Body::new(StreamBody::new(parts.map_ok(Frame::data)))
}

/// Compresses a body part by part.
pub(crate) fn packed(body: Body) -> Body {
    let encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    let parts = stream::try_unfold(Some((encoder, body)), |state| async move {
        let Some((mut encoder, mut body)) = state else { return Ok::<_, BoxError>(None) };
        let part = body.frame().await.transpose()?.and_then(|frame| frame.into_data().ok());
        let pack = move || match part {
            Some(part) => {
                encoder.write_all(&part)?;
                Ok::<_, std::io::Error>((std::mem::take(encoder.get_mut()), Some(encoder)))
            }
            None => Ok((encoder.finish()?, None)),
        };
        let (packed, encoder) = runtime::spawn_blocking(pack).await??;
        Ok(Some((Frame::data(Bytes::from(packed)), encoder.map(|encoder| (encoder, body)))))
    });
    Body::new(StreamBody::new(parts))
}
