//! Forwards one HTTP request over a dedicated connection, with support for streaming and protocol upgrades.

use super::tunnel::StreamGuard;
use crate::http_util::headers;
use apimachinery::status::ApiError;
use bytes::Bytes;
use controller_runtime::{Body, BoxError};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, BodyStream, Empty, StreamBody};
use hyper::client::conn::http1;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

const COPY_BUFFER_BYTES: usize = 16 * 1024;

/// The error for an unreachable backend. The message matches kube-apiserver.
pub(crate) fn unreachable(message: impl std::fmt::Display) -> ApiError {
    ApiError::unavailable(format!("error trying to reach service: {message}"))
}

/// Sends a request and returns the response. After a protocol upgrade, copies data in both directions until the
/// connection closes or has no traffic for `idle_timeout`. `stream_guard` is dropped when the exchange ends.
pub(crate) async fn forward(
    connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    mut request: Request<Body>,
    idle_timeout: Duration,
    stream_guard: Option<StreamGuard>,
) -> Result<Response<Body>, ApiError> {
    headers::remove_hop_by_hop(request.headers_mut());
    let client = headers::upgrade_protocol(request.headers()).map(|_| hyper::upgrade::on(&mut request));
    let to_api_error = |error: hyper::Error| unreachable(runtime::error_chain(&error));
    let (mut sender, connection) = http1::handshake(TokioIo::new(connection)).await.map_err(to_api_error)?;
    // The task exits when the response is complete or dropped.
    runtime::spawn(connection.with_upgrades());
    let mut response = sender.send_request(request).await.map_err(to_api_error)?;
    headers::remove_hop_by_hop(response.headers_mut());
    headers::remove_console_set_cookies(response.headers_mut());
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let client = client.ok_or_else(|| unreachable("the backend switched protocols without an upgrade request"))?;
        let backend = hyper::upgrade::on(&mut response);
        runtime::spawn(async move {
            let _stream_guard = stream_guard;
            if let Err(error) = relay_upgraded(client, backend, idle_timeout).await {
                tracing::debug!(error = runtime::error_chain(&*error), "upgraded connection failed");
            }
        });
        return Ok(response.map(|_| Empty::<Bytes>::new().map_err(|never| match never {}).boxed_unsync()));
    }
    // Hide the body's size, because the filters assume that a body of known size is already in memory.
    Ok(response.map(|body| StreamBody::new(BodyStream::new(hold_until_end(body, stream_guard))).boxed_unsync()))
}

/// Returns a body that owns `guard`.
pub(crate) fn hold_until_end(body: hyper::body::Incoming, guard: impl Send + 'static) -> Body {
    Body::new(body.map_err(move |error| {
        let _owned_by_closure = &guard;
        BoxError::from(error)
    }))
}

async fn relay_upgraded(client: OnUpgrade, backend: OnUpgrade, idle_timeout: Duration) -> Result<(), BoxError> {
    let (client, backend) = (TokioIo::new(client.await?), TokioIo::new(backend.await?));
    let (from_client, to_client) = tokio::io::split(client);
    let (from_backend, to_backend) = tokio::io::split(backend);
    let chunks_copied = AtomicU64::new(0);
    let copy_both_ways = async {
        tokio::try_join!(copy(from_client, to_backend, &chunks_copied), copy(from_backend, to_client, &chunks_copied))
            .map(|_| ())
    };
    let idle_timer = async {
        let mut previous_count = 0;
        loop {
            tokio::time::sleep(idle_timeout).await;
            let count = chunks_copied.load(Ordering::Relaxed);
            if count == previous_count {
                return;
            }
            previous_count = count;
        }
    };
    tokio::select! {
        result = copy_both_ways => Ok(result?),
        () = idle_timer => Err("idle for too long".into()),
    }
}

async fn copy(
    mut reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
    chunks_copied: &AtomicU64,
) -> io::Result<()> {
    let mut buffer = vec![0; COPY_BUFFER_BYTES];
    loop {
        let length = reader.read(&mut buffer).await?;
        if length == 0 {
            return writer.shutdown().await;
        }
        writer.write_all(&buffer[..length]).await?;
        writer.flush().await?;
        chunks_copied.fetch_add(1, Ordering::Relaxed);
    }
}
