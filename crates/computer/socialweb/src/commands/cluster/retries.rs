//! Repeats the requests that the API server has not received, or refuses with 429 and `Retry-After`.

use crate::remote::retry_connect;
use async_trait::async_trait;
use bytes::Bytes;
use controller_runtime::{Body, BoxError, HttpTransportError, Transport};
use http::{Request, Response, StatusCode, header};
use std::time::Duration;
use tokio::time::Instant;

/// Shorter than the client's timeout, so that the user sees the server's reason.
const RETRY_PERIOD: Duration = Duration::from_secs(20);

pub(super) struct RetryingTransport<T>(pub(super) T);

#[async_trait]
impl<T: Transport> Transport for RetryingTransport<T> {
    async fn send(&self, request: Request<Bytes>) -> Result<Response<Body>, BoxError> {
        let started_at = Instant::now();
        loop {
            let is_unsent = |error: &BoxError| matches!(error.downcast_ref(), Some(HttpTransportError::Connect { .. }));
            let response = retry_connect(|| self.0.send(request.clone()), is_unsent).await?;
            let Some(delay) = requested_delay(&response) else { return Ok(response) };
            if started_at.elapsed() + delay > RETRY_PERIOD {
                return Ok(response);
            }
            drop(response);
            tokio::time::sleep(delay).await;
        }
    }
}

fn requested_delay(response: &Response<Body>) -> Option<Duration> {
    if response.status() != StatusCode::TOO_MANY_REQUESTS {
        return None;
    }
    let seconds: u32 = response.headers().get(header::RETRY_AFTER)?.to_str().ok()?.parse().ok()?;
    Some(Duration::from_secs(seconds.max(1).into()))
}

// Only the Unix builds enable the paused clock of tokio.
#[cfg(all(test, unix))]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// Refuses the first three requests.
    struct BusyServer {
        status: u16,
        retry_after: &'static str,
        requests: AtomicUsize,
    }

    #[async_trait]
    impl Transport for BusyServer {
        async fn send(&self, request: Request<Bytes>) -> Result<Response<Body>, BoxError> {
            assert_eq!(request.body(), "object");
            let status = if self.requests.fetch_add(1, Ordering::Relaxed) < 3 { self.status } else { 200 };
            Ok(Response::builder().status(status).header(header::RETRY_AFTER, self.retry_after).body(Body::default())?)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_429_with_a_delay_is_repeated_for_a_limited_time() {
        for (status, retry_after, expected) in
            [(429, "2", (200, 4)), (429, "15", (429, 2)), (429, "", (429, 1)), (503, "2", (503, 1))]
        {
            let transport = RetryingTransport(BusyServer { status, retry_after, requests: AtomicUsize::new(0) });
            let response = transport.send(Request::new(Bytes::from_static(b"object"))).await.unwrap();
            assert_eq!((response.status().as_u16(), transport.0.requests.into_inner()), expected);
        }
    }
}
