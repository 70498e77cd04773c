//! Forwards a request as HTTP/1.1 over a stream. Bodies are not buffered, and a WebSocket passes byte for byte.

use super::respond::{Failure, Request, Response};
use super::subscribers::Call;
use crate::frame::Frame;
use crate::headers;
use crate::stream::{self, CHUNK_BYTES, Progress, WINDOW_BYTES};
use http::{StatusCode, Version, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use runtime::BoxError;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::DuplexStream;
use transport::{http1, proxy};

/// The size of the buffers towards the subscriber, which limits a response's headers.
const BUFFER_BYTES: usize = 64 << 10;

/// Returns the subscriber's response as soon as its headers arrive. An upload in progress extends the `timeout`.
pub(super) async fn forward(
    call: Call,
    mut request: Request,
    is_websocket: bool,
    timeout: Duration,
) -> Result<Response, Failure> {
    let visitor_upgrade = is_websocket.then(|| hyper::upgrade::on(&mut request));
    if is_websocket {
        headers::add_websocket_upgrade(request.headers_mut());
    }
    *request.version_mut() = Version::HTTP_11;
    *request.uri_mut() = request.uri().path_and_query().cloned().map(Into::into).unwrap_or_default();

    let progress = Arc::new(Progress::new());
    let connection = open_stream(call, progress.clone())?;
    let mut response = tokio::select! {
        response = send(connection, request) => response.map_err(|error| match progress.failure() {
            Some(reason) => Failure::relay(reason),
            None => Failure::relay(format!("the published server sent no valid HTTP response: {error}")),
        })?,
        () = progress.idle_for(timeout) => return Err(Failure::timeout(timeout)),
    };
    *response.version_mut() = Version::HTTP_11;

    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let visitor = visitor_upgrade.ok_or_else(|| Failure::relay("the published server switched protocols"))?;
        runtime::spawn(proxy::copy_upgraded(visitor, hyper::upgrade::on(&mut response), stream::IDLE_TIMEOUT));
    }
    let is_delimited =
        [header::CONTENT_LENGTH, header::TRANSFER_ENCODING].iter().any(|name| response.headers().contains_key(name));
    // A body that ends with its connection must not appear complete if the stream has failed.
    let check_end = async move { progress.failure().map(|reason| Err(BoxError::from(reason))) };
    Ok(response.map(|body| match body.map_err(BoxError::from) {
        body if is_delimited => body.boxed_unsync(),
        body => body.with_trailers(check_end).boxed_unsync(),
    }))
}

/// Returns a connection to the subscriber's local server. Dropping it closes the stream and ends the call.
fn open_stream(call: Call, progress: Arc<Progress>) -> Result<DuplexStream, Failure> {
    let channel = call.open_channel(WINDOW_BYTES)?;
    let (near, far) = tokio::io::duplex(CHUNK_BYTES);
    runtime::spawn(async move {
        channel.send(&Frame::StreamOpen { subscription_id: channel.id() }).await;
        stream::pump(channel, Box::new(far), &progress).await;
        drop(call);
    });
    Ok(near)
}

async fn send(connection: DuplexStream, request: Request) -> hyper::Result<http::Response<Incoming>> {
    let mut builder = hyper::client::conn::http1::Builder::new();
    http1::handshake_with(builder.max_buf_size(BUFFER_BYTES), connection).await?.send_request(request).await
}
