//! Corrects the system clock of a resumed node with the time in the API server's responses.
//!
//! The server reads its clock between the request and the response. If its time is outside that interval, the node's clock
//! moves by the distance to the interval. A slow response therefore never makes the clock worse, and the remaining error is
//! at most the round trip.

use crate::suspension;
use controller_runtime::{BoxError, Transport};
use http_body_util::BodyExt;
use jiff::{SignedDuration, Timestamp};
use rustix::time::{ClockId, Timespec, clock_settime};
use std::sync::Arc;
use std::time::Duration;

/// A round trip of at most this length ends the correction.
const MAX_ROUND_TRIP: SignedDuration = SignedDuration::from_millis(50);
/// The server rounds its time down to this unit.
const SERVER_TIME_UNIT: SignedDuration = SignedDuration::from_millis(1);
const MAX_ATTEMPTS: usize = 40;
const RETRY_DELAY: Duration = Duration::from_millis(250);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The times of one request.
#[derive(Clone, Copy, Debug)]
struct Sample {
    sent_at: Timestamp,
    server_time: Timestamp,
    received_at: Timestamp,
}

impl Sample {
    /// The smallest step of the node's clock that makes it agree with the server's.
    fn correction(self) -> SignedDuration {
        let lag = self.server_time.duration_since(self.received_at);
        let lead = self.sent_at.duration_since(self.server_time) - SERVER_TIME_UNIT;
        if lag.is_positive() {
            lag
        } else if lead.is_positive() {
            -lead
        } else {
            SignedDuration::ZERO
        }
    }

    fn is_precise(self) -> bool {
        (SignedDuration::ZERO..=MAX_ROUND_TRIP).contains(&self.received_at.duration_since(self.sent_at))
    }
}

/// Corrects the clock after each resume. Never returns.
pub(crate) async fn correct_after_resumes(transport: Arc<dyn Transport>, cluster: String) {
    let path = format!("/clusters/{cluster}/livez/ping");
    let mut next_resume = suspension::next_resume();
    loop {
        next_resume.await;
        next_resume = suspension::next_resume();
        tokio::time::sleep(suspension::CATCH_UP_DELAY).await;
        if let Err(error) = correct(&*transport, &path, step_clock).await {
            tracing::warn!(error = runtime::error_chain(&*error), "cannot correct the clock after the resume");
        }
    }
}

/// Calls `step` with the correction of each sample, until one is precise. The first one includes a TLS handshake.
async fn correct(
    transport: &dyn Transport,
    path: &str,
    mut step: impl FnMut(SignedDuration) -> Result<(), BoxError>,
) -> Result<(), BoxError> {
    let mut last_error: BoxError = "the server's responses take too long for a precise time".into();
    for _ in 0..MAX_ATTEMPTS {
        match tokio::time::timeout(REQUEST_TIMEOUT, measure(transport, path)).await {
            Ok(Ok(sample)) => {
                step(sample.correction())?;
                if sample.is_precise() {
                    return Ok(());
                }
            }
            Ok(Err(error)) => last_error = error,
            Err(elapsed) => last_error = elapsed.into(),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Err(last_error)
}

async fn measure(transport: &dyn Transport, path: &str) -> Result<Sample, BoxError> {
    let request = http::Request::get(path).body(bytes::Bytes::new())?;
    let sent_at = Timestamp::now();
    let response = transport.send(request).await?;
    let received_at = Timestamp::now();
    let (head, body) = response.into_parts();
    // An unread body would close a connection of HTTP/1.
    body.collect().await?;
    if !head.status.is_success() {
        return Err(format!("the server responded with {}", head.status).into());
    }
    let header = head.headers.get(node_api::SERVER_TIME_HEADER).ok_or("the response lacks the server's time")?;
    let server_time = Timestamp::from_millisecond(header.to_str()?.parse()?)?;
    Ok(Sample { sent_at, server_time, received_at })
}

fn step_clock(correction: SignedDuration) -> Result<(), BoxError> {
    if correction.is_zero() {
        return Ok(());
    }
    let since_epoch = Duration::try_from(Timestamp::now().checked_add(correction)?.as_duration())?;
    Ok(clock_settime(ClockId::Realtime, Timespec::try_from(since_epoch)?)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use controller_runtime::Body;

    #[test]
    fn the_clock_moves_only_by_its_certain_error() {
        let at = |milliseconds| Timestamp::from_millisecond(milliseconds).unwrap();
        for (sent_at, server_time, received_at, correction, is_precise) in [
            (1000, 2210, 1020, 1190, true),
            (1000, 509, 1020, -490, true),
            (1000, 1010, 1020, 0, true),
            (1000, 2500, 1900, 600, false),
            // The node was suspended before it read the response.
            (1000, 1010, 9_000_000, 0, false),
        ] {
            let sample = Sample { sent_at: at(sent_at), server_time: at(server_time), received_at: at(received_at) };
            assert_eq!(sample.correction(), SignedDuration::from_millis(correction), "{sample:?}");
            assert_eq!(sample.is_precise(), is_precise, "{sample:?}");
        }
    }

    /// A server whose clock is ahead by this much.
    struct Server(parking_lot::Mutex<SignedDuration>);

    #[async_trait::async_trait]
    impl Transport for Server {
        async fn send(&self, _: http::Request<bytes::Bytes>) -> Result<http::Response<Body>, BoxError> {
            let time = Timestamp::now() + *self.0.lock();
            let response = http::Response::builder().header(node_api::SERVER_TIME_HEADER, time.as_millisecond());
            Ok(response.body(Body::default())?)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_lag_and_a_lead_are_removed() {
        for milliseconds in [1200, -500] {
            let server = Server(parking_lot::Mutex::new(SignedDuration::from_millis(milliseconds)));
            let step = |correction: SignedDuration| -> Result<(), BoxError> {
                *server.0.lock() -= correction;
                Ok(())
            };
            correct(&server, "/livez/ping", step).await.unwrap();
            let error = server.0.lock().abs();
            assert!(error <= MAX_ROUND_TRIP + SERVER_TIME_UNIT, "{error:?} remain of {milliseconds} ms");
        }
    }
}
