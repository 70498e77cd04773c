//! Sends a request again if it gets no response in the time that requests of its size have needed.
//!
//! The first attempt continues beside the repetition, and the first response counts. A timeout that is too short for a
//! slow link therefore costs traffic, but fails no request. All requests to a repository are idempotent.

use async_trait::async_trait;
use futures_util::future::{BoxFuture, pending};
use futures_util::{FutureExt, TryStreamExt};
use object_store::client::{HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// AWS advises repeating a small request after this time.
const MIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The ratio of a timeout to the usual duration. The sizes in one class differ by a factor of up to 2.
const TIMEOUT_FACTOR: u32 = 3;
const SIZE_CLASS_BYTES: usize = 64 << 10;
/// The rate that is assumed until a request of the same size class has succeeded.
const ASSUMED_BYTES_PER_SECOND: usize = 1 << 20;
/// A request fails after this time without a response, plus the time of its upload at the lowest rate.
const MIN_LIMIT: Duration = Duration::from_secs(60);
/// At this rate, a pack takes less than the 15 minutes for which a signature is valid.
const LOWEST_BYTES_PER_SECOND: usize = 10 << 10;

#[derive(Debug)]
pub(super) struct Timeouts {
    client: HttpClient,
    /// The usual time until a response, by size class. It rises at once, and falls gradually.
    durations: Mutex<HashMap<usize, Duration>>,
}

impl Timeouts {
    pub(super) fn new(client: HttpClient) -> Self {
        Self { client, durations: Mutex::default() }
    }

    /// Returns the time after which a request with a body of this size is first repeated.
    fn timeout(&self, size: usize) -> Duration {
        let usual = self.durations.lock().get(&size_class(size)).copied();
        match usual {
            Some(duration) => MIN_TIMEOUT.max(duration * TIMEOUT_FACTOR),
            None => MIN_TIMEOUT + transfer_time(size, ASSUMED_BYTES_PER_SECOND),
        }
    }

    fn record(&self, size: usize, duration: Duration) {
        let mut durations = self.durations.lock();
        let usual = durations.entry(size_class(size)).or_insert(duration);
        *usual = duration.max((*usual + duration) / 2);
    }

    /// Reads the whole response, and raises `received_bytes` to the length that it has read.
    async fn attempt(&self, request: HttpRequest, received_bytes: &AtomicUsize) -> Result<HttpResponse, HttpError> {
        let size = request.body().content_length();
        let started_at = Instant::now();
        let (parts, body) = self.client.execute(request).await?.into_parts();
        if parts.status.is_success() {
            self.record(size, started_at.elapsed());
        }
        // The S3 client repeats a request after an error of this kind.
        let interrupted = |error: HttpError| HttpError::new(HttpErrorKind::Interrupted, error);
        let mut chunks = body.bytes_stream();
        let mut content = Vec::<u8>::new();
        while let Some(chunk) = chunks.try_next().await.map_err(interrupted)? {
            content.extend_from_slice(&chunk);
            received_bytes.fetch_max(content.len(), Ordering::Relaxed);
        }
        Ok(HttpResponse::from_parts(parts, content.into()))
    }
}

#[async_trait]
impl HttpService for Timeouts {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let size = request.body().content_length();
        let limit = MIN_LIMIT + transfer_time(size, LOWEST_BYTES_PER_SECOND);
        let received_bytes = AtomicUsize::new(0);
        let mut first = self.attempt(request.clone(), &received_bytes).boxed();
        let mut repetition: BoxFuture<'_, Result<HttpResponse, HttpError>> = pending().boxed();
        let mut timeout = self.timeout(size);
        // A sum of timeouts does not count the time in which the caller has not polled the request.
        let mut waited = Duration::ZERO;
        loop {
            let received_before = received_bytes.load(Ordering::Relaxed);
            tokio::select! {
                biased;
                result = &mut first => return result,
                result = &mut repetition => return result,
                () = sleep(timeout.min(limit - waited)) => {}
            }
            if received_bytes.load(Ordering::Relaxed) > received_before {
                waited = Duration::ZERO;
                continue;
            }
            waited += timeout;
            if waited >= limit {
                let message = format!("the storage did not respond in {} s", limit.as_secs());
                return Err(HttpError::new_boxed(HttpErrorKind::Timeout, message.into()));
            }
            repetition = self.attempt(request.clone(), &received_bytes).boxed();
            timeout *= 2;
        }
    }
}

fn size_class(size: usize) -> usize {
    (size / SIZE_CLASS_BYTES).next_power_of_two()
}

fn transfer_time(size: usize, bytes_per_second: usize) -> Duration {
    Duration::from_secs((size / bytes_per_second) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;
    use std::sync::Arc;

    const PACK: usize = 8 << 20;
    const NEVER: u64 = 86_400;

    /// The number of seconds that each of the next attempts takes.
    #[derive(Clone, Debug, Default)]
    struct Delays(Arc<Mutex<VecDeque<u64>>>);

    #[async_trait]
    impl HttpService for Delays {
        async fn call(&self, _: HttpRequest) -> Result<HttpResponse, HttpError> {
            let seconds = self.0.lock().pop_front().expect("the request was repeated too often");
            sleep(Duration::from_secs(seconds)).await;
            Ok(HttpResponse::new("content".to_owned().into()))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_hangs_is_repeated_and_a_slow_one_completes() {
        let delays = Delays::default();
        let timeouts = Timeouts::new(HttpClient::new(delays.clone()));
        // Each request follows the previous one on the same client.
        for (size, attempts, expected) in [
            (100, &[NEVER, 0][..], Ok(2)),
            (100, &[NEVER, NEVER, 0], Ok(6)),
            (100, &[NEVER; 5], Err(60)),
            // The timeout of a pack adapts to a fast link.
            (PACK, &[NEVER, 1], Ok(11)),
            (PACK, &[NEVER, 1], Ok(4)),
            // On a slow link, only the first pack is sent more than once. Small requests keep their timeout.
            (PACK, &[500; 8], Ok(500)),
            (PACK, &[500], Ok(500)),
            (100, &[NEVER, 0], Ok(2)),
        ] {
            delays.0.lock().extend(attempts);
            let started_at = Instant::now();
            let result = timeouts.call(HttpRequest::new(vec![0_u8; size].into())).await;
            let seconds = started_at.elapsed().as_secs();
            match result {
                Ok(response) => {
                    assert_eq!(Ok(seconds), expected, "{attempts:?}");
                    assert_eq!(response.into_body().bytes().await.unwrap(), "content");
                }
                Err(error) => assert_eq!((Err(seconds), error.kind()), (expected, HttpErrorKind::Timeout)),
            }
            assert!(delays.0.lock().is_empty(), "{attempts:?}");
        }
    }
}
