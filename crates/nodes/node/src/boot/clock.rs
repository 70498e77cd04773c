//! Sets the system clock from the hardware clock, which keeps running while the VM is paused or saved.

use rustix::time::{ClockId, Timespec, clock_gettime, clock_settime};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, io};

const HARDWARE_CLOCK_PATH: &str = "/sys/class/rtc/rtc0/since_epoch";
/// How far the system clock may lag before it is corrected. The hardware clock's resolution can cause a smaller lag.
const MAX_LAG_SECONDS: i64 = 2;

/// Whether the system clock was last set from the hardware clock, which can leave it more than a second behind.
static IS_APPROXIMATE: AtomicBool = AtomicBool::new(false);

pub(super) fn set_from_hardware() -> io::Result<()> {
    IS_APPROXIMATE.store(true, Ordering::Relaxed);
    // The hardware clock counts whole seconds, so on average half of one has passed.
    Ok(clock_settime(ClockId::Realtime, Timespec { tv_sec: hardware_seconds()?, tv_nsec: 500_000_000 })?)
}

/// Advances the system clock if it has fallen behind during a VM pause. Returns whether the clock was changed.
pub(crate) fn catch_up() -> io::Result<bool> {
    // A cloud image runs its own time synchronization.
    if super::service::is_active() {
        return Ok(false);
    }
    let is_behind = hardware_seconds()? - clock_gettime(ClockId::Realtime).tv_sec > MAX_LAG_SECONDS;
    if is_behind {
        set_from_hardware()?;
    }
    Ok(is_behind)
}

/// Sets the system clock to the time at which the host resumed the VM. If the VM stayed paused after that, the hardware
/// clock corrects it.
pub(crate) fn set_after_resume(since_epoch: Duration) -> io::Result<()> {
    clock_settime(ClockId::Realtime, Timespec::try_from(since_epoch).map_err(io::Error::other)?)?;
    catch_up().map(drop)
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
