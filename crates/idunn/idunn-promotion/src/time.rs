//! Monotonic timestamps. Elapsed time is measured with the host's boot clock, never with the wall clock.

use idunn_runtime::Digest;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A timestamp that stays meaningful across reboots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Time {
    /// The digest of the kernel's boot ID.
    pub boot: Digest,
    /// Milliseconds since that boot, sleep included (`CLOCK_BOOTTIME`).
    pub up_millis: u64,
    /// Unix time in milliseconds, for display only.
    pub unix_millis: u64,
}

impl Time {
    /// Returns a lower bound on the time elapsed since `earlier`.
    ///
    /// If `earlier` is from a previous boot, this is the current uptime. A timeout therefore starts over after a
    /// reboot, and never expires early.
    pub fn since(&self, earlier: &Self) -> Duration {
        let start = if self.boot == earlier.boot { earlier.up_millis } else { 0 };
        Duration::from_millis(self.up_millis.saturating_sub(start))
    }
}
