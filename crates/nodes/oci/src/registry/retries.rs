//! The delays between the attempts of one request or transfer.

use std::time::Duration;

use runtime::{Backoff, BackoffOptions};

use super::Client;
use crate::{Error, ImageOptions};

/// Maximum fraction that is randomly taken off a delay, so that pulls which fail together do not retry together.
const JITTER: f64 = 0.5;

pub(super) struct Retries<'a> {
    client: Client<'a>,
    /// The number of retries that have been used.
    pub(super) count: u32,
}

impl<'a> Retries<'a> {
    pub(super) fn new(client: Client<'a>) -> Self {
        Self { client, count: 0 }
    }

    /// Returns the delay before the next attempt, or `None` if there is none. `requested` is that of `Retry-After`.
    pub(super) fn next_delay(&self, requested: Duration) -> Option<Duration> {
        next_delay(self.client.options, self.count, requested)
    }

    /// Reports `error`, and waits.
    pub(super) async fn wait(&mut self, error: &Error, delay: Duration) {
        (self.client.warn)(format!("{}; retrying in {delay:.1?}", runtime::error_chain(error)));
        tokio::time::sleep(delay).await;
        self.count += 1;
    }

    /// Waits for the next attempt, or returns the error if there is none.
    pub(super) async fn back_off(&mut self, error: Error) -> Result<(), Error> {
        let Some(delay) = self.next_delay(Duration::ZERO) else { return Err(error) };
        self.wait(&error, delay).await;
        Ok(())
    }

    /// Like [`Self::back_off`] after a failed connection, unless its cause is permanent. Returns any other error.
    pub(super) async fn reconnect(&mut self, error: Error) -> Result<(), Error> {
        let may_reconnect = matches!(error, Error::Connection { .. }) && error.is_registry_unavailable();
        if may_reconnect { self.back_off(error).await } else { Err(error) }
    }
}

fn next_delay(options: &ImageOptions, count: u32, requested: Duration) -> Option<Duration> {
    let delay = options.retry_delay.saturating_mul(2_u32.saturating_pow(count));
    if count >= options.retries || delay.max(requested) > options.max_retry_delay {
        return None;
    }
    let mut backoff = Backoff::new(BackoffOptions { jitter: JITTER, ..BackoffOptions::constant(delay) });
    Some(requested.saturating_add(backoff.next_delay()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn delays_double_vary_and_follow_the_requested_one() {
        let options = ImageOptions::default();
        for (count, requested_seconds, expected_millis) in [(0, 0, 250..=500), (3, 0, 2000..=4000), (0, 7, 7250..=7500)]
        {
            let next = || next_delay(&options, count, Duration::from_secs(requested_seconds)).unwrap().as_millis();
            let delays: BTreeSet<u128> = std::iter::repeat_with(next).take(100).collect();
            assert!(delays.len() > 1 && delays.iter().all(|delay| expected_millis.contains(delay)), "{delays:?}");
        }
        assert_eq!(next_delay(&options, 4, Duration::ZERO), None);
        assert_eq!(next_delay(&options, 0, Duration::from_secs(61)), None);
    }
}
