//! Drains unread request bodies. Otherwise, a client that is still sending might not receive an early response.

use bytes::Bytes;
use controller_runtime::{Body as BoxBody, BoxError};
use http::header;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

/// Limits on draining one body.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DrainLimits {
    pub(crate) max_bytes: usize,
    pub(crate) timeout: Duration,
}

/// A request body that, if dropped early, is read and discarded in the background.
pub(crate) struct DrainOnDrop<B: Body<Data = Bytes> + Send + Unpin + 'static> {
    body: Option<B>,
    limits: DrainLimits,
}

impl<B: Body<Data = Bytes> + Send + Unpin + 'static> DrainOnDrop<B> {
    pub(crate) fn new(body: B, limits: DrainLimits) -> Self {
        Self { body: Some(body), limits }
    }
}

impl<B> Body for DrainOnDrop<B>
where
    B: Body<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<BoxError>,
{
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        Pin::new(body).poll_frame(cx).map_err(Into::into)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(Body::size_hint).unwrap_or_default()
    }
}

impl<B: Body<Data = Bytes> + Send + Unpin + 'static> Drop for DrainOnDrop<B> {
    fn drop(&mut self) {
        let Some(mut body) = self.body.take().filter(|body| !body.is_end_stream()) else { return };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let mut remaining_bytes = self.limits.max_bytes;
        let drain = tokio::time::timeout(self.limits.timeout, async move {
            while let Some(Ok(frame)) = body.frame().await {
                match remaining_bytes.checked_sub(frame.data_ref().map_or(0, Bytes::len)) {
                    Some(rest) => remaining_bytes = rest,
                    None => return,
                }
            }
        });
        runtime.spawn(drain);
    }
}

/// Wraps the body of a network request so that it is drained if the handler does not read it.
pub(crate) fn drain_on_drop(
    request: http::Request<hyper::body::Incoming>,
    limits: DrainLimits,
) -> http::Request<BoxBody> {
    // A client that waits for `100 Continue` sends no body unless it is read.
    let expects_continue = request.headers().contains_key(header::EXPECT);
    request.map(|body| match body.is_end_stream() || expects_continue {
        true => BoxBody::new(body.map_err(BoxError::from)),
        false => BoxBody::new(DrainOnDrop::new(body, limits)),
    })
}
