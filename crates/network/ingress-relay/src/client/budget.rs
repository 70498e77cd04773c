//! Limits the memory that the requests of the base protocol and their responses occupy together.

use std::sync::Arc;
use tokio::sync::Semaphore;

const BUDGET_BYTES: usize = 32 << 20;
/// Each request has this allowance of its own, so that large requests cannot exclude small ones.
const ALLOWANCE_BYTES: usize = 16 << 10;

#[derive(Debug, thiserror::Error)]
#[error("too many large requests are in flight; try again later")]
pub(super) struct Exhausted;

/// The free bytes of one connection.
pub(super) struct Budget(Arc<Semaphore>);

impl Budget {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(BUDGET_BYTES)))
    }

    pub(super) fn reserve(&self, bytes: usize) -> Result<Reservation, Exhausted> {
        let mut reservation = Reservation { free: self.0.clone(), bytes: 0 };
        reservation.grow(bytes)?;
        Ok(reservation)
    }
}

/// The bytes of one request and its response. Dropping it returns them to the budget.
pub(super) struct Reservation {
    free: Arc<Semaphore>,
    bytes: usize,
}

impl Reservation {
    /// Adds `bytes` without waiting, because requests that waited for each other's bytes would never finish.
    pub(super) fn grow(&mut self, bytes: usize) -> Result<(), Exhausted> {
        let permits = charge(self.bytes + bytes) - charge(self.bytes);
        let permits = u32::try_from(permits).map_err(|_| Exhausted)?;
        self.free.try_acquire_many(permits).map_err(|_| Exhausted)?.forget();
        self.bytes += bytes;
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.free.add_permits(charge(self.bytes));
    }
}

fn charge(bytes: usize) -> usize {
    bytes.saturating_sub(ALLOWANCE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_bytes_above_the_allowance_are_charged_and_returned() {
        let budget = Budget::new();
        let large = budget.reserve(BUDGET_BYTES + ALLOWANCE_BYTES).unwrap();
        let mut small = budget.reserve(ALLOWANCE_BYTES).unwrap();
        assert!(small.grow(1).is_err());
        drop(large);
        small.grow(1).unwrap();
        drop(small);
        assert_eq!(budget.0.available_permits(), BUDGET_BYTES);
    }
}
