//! Measures how far the host's clock was set, by comparing it with `CLOCK_BOOTTIME`, which cannot be set.

use jiff::{SignedDuration, Timestamp};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use std::sync::LazyLock;

/// The two clocks are not read at the same instant, so a smaller difference does not count.
const MIN_STEP: SignedDuration = SignedDuration::from_millis(500);

static BOOT_ID: LazyLock<Option<String>> = LazyLock::new(|| os_linux::process::boot_id().ok());

/// The time of the host's boot by its clock. It changes only when the clock is set, and by the same amount.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BootTime {
    boot_id: String,
    booted_at: Timestamp,
}

impl BootTime {
    /// Returns `None` if the ID of the boot cannot be read.
    pub(super) fn read() -> Option<Self> {
        let boot_id = BOOT_ID.as_ref()?.clone();
        let uptime = clock_gettime(ClockId::Boottime);
        let uptime = SignedDuration::new(uptime.tv_sec, i32::try_from(uptime.tv_nsec).ok()?);
        Some(Self { boot_id, booted_at: Timestamp::now().checked_sub(uptime).ok()? })
    }

    /// Returns how far the clock was set back since this value was read. It is zero after a reboot and on another host.
    pub(super) fn backward_step(&self) -> SignedDuration {
        Self::read().map_or(SignedDuration::ZERO, |current| self.backward_step_until(&current))
    }

    /// Returns how far the clock was set forward until `later` was read, or `None` if that is of another boot.
    pub(super) fn step_until(&self, later: &Self) -> Option<SignedDuration> {
        if self.boot_id != later.boot_id {
            return None;
        }
        Some(later.booted_at.duration_since(self.booted_at))
    }

    fn backward_step_until(&self, later: &Self) -> SignedDuration {
        match self.step_until(later) {
            Some(step) if -step >= MIN_STEP => -step,
            _ => SignedDuration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_backward_step_within_one_boot_counts() {
        let first = BootTime::read().unwrap();
        let same_boot = first.boot_id.as_str();
        for (boot_id, change, expected) in
            [(same_boot, -30_000, 30_000), (same_boot, 30_000, 0), (same_boot, -2, 0), ("other", -30_000, 0)]
        {
            let booted_at = first.booted_at + SignedDuration::from_millis(change);
            let later = BootTime { boot_id: boot_id.to_owned(), booted_at };
            assert_eq!(first.backward_step_until(&later).as_millis(), expected, "{later:?}");
        }
    }
}
