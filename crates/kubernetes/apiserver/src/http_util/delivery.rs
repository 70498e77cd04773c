//! Charges a response to its account's memory budget until it is sent, and ends it if the client stops reading.

use super::respond;
use super::streaming::StreamingBodyGuard;
use crate::concurrency::budget::request::RequestBudget;
use crate::concurrency::budget::{Charge, Purpose};
use crate::concurrency::socket::CloseHandle;
use apimachinery::status::ApiError;
use bytes::Bytes;
use controller_runtime::{Body, BoxError};
use http::{Response, header};
use http_body::{Body as _, Frame, SizeHint};
use parking_lot::Mutex;
use serde_json::json;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// A response of up to this size takes no more memory than the state of its stream, and is not charged.
const MAX_UNCHARGED_BYTES: u64 = 2 << 10;
/// Maximum charge for one response. A tenant's backend can declare any length.
const MAX_CHARGED_BYTES: u64 = 1 << 30;
/// The size of the frames in which a body is sent. Sending one counts as progress.
const FRAME_BYTES: usize = 64 << 10;
/// The state of a gzip encoder, and its output in the HTTP server's buffers.
const GZIP_STREAM_BYTES: u64 = 1 << 20;

/// The class of a request, which decides how its response is charged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
    Read,
    Watch,
    Write,
    Delete,
}

impl Verb {
    pub(crate) fn of(verb: &str) -> Self {
        match verb {
            "watch" => Self::Watch,
            "create" | "update" | "patch" => Self::Write,
            "delete" | "deletecollection" => Self::Delete,
            _ => Self::Read,
        }
    }
}

/// A response extension with the charge for the body.
#[derive(Clone)]
struct Charged(Arc<Mutex<Charge>>);

/// Charges a response. Without room in the budget, a read fails with 429 and a deletion gets a plain `Status`. The
/// response to another write takes the place of its request.
pub(crate) fn charge(
    budget: &RequestBudget,
    verb: Verb,
    mut response: Response<Body>,
) -> Result<Response<Body>, ApiError> {
    let size = response.body().size_hint().exact().map(|size| size.min(MAX_CHARGED_BYTES));
    let charge = match (size, verb) {
        (Some(..=MAX_UNCHARGED_BYTES), _) => return Ok(response),
        (Some(size), Verb::Write) => {
            let mut charge = budget.account.empty_charge(Purpose::Requests);
            charge.settle(size);
            charge
        }
        (Some(size), _) => match budget.account.charge(Purpose::Responses, size) {
            Err(_) if verb == Verb::Delete && response.status().is_success() => {
                let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success"});
                return Ok(respond::json(response.status(), &status));
            }
            charge => charge?,
        },
        // Watches and streamed lists charge each chunk before they produce it.
        (None, Verb::Watch) => budget.account.empty_charge(Purpose::Watches),
        (None, _) if response.extensions().get::<StreamingBodyGuard>().is_some() => {
            budget.account.empty_charge(Purpose::Responses)
        }
        // A backend's stream, which is read only as fast as the client reads.
        (None, _) => return Ok(response),
    };
    response.extensions_mut().insert(Charged(Arc::new(Mutex::new(charge))));
    Ok(response)
}

/// Whether the response for an error is charged. A stranger can cause a refusal, which must not use up the budget.
pub(crate) fn is_charged_error(error: &ApiError) -> bool {
    !matches!(error.code, 401 | 403) && error.message.len() as u64 > MAX_UNCHARGED_BYTES
}

/// Keeps the charge of a [charged](charge) response until the HTTP server has sent or dropped all of the body. After
/// `stall_timeout` without progress, ends the body and closes `socket`, which frees the HTTP server's buffers.
pub(crate) fn track(
    mut response: Response<Body>,
    socket: Option<&CloseHandle>,
    stall_timeout: Duration,
) -> Response<Body> {
    let Some(Charged(charge)) = response.extensions_mut().remove() else { return response };
    let size = response.body().size_hint().exact();
    let is_gzipped = response.headers().contains_key(header::CONTENT_ENCODING);
    if let Some(size) = size.filter(|_| is_gzipped) {
        charge.lock().settle(size.min(MAX_CHARGED_BYTES));
    }
    let (ended, on_end) = oneshot::channel();
    response.map(|body| {
        let progress = Progress { last: Instant::now(), unsent_frames: 0, awaits_poll: true };
        let delivery = Arc::new(Delivery {
            body: Mutex::new(Some(body)),
            progress: Mutex::new(progress),
            charge,
            socket: socket.cloned(),
            _ended: ended,
        });
        runtime::spawn(end_when_stalled(Arc::downgrade(&delivery), on_end, stall_timeout));
        Body::new(TrackedBody { delivery, chunk: Bytes::new(), is_gzip_stream: is_gzipped && size.is_none() })
    })
}

/// The state that a response's body shares with its frames.
struct Delivery {
    /// `None` after the response has stalled or was dropped.
    body: Mutex<Option<Body>>,
    progress: Mutex<Progress>,
    charge: Arc<Mutex<Charge>>,
    socket: Option<CloseHandle>,
    _ended: oneshot::Sender<()>,
}

struct Progress {
    last: Instant,
    /// The number of frames in the HTTP server's buffers.
    unsent_frames: usize,
    /// False while the body has nothing to send, as in an idle watch.
    awaits_poll: bool,
}

async fn end_when_stalled(delivery: Weak<Delivery>, mut on_end: oneshot::Receiver<()>, timeout: Duration) {
    let mut deadline = Instant::now() + timeout;
    while tokio::time::timeout_at(deadline, &mut on_end).await.is_err() {
        let Some(delivery) = delivery.upgrade() else { return };
        let (progress, now) = (delivery.progress.lock(), Instant::now());
        // An in-process client may keep the frames that it has read.
        let awaits_client = progress.awaits_poll || progress.unsent_frames > 0 && delivery.socket.is_some();
        deadline = if awaits_client { progress.last } else { now } + timeout;
        drop(progress);
        if deadline <= now {
            tracing::debug!("ending a response that its client does not read");
            delivery.body.lock().take();
            return delivery.socket.iter().for_each(CloseHandle::close);
        }
    }
}

struct TrackedBody {
    delivery: Arc<Delivery>,
    /// The unsent part of the inner body's last frame.
    chunk: Bytes,
    /// Whether the frames are the output of an encoder, which has dropped their charged input.
    is_gzip_stream: bool,
}

impl TrackedBody {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let mut body = self.delivery.body.lock();
        let Some(body) = body.as_mut() else {
            self.chunk = Bytes::new();
            return Poll::Ready(Some(Err("the client did not read the response in time".into())));
        };
        if self.chunk.is_empty() {
            match ready!(Pin::new(body).poll_frame(cx)) {
                Some(Ok(frame)) if frame.is_data() => self.chunk = frame.into_data().unwrap_or_default(),
                other => return Poll::Ready(other),
            }
            if self.is_gzip_stream {
                self.delivery.charge.lock().settle(GZIP_STREAM_BYTES + self.chunk.len() as u64);
            }
        }
        // Taking the last part leaves no reference to the buffer, which may have a charge of its own.
        let bytes = match self.chunk.len() {
            ..=FRAME_BYTES => std::mem::take(&mut self.chunk),
            _ => self.chunk.split_to(FRAME_BYTES),
        };
        let mut progress = self.delivery.progress.lock();
        if progress.unsent_frames == 0 || self.delivery.socket.is_none() {
            progress.last = Instant::now();
        }
        progress.unsent_frames += 1;
        drop(progress);
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_owner(UnsentFrame { bytes, delivery: self.delivery.clone() })))))
    }
}

impl http_body::Body for TrackedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let poll = self.poll_next(cx);
        self.delivery.progress.lock().awaits_poll = matches!(poll, Poll::Ready(Some(Ok(_))));
        poll
    }

    fn is_end_stream(&self) -> bool {
        self.chunk.is_empty() && self.delivery.body.lock().as_ref().is_some_and(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        let remaining = self.delivery.body.lock().as_ref().and_then(|body| body.size_hint().exact());
        remaining.map(|remaining| SizeHint::with_exact(remaining + self.chunk.len() as u64)).unwrap_or_default()
    }
}

impl Drop for TrackedBody {
    fn drop(&mut self) {
        self.delivery.body.lock().take();
        self.delivery.progress.lock().awaits_poll = false;
    }
}

/// A frame that the HTTP server drops when it has written it.
struct UnsentFrame {
    bytes: Bytes,
    delivery: Arc<Delivery>,
}

impl AsRef<[u8]> for UnsentFrame {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for UnsentFrame {
    fn drop(&mut self) {
        let mut progress = self.delivery.progress.lock();
        progress.unsent_frames -= 1;
        progress.last = Instant::now();
    }
}
