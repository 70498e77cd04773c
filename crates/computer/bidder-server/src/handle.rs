//! A bidder that runs inside another program.

use anyhow::{Context, Result};
use runtime::Shutdown;
use tokio::task::JoinHandle;

/// A running bidder. Dropping the handle stops it in the background. Its VMs keep running, and the next start adopts them.
#[derive(Debug)]
#[must_use = "dropping the handle stops the bidder"]
pub struct Handle {
    pub(crate) shutdown: Shutdown,
    pub(crate) task: JoinHandle<Result<()>>,
}

impl Handle {
    /// Whether the bidder has stopped by itself. [`Self::stop`] then returns the cause.
    pub fn has_stopped(&self) -> bool {
        self.task.is_finished()
    }

    /// Stops the bidder, as SIGTERM does. After it has succeeded, another bidder can start on the state directory.
    ///
    /// # Errors
    /// If a component has failed, or does not stop in time.
    pub async fn stop(mut self) -> Result<()> {
        self.shutdown.trigger();
        (&mut self.task).await.context("the bidder panicked")?
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shutdown.trigger();
    }
}
