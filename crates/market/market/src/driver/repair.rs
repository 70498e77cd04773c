//! Makes a stored object equal to the state in memory again after a failed write.
//!
//! A write that fails may have been applied. The driver continues with the previous state, so a restart would load one
//! that it has never had, such as a contract whose request has failed.

use super::{Driver, Role, Stored};
use crate::Result;
use runtime::{Backoff, BackoffOptions};
use std::time::Duration;
use tokio::time::sleep;

/// Writes are unconditional, so the repair leaves time for a delayed one to end.
const INITIAL_DELAY: Duration = Duration::from_secs(1);
/// A write that is delayed for longer can replace the repair or a later write, so the state is written again after this.
const SECOND_REPAIR_DELAY: Duration = Duration::from_secs(120);

impl<R: Role> Driver<R> {
    /// Writes the state in memory in the background, until a write of it succeeds, and once more later. `affected` is a
    /// version of the state, and identifies its shard. The caller holds the state's transition lock.
    pub(super) fn start_repair(&self, name: String, affected: Stored<R>) {
        let is_new = self.0.unconfirmed.lock().insert(name.clone());
        if !is_new {
            return;
        }
        let driver = self.clone();
        self.spawn(async move {
            driver.repair_with_retries(&name, &affected).await;
            sleep(SECOND_REPAIR_DELAY).await;
            // Otherwise another write has failed, and has started its own repair.
            let is_new = driver.0.unconfirmed.lock().insert(name.clone());
            if is_new {
                driver.repair_with_retries(&name, &affected).await;
            }
        });
    }

    async fn repair_with_retries(&self, name: &str, affected: &Stored<R>) {
        let mut backoff = Backoff::new(BackoffOptions { initial: INITIAL_DELAY, ..BackoffOptions::default() });
        loop {
            sleep(backoff.next_delay()).await;
            let Err(error) = self.repair(name, affected).await else { return };
            tracing::debug!(name, %error, "cannot repair a market state after a failed write; retrying");
        }
    }

    async fn repair(&self, name: &str, affected: &Stored<R>) -> Result<()> {
        let _guard = self.transition_lock(name).lock().await;
        // The new owner of the shard continues with the stored state.
        if !self.holds(affected) {
            self.0.unconfirmed.lock().remove(name);
        }
        let is_unconfirmed = self.0.unconfirmed.lock().contains(name);
        if !is_unconfirmed {
            return Ok(());
        }
        let current = self.get(name);
        self.write(name, current.as_deref()).await
    }
}

#[cfg(test)]
mod tests;
