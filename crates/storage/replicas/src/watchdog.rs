//! Stops the heartbeats of a replica that cannot serve its shards.
//!
//! The coordinator has its own thread and connection, so its heartbeats do not show that the rest of the process works.
//! A task of the main runtime shows that by reading from the store that the tenants use.

use crate::keys;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use store::Store;
use tokio::time::{Instant, sleep};

/// An overloaded replica must keep its shards, because a failover would add to the load of the others.
pub(crate) const HANG_TIMEOUT: Duration = Duration::from_secs(60);
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// A longer time between two checks means that the whole process was frozen.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The part of the watchdog that runs on the main runtime.
#[derive(Default)]
pub(crate) struct Probe {
    has_succeeded: AtomicBool,
}

impl Probe {
    /// Reads from `store` periodically. It never returns.
    pub(crate) async fn run(&self, store: &dyn Store) {
        let key = keys::TABLE;
        loop {
            sleep(PROBE_INTERVAL).await;
            if store.get(&key, None).await.is_ok() {
                self.has_succeeded.store(true, Ordering::Relaxed);
            }
        }
    }
}

pub(crate) struct Watchdog {
    probe: Arc<Probe>,
    checked_at: Instant,
    /// For how long the replica has had a lease without a successful probe.
    silence: Duration,
}

impl Watchdog {
    pub(crate) fn new(probe: Arc<Probe>) -> Self {
        Self { probe, checked_at: Instant::now(), silence: Duration::ZERO }
    }

    /// Returns whether the heartbeats must stop. Time without a lease does not count, because the store may be down.
    pub(crate) fn check_for_hang(&mut self, has_lease: bool) -> bool {
        let now = Instant::now();
        let elapsed = now - std::mem::replace(&mut self.checked_at, now);
        let was_hung = self.silence >= HANG_TIMEOUT;
        if self.probe.has_succeeded.swap(false, Ordering::Relaxed) {
            self.silence = Duration::ZERO;
        } else if has_lease {
            self.silence += elapsed.min(MAX_CHECK_INTERVAL);
        }
        let is_hung = self.silence >= HANG_TIMEOUT;
        if is_hung && !was_hung {
            tracing::error!("this replica has not completed a read for {HANG_TIMEOUT:?}; letting its lease expire");
        }
        is_hung
    }
}
