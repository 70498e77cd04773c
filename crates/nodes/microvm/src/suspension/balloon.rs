//! Removes the content of a guest's free memory, so that a suspension need not save it.
//!
//! The guest moves its free pages into the balloon, and QEMU discards them. They read as zeros from then on. The balloon
//! is emptied again before the save, because that takes time in proportion to its size.

use crate::monitor::Monitor;
use serde_json::json;
use std::io;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A guest that has not changed the balloon for this long has reached its limit, or has no driver.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Limits each change of size, because the guest controls its speed.
const RESIZE_TIMEOUT: Duration = Duration::from_secs(120);
/// QEMU refuses a guest size of zero.
const MIN_GUEST_BYTES: u64 = 16 << 20;
const MIB: u64 = 1 << 20;

/// Inflates the balloon by up to `free_bytes`, which the guest has reported, and deflates it again.
pub(super) fn discard_free_pages(
    monitor: &mut Monitor,
    memory_bytes: u64,
    free_bytes: u64,
    should_continue: &dyn Fn() -> bool,
) -> io::Result<()> {
    let used_bytes = memory_bytes.saturating_sub(free_bytes).next_multiple_of(MIB).max(MIN_GUEST_BYTES);
    resize_guest(monitor, used_bytes, should_continue)?;
    resize_guest(monitor, memory_bytes, should_continue)
}

/// Asks the guest to leave itself this much memory, without waiting for it.
pub(super) fn set_guest_size(monitor: &mut Monitor, bytes: u64) -> io::Result<()> {
    monitor.execute("balloon", &json!({"value": bytes}), None).map(drop)
}

/// Sets the memory that the balloon leaves to the guest, and waits while the guest makes progress.
fn resize_guest(monitor: &mut Monitor, target_bytes: u64, should_continue: &dyn Fn() -> bool) -> io::Result<()> {
    set_guest_size(monitor, target_bytes)?;
    let started_at = Instant::now();
    let (mut last_bytes, mut changed_at) = (None, started_at);
    while should_continue() && started_at.elapsed() < RESIZE_TIMEOUT && changed_at.elapsed() < STALL_TIMEOUT {
        let bytes = monitor.execute("query-balloon", &json!({}), None)?["actual"].as_u64();
        if bytes == Some(target_bytes) {
            break;
        }
        if std::mem::replace(&mut last_bytes, bytes) != bytes {
            changed_at = Instant::now();
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
