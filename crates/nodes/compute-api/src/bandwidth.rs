//! Limits on the disk and network bandwidth of each VM.

use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// An idle VM may transfer the data of this period at once.
const BURST_PERIOD: Duration = Duration::from_millis(100);
const NANOSECONDS_PER_SECOND: u64 = 1_000_000_000;

/// The bandwidth of each VM, in bytes per second. `None` means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BandwidthLimits {
    /// The sum of the reads and writes of all disks.
    pub disk: Option<NonZeroU64>,
    /// The sum of all network cards, in each direction.
    pub network: Option<NonZeroU64>,
}

/// Delays transfers so that together they keep to a rate. Callers are served in order.
#[derive(Debug)]
pub struct Throttle {
    bytes_per_second: Option<NonZeroU64>,
    created_at: Instant,
    /// The time at which all earlier transfers would end at the rate, in nanoseconds since `created_at`.
    busy_until: AtomicU64,
}

impl Throttle {
    /// Creates a throttle. Without a rate, it never waits.
    pub fn new(bytes_per_second: Option<NonZeroU64>) -> Self {
        Self { bytes_per_second, created_at: Instant::now(), busy_until: AtomicU64::new(0) }
    }

    /// Waits until `bytes` may be transferred. They count even if the caller is cancelled.
    pub async fn wait(&self, bytes: usize) {
        let Some(bytes_per_second) = self.bytes_per_second else { return };
        let transfer_time = (bytes as u64).saturating_mul(NANOSECONDS_PER_SECOND) / bytes_per_second;
        let now = self.created_at.elapsed().as_nanos() as u64;
        let add_transfer = |busy_until: u64| busy_until.max(now).saturating_add(transfer_time);
        let update = |busy_until| Some(add_transfer(busy_until));
        let (Ok(previous) | Err(previous)) = self.busy_until.try_update(Ordering::Relaxed, Ordering::Relaxed, update);
        let delay = Duration::from_nanos(add_transfer(previous) - now).saturating_sub(BURST_PERIOD);
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
    }
}
