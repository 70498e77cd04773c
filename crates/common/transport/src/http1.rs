//! Sends HTTP/1.1 requests over a connection that the caller has opened. The caller applies the timeout.
#![expect(clippy::disallowed_methods, reason = "the shared implementation")]

use crate::tcp::Stream;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Body, Bytes, Incoming};
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use runtime::BoxError;

/// The body of a request.
pub trait RequestBody: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static {}

impl<B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static> RequestBody for B {}

/// Starts a connection that supports protocol upgrades. Its task ends when the sender and all responses are dropped.
pub async fn handshake<B: RequestBody>(stream: impl Stream) -> hyper::Result<SendRequest<B>> {
    handshake_with(&Builder::new(), stream).await
}

/// Like [`handshake`], with the caller's settings.
pub async fn handshake_with<B: RequestBody>(builder: &Builder, stream: impl Stream) -> hyper::Result<SendRequest<B>> {
    let (sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
    runtime::spawn(async move {
        if let Err(error) = connection.with_upgrades().await {
            tracing::debug!(error = runtime::error_chain(&error), "an outgoing HTTP connection failed");
        }
    });
    Ok(sender)
}

/// Sends one request, and returns the response as soon as its headers arrive.
pub async fn send<B: RequestBody>(stream: impl Stream, request: Request<B>) -> hyper::Result<Response<Incoming>> {
    handshake(stream).await?.send_request(request).await
}

/// Sends one request and passes the response to `read`. It spawns no task, so the connection closes with the call.
pub async fn exchange<F: Future>(
    stream: impl Stream,
    request: Request<Full<Bytes>>,
    read: impl FnOnce(Response<Incoming>) -> F,
) -> hyper::Result<F::Output> {
    let (mut sender, connection) = Builder::new().handshake(TokioIo::new(stream)).await?;
    let mut receive = std::pin::pin!(async {
        let response = sender.send_request(request).await?;
        Ok::<_, hyper::Error>(read(response).await)
    });
    let connection_error = tokio::select! {
        biased;
        result = &mut receive => return result,
        result = connection => result.err(),
    };
    // The connection has closed, but the response may already be buffered.
    receive.await.map_err(|error| connection_error.unwrap_or(error))
}

/// Sends one request and reads the whole response. Fails with [`http_body_util::LengthLimitError`] if its body is larger
/// than `max_bytes`.
pub async fn fetch(
    stream: impl Stream,
    request: Request<Full<Bytes>>,
    max_bytes: usize,
) -> Result<Response<Bytes>, BoxError> {
    let read = |response: Response<Incoming>| async move {
        let (head, body) = response.into_parts();
        let body = Limited::new(body, max_bytes).collect().await;
        body.map(|body| Response::from_parts(head, body.to_bytes()))
    };
    exchange(stream, request, read).await?
}
