//! One connection that is being served, whatever its protocol, stream and service.

use runtime::BoxError;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};
use tokio::time::Sleep;

/// A future that serves a connection until it is closed or upgraded. Dropping it closes the connection.
#[must_use = "a connection is served only while it is polled"]
pub struct Connection<'a> {
    serving: Box<dyn Serving + 'a>,
    /// Set while the first request is awaited with a timeout.
    first_request: Option<FirstRequest>,
}

struct FirstRequest {
    deadline: Pin<Box<Sleep>>,
    has_arrived: Arc<AtomicBool>,
}

/// The methods that the connection types of hyper and hyper-util have in common.
trait Serving: Send {
    fn poll_serve(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>>;
    fn graceful_shutdown(&mut self);
}

struct HyperConnection<C> {
    connection: Pin<Box<C>>,
    shut_down: fn(Pin<&mut C>),
}

impl<C, E> Serving for HyperConnection<C>
where
    C: Future<Output = Result<(), E>> + Send,
    E: Into<BoxError>,
{
    fn poll_serve(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.connection.as_mut().poll(cx).map_err(Into::into)
    }

    fn graceful_shutdown(&mut self) {
        (self.shut_down)(self.connection.as_mut());
    }
}

impl<'a> Connection<'a> {
    pub(super) fn new<C, E>(connection: C, shut_down: fn(Pin<&mut C>)) -> Self
    where
        C: Future<Output = Result<(), E>> + Send + 'a,
        E: Into<BoxError>,
    {
        Self { serving: Box::new(HyperConnection { connection: Box::pin(connection), shut_down }), first_request: None }
    }

    /// Makes the connection fail unless `has_arrived` is set within `timeout`.
    pub(super) fn with_first_request_timeout(mut self, timeout: Duration, has_arrived: Arc<AtomicBool>) -> Self {
        self.first_request = Some(FirstRequest { deadline: Box::pin(tokio::time::sleep(timeout)), has_arrived });
        self
    }

    /// Closes the connection after its open requests. The caller must continue to poll it.
    pub fn graceful_shutdown(&mut self) {
        self.serving.graceful_shutdown();
    }

    /// Serves the connection, and starts a graceful shutdown when `signal` completes. In a drain, the signal is
    /// [`closing`](crate::drain::Connection::closing).
    pub async fn with_graceful_shutdown(mut self, signal: impl Future<Output = ()>) -> Result<(), BoxError> {
        tokio::select! {
            // A request that has arrived is read before the connection counts as idle.
            biased;
            result = &mut self => return result,
            () = signal => {}
        }
        self.graceful_shutdown();
        self.await
    }
}

impl Future for Connection<'_> {
    type Output = Result<(), BoxError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        if let Poll::Ready(result) = this.serving.poll_serve(cx) {
            return Poll::Ready(result);
        }
        this.first_request.take_if(|request| request.has_arrived.load(Ordering::Relaxed));
        let Some(request) = &mut this.first_request else { return Poll::Pending };
        std::task::ready!(request.deadline.as_mut().poll(cx));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client has sent no request in time").into()))
    }
}

impl fmt::Debug for Connection<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").finish_non_exhaustive()
    }
}
