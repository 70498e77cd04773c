//! Sets the system clock from the hardware clock, which keeps running while the VM is paused or saved.

use rustix::time::{ClockId, Timespec, clock_gettime, clock_settime};
use std::{fs, io};

const HARDWARE_CLOCK_PATH: &str = "/sys/class/rtc/rtc0/since_epoch";
/// How far the system clock may lag before it is corrected. The hardware clock's resolution can cause a smaller lag.
const MAX_LAG_SECONDS: i64 = 2;

pub(super) fn set_from_hardware() -> io::Result<()> {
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

fn hardware_seconds() -> io::Result<i64> {
    fs::read_to_string(HARDWARE_CLOCK_PATH)?.trim().parse().map_err(|_| io::ErrorKind::InvalidData.into())
}
