//! Time that nobody can set: what has passed is told by the host's boot clock, never by the time of day.

use idunn_runtime::Digest;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A moment, as the host saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Time {
    /// The boot it was in: the digest of the kernel's boot id.
    pub boot: Digest,
    /// Milliseconds since that boot, sleep included (`CLOCK_BOOTTIME`).
    pub up_millis: u64,
    /// Milliseconds since 1970, for people to read. Decisions do not look at it.
    pub unix_millis: u64,
}

impl Time {
    /// How much time has passed since `earlier`, at least.
    ///
    /// Of a moment before the last boot it is only known that it is longer ago than the boot. So a deadline may come
    /// late by its own length after a reboot, but never early, whatever is done to the time of day.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Duration {
        let start = if self.boot == earlier.boot { earlier.up_millis } else { 0 };
        Duration::from_millis(self.up_millis.saturating_sub(start))
    }
}
