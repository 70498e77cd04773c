//! Forwards one HTTP request over a dedicated connection, with support for streaming and protocol upgrades.

use super::tunnel::StreamGuard;
use crate::http_util::headers;
use apimachinery::status::ApiError;
use bytes::Bytes;
use controller_runtime::{Body, BoxError};
use http::{Request, Response, StatusCode, Version};
use http_body_util::{BodyExt as _, BodyStream, Empty, StreamBody};
use hyper::upgrade::OnUpgrade;
use std::time::Duration;
use transport::tcp::{OptionalCloseNotify, ResetSwitch, Stream, copy_with_resets};
use transport::{http1, proxy};

/// The error for an unreachable backend. The message matches kube-apiserver.
pub(crate) fn unreachable(message: impl std::fmt::Display) -> ApiError {
    ApiError::unavailable(format!("error trying to reach service: {message}"))
}

/// Sends a request and returns the response. After a protocol upgrade, copies data in both directions until the
/// connection closes or has no traffic for `idle_timeout`. `stream_guard` is dropped when the exchange ends.
pub(crate) async fn forward(
    connection: impl Stream,
    mut request: Request<Body>,
    idle_timeout: Duration,
    stream_guard: Option<StreamGuard>,
) -> Result<Response<Body>, ApiError> {
    headers::remove_hop_by_hop(request.headers_mut());
    let client = headers::upgrade_protocol(request.headers()).map(|_| hyper::upgrade::on(&mut request));
    let reset_switch = request.extensions_mut().remove::<ResetSwitch>();
    let to_api_error = |error: hyper::Error| unreachable(runtime::error_chain(&error));
    let mut response = http1::send(connection, request).await.map_err(to_api_error)?;
    // An HTTP/1.0 response has no chunks, so the client could not detect an incomplete body.
    *response.version_mut() = Version::HTTP_11;
    headers::remove_hop_by_hop(response.headers_mut());
    headers::remove_console_set_cookies(response.headers_mut());
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let client = client.ok_or_else(|| unreachable("the backend switched protocols without an upgrade request"))?;
        let backend = hyper::upgrade::on(&mut response);
        runtime::spawn(async move {
            let _stream_guard = stream_guard;
            if let Err(error) = copy_upgraded(client, backend, reset_switch, idle_timeout).await {
                tracing::debug!(error = runtime::error_chain(&*error), "upgraded connection failed");
            }
        });
        return Ok(response.map(|_| Empty::<Bytes>::new().map_err(|never| match never {}).boxed_unsync()));
    }
    // Hide the body's size, because the filters assume that a body of known size is already in memory.
    Ok(response.map(|body| StreamBody::new(BodyStream::new(hold_until_end(body, stream_guard))).boxed_unsync()))
}

/// Passes on a reset of either side. Replicas, Pods and clients may all end TLS normally without `close_notify`.
async fn copy_upgraded(
    client: OnUpgrade,
    backend: OnUpgrade,
    client_reset: Option<ResetSwitch>,
    idle_timeout: Duration,
) -> Result<(), BoxError> {
    let (client, backend) = proxy::upgraded(client, backend).await?;
    if let Some(client_reset) = client_reset {
        client_reset.enable();
    }
    Ok(copy_with_resets(OptionalCloseNotify(client), OptionalCloseNotify(backend), idle_timeout).await?)
}

/// Returns a body that owns `guard`.
pub(crate) fn hold_until_end(body: hyper::body::Incoming, guard: impl Send + 'static) -> Body {
    Body::new(body.map_err(move |error| {
        let _owned_by_closure = &guard;
        BoxError::from(error)
    }))
}
