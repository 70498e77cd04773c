//! Decides when a draining server may close an HTTP connection.

use super::{Drain, Hold, Stage};
use hyper::body::{Body, Frame, SizeHint};
use hyper::header::{CONNECTION, HeaderValue};
use hyper::{Response, StatusCode, Version};
use parking_lot::Mutex;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// How long after it was accepted a connection may take to send its first request to a draining server.
pub(super) const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long requests may still arrive after GOAWAY. It must exceed the client's round-trip time.
pub(super) const GOAWAY_DELAY: Duration = Duration::from_millis(500);

/// An accepted connection. Clones share the same state, and the connection is open until all of them are dropped.
#[derive(Clone, Debug)]
pub struct Connection(Arc<State>);

#[derive(Debug)]
struct State {
    drain: Drain,
    accepted_at: Instant,
    /// The protocol, from the first request on.
    version: OnceLock<Version>,
    first_request: Notify,
    /// Set while a request may still arrive.
    expected_request: Mutex<Option<TaskTrackerToken>>,
    /// Set while an HTTP/1.1 client may reuse the connection.
    reusable: Mutex<Option<TaskTrackerToken>>,
    _open: TaskTrackerToken,
}

impl Drain {
    /// Registers a connection. Call it directly after accepting, and serve the connection in [`Connection::run`].
    pub fn connection(&self) -> Connection {
        Connection(Arc::new(State {
            drain: self.clone(),
            accepted_at: Instant::now(),
            version: OnceLock::new(),
            first_request: Notify::new(),
            expected_request: Mutex::new(Some(self.0.requests.token())),
            reusable: Mutex::default(),
            _open: self.0.open.token(),
        }))
    }
}

impl Connection {
    /// Runs the future that serves the connection, including its TLS handshake. A silent client then delays
    /// [`Drain::close`] only for a limited time.
    pub async fn run<T>(&self, serving: impl Future<Output = T>) -> T {
        let expire = async {
            self.closing().await;
            if self.0.version.get() == Some(&Version::HTTP_2) {
                tokio::time::sleep(GOAWAY_DELAY).await;
            }
            *self.0.expected_request.lock() = None;
            std::future::pending::<Infallible>().await
        };
        tokio::select! {
            biased;
            output = serving => output,
            never = expire => match never {},
        }
    }

    /// Completes when the server must start hyper's graceful shutdown of the connection. Cancel safe.
    ///
    /// A client does not repeat the first request of a connection, so a new connection gets time to send it.
    pub async fn closing(&self) {
        self.0.drain.closed().await;
        let first_request = self.0.first_request.notified();
        if self.0.version.get().is_none() {
            let _ = tokio::time::timeout_at(self.0.accepted_at + FIRST_REQUEST_TIMEOUT, first_request).await;
        }
    }

    /// Records the arrival of a request. Register the request's [`Hold`] before this call.
    pub fn begin_request(&self, version: Version) {
        if self.0.version.set(version).is_ok() {
            self.0.first_request.notify_waiters();
        }
    }

    /// Registers a request as an [exchange](Drain::exchange) until the body of `response` has been sent. It replaces
    /// the calls of [`Self::begin_request`] and [`Self::finish_response`].
    pub fn exchange<B, E, F>(
        &self,
        version: Version,
        response: F,
    ) -> impl Future<Output = Result<Response<HeldBody<B>>, E>> + Send + use<B, E, F>
    where
        F: Future<Output = Result<Response<B>, E>> + Send,
    {
        let hold = self.0.drain.exchange();
        self.begin_request(version);
        let connection = self.clone();
        // Boxed, because the returned future would hold two copies of it.
        let response = Box::pin(response);
        async move {
            let mut response = response.await?;
            connection.finish_response(&mut response);
            Ok(response.map(|body| HeldBody::new(body, Some(hold))))
        }
    }

    /// Tells an HTTP/1.1 client not to reuse the connection, if the server is about to close it.
    pub fn finish_response<B>(&self, response: &mut Response<B>) {
        if self.0.version.get() == Some(&Version::HTTP_2) || response.status() == StatusCode::SWITCHING_PROTOCOLS {
            return;
        }
        if self.0.drain.has_reached(Stage::NoKeepAlive) {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        let mut reusable = self.0.reusable.lock();
        if crate::proxy::has_token(response.headers(), &CONNECTION, "close") {
            *reusable = None;
        } else {
            reusable.get_or_insert_with(|| self.0.drain.0.reusable_connections.token());
        }
    }
}

/// A response body that keeps its work registered until it has been sent.
#[derive(Debug)]
pub struct HeldBody<B> {
    body: B,
    _hold: Option<Hold>,
}

impl<B> HeldBody<B> {
    /// Drops `hold` with the body.
    pub fn new(body: B, hold: Option<Hold>) -> Self {
        Self { body, _hold: hold }
    }
}

impl<B: Body + Unpin> Body for HeldBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
