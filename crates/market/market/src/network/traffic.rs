//! Limits the bytes that are received from event streams.
//!
//! The firehose of the public network carries megabytes a second, and a Jetstream sends the identity events of all
//! accounts. A party that can do without a stream therefore follows it only until it has used an hourly allowance.

use crate::Source;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

const WINDOW: Duration = Duration::from_secs(3600);
/// The allowance of a requester, per stream. Its market and Infra connections share it.
pub(crate) const REQUESTER_BYTES_PER_HOUR: usize = 256 << 10;
/// The allowance of a bidder, per firehose. It covers a relay that carries only the market.
pub(crate) const BIDDER_BYTES_PER_HOUR: usize = 64 << 20;

/// The meters of the configured streams, and of the accounts that follow their own.
#[derive(Default)]
pub(crate) struct Traffic(Mutex<HashMap<String, Meter>>);

impl Traffic {
    pub(crate) fn meter(&self, source: &Source) -> Meter {
        self.named_meter(source.to_string())
    }

    /// Also evicts the meters that are unused and whose hour has ended.
    pub(crate) fn account_meter(&self, account: &str) -> Meter {
        self.0.lock().retain(|_, meter| meter.0.sender_count() > 1 || Instant::now() < meter.0.borrow().end);
        self.named_meter(format!("account {account}"))
    }

    fn named_meter(&self, name: String) -> Meter {
        let new_meter = || Meter(watch::Sender::new(Window::new()));
        self.0.lock().entry(name).or_insert_with(new_meter).clone()
    }
}

/// Counts the bytes from one stream, over all connections.
#[derive(Clone)]
pub(crate) struct Meter(watch::Sender<Window>);

#[derive(Clone, Copy)]
struct Window {
    end: Instant,
    bytes: usize,
}

impl Window {
    fn new() -> Self {
        Self { end: Instant::now() + WINDOW, bytes: 0 }
    }

    fn exceeds(&self, allowance: usize) -> bool {
        self.bytes > allowance && Instant::now() < self.end
    }
}

impl Meter {
    pub(crate) fn record(&self, bytes: usize) {
        self.0.send_modify(|window| {
            if Instant::now() >= window.end {
                *window = Window::new();
            }
            window.bytes = window.bytes.saturating_add(bytes);
        });
    }

    /// Starts a new hour.
    pub(crate) fn reset(&self) {
        self.0.send_replace(Window::new());
    }

    /// Starts a new hour unless the allowance is used up, so that a party's own work does not pause a quiet stream.
    pub(crate) fn renew(&self, allowance: usize) {
        let is_exceeded = self.0.borrow().exceeds(allowance);
        if !is_exceeded {
            self.reset();
        }
    }

    pub(crate) async fn wait_until_exceeded(&self, allowance: usize) {
        // The channel cannot close, because `self` holds its sender.
        let _ = self.0.subscribe().wait_for(|window| window.exceeds(allowance)).await;
    }

    pub(crate) async fn wait_until_allowed(&self, allowance: usize) {
        let mut changes = self.0.subscribe();
        loop {
            let window = *changes.borrow_and_update();
            if !window.exceeds(allowance) {
                return;
            }
            let _ = timeout_at(window.end, changes.changed()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_endless_stream_delivers_one_allowance_an_hour() {
        let meter = Meter(watch::Sender::new(Window::new()));
        let mut received = 0;
        let follow = async {
            loop {
                meter.wait_until_allowed(REQUESTER_BYTES_PER_HOUR).await;
                meter.record(1024);
                received += 1024;
            }
        };
        let _: Result<(), _> = tokio::time::timeout(WINDOW * 24 - Duration::from_secs(1), follow).await;
        assert_eq!(received, 24 * (REQUESTER_BYTES_PER_HOUR + 1024));
    }

    #[tokio::test(start_paused = true)]
    async fn a_renewal_does_not_end_a_pause_but_a_reset_does() {
        let meter = Meter(watch::Sender::new(Window::new()));
        let is_paused = || meter.0.borrow().exceeds(10);
        meter.record(8);
        meter.renew(10);
        meter.record(8);
        assert!(!is_paused());
        meter.record(8);
        meter.renew(10);
        assert!(is_paused());
        meter.reset();
        assert!(!is_paused());
    }
}
