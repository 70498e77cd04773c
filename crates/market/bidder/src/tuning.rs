//! The limits and intervals of a running bidder that have no flag.

use crate::Bidder;
use market_protocol::bidder;
use market_protocol::records::Heartbeat;
use std::sync::Arc;
use std::time::Duration;

/// A field that is `None` has its default.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tuning {
    /// The time between two heartbeats.
    pub heartbeat_interval: Option<Duration>,
    /// The maximum number of bids that await an accept.
    pub max_open_bids: Option<usize>,
}

impl Bidder {
    /// Replaces the tuning. It applies from the next bid and the next heartbeat.
    pub async fn tune(&self, tuning: Tuning) {
        let _guard = self.update_lock.lock().await;
        let mut options = Arc::unwrap_or_clone(self.bids.role().options());
        let defaults = bidder::Options::new(options.capacity, String::new());
        options.max_open_bids = tuning.max_open_bids.unwrap_or(defaults.max_open_bids);
        self.bids.role().set_options(options);
        self.tuning.send_replace(tuning);
    }

    pub(crate) fn heartbeat_interval(&self) -> Duration {
        self.tuning.borrow().heartbeat_interval.unwrap_or(Heartbeat::INTERVAL.unsigned_abs())
    }
}
