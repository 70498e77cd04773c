//! Sets the system clock from the hardware clock, which keeps running while the VM is paused or saved.

pub(crate) mod round_trip;

use rustix::time::{ClockId, Timespec, clock_gettime, clock_settime};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, io};

const HARDWARE_CLOCK_PATH: &str = "/sys/class/rtc/rtc0/since_epoch";
/// How far the clocks may differ before the system clock is corrected. The hardware clock's resolution can cause a
/// smaller difference.
const MAX_OFFSET_SECONDS: u64 = 2;

/// Whether the system clock was last set from the hardware clock, which can leave it more than a second behind.
static IS_APPROXIMATE: AtomicBool = AtomicBool::new(false);

pub(super) fn set_from_hardware() -> io::Result<()> {
    IS_APPROXIMATE.store(true, Ordering::Relaxed);
    // The hardware clock counts whole seconds, so on average half of one has passed.
    Ok(clock_settime(ClockId::Realtime, Timespec { tv_sec: hardware_seconds()?, tv_nsec: 500_000_000 })?)
}

/// Corrects the system clock if it has fallen behind during a VM pause, or if the host's clock was set back. Returns
/// whether the clock was changed.
pub(crate) fn catch_up() -> io::Result<bool> {
    // A cloud image runs its own time synchronization.
    if super::service::is_active() {
        return Ok(false);
    }
    let system_seconds = || clock_gettime(ClockId::Realtime).tv_sec;
    let before = system_seconds();
    let hardware = hardware_seconds()?;
    // A rented node may follow the API server's clock, which can be ahead of its host's.
    let may_be_ahead = crate::link::is_rented();
    let is_wrong = needs_correction(before, hardware, system_seconds(), may_be_ahead);
    if is_wrong {
        set_from_hardware()?;
    }
    Ok(is_wrong)
}

/// Compares the hardware clock with the system clock before and after it was read. A slow read must not set the clock
/// back.
fn needs_correction(system_before: i64, hardware: i64, system_after: i64, may_be_ahead: bool) -> bool {
    let (lag, lead) = (hardware - system_after, system_before - hardware);
    let offset = if may_be_ahead { lag } else { lag.max(lead) };
    u64::try_from(offset).is_ok_and(|offset| offset > MAX_OFFSET_SECONDS)
}

/// Sets the system clock to the time at which the host resumed the VM. If the VM stayed paused after that, the hardware
/// clock corrects it. [`round_trip`] removes the remaining error once the containers run.
pub(crate) fn set_after_resume(since_epoch: Duration) -> io::Result<()> {
    clock_settime(ClockId::Realtime, Timespec::try_from(since_epoch).map_err(io::Error::other)?)?;
    if let Err(error) = catch_up() {
        tracing::warn!(%error, "cannot compare the clock with the hardware clock");
    }
    Ok(())
}

/// Advances an approximate system clock to the API server's time. With a clock that is behind, clients that request logs
/// with `sinceTime`, such as `kubectl run --stdin`, would miss lines.
pub(crate) fn advance_to_server_time(since_epoch: Duration) {
    if IS_APPROXIMATE.swap(false, Ordering::Relaxed)
        && let Ok(server_time) = Timespec::try_from(since_epoch)
        && clock_gettime(ClockId::Realtime) < server_time
        && let Err(error) = clock_settime(ClockId::Realtime, server_time)
    {
        tracing::warn!(%error, "cannot set the clock");
    }
}

fn hardware_seconds() -> io::Result<i64> {
    fs::read_to_string(HARDWARE_CLOCK_PATH)?.trim().parse().map_err(|_| io::ErrorKind::InvalidData.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offset_in_either_direction_is_corrected() {
        assert!(needs_correction(100, 103, 100, false), "the VM was paused");
        assert!(needs_correction(100, 97, 100, false), "the host's clock was set back");
        assert!(!needs_correction(100, 102, 100, false) && !needs_correction(100, 98, 100, false));
        assert!(!needs_correction(100, 100, 110, false), "the read was slow");
    }

    #[test]
    fn a_clock_that_may_be_ahead_is_only_advanced() {
        assert!(needs_correction(100, 103, 100, true));
        assert!(!needs_correction(100, 90, 100, true));
    }
}
