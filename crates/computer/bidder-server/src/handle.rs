//! A bidder that runs inside another program.

use crate::shutdown::Lifecycle;
use anyhow::{Context, Result};
use tokio::task::JoinHandle;

/// A running bidder. Dropping the handle stops it in the background, as SIGINT does. Its VMs keep running, and the
/// next start adopts them.
#[derive(Debug)]
#[must_use = "dropping the handle stops the bidder"]
pub struct Handle {
    pub(crate) lifecycle: Lifecycle,
    pub(crate) task: JoinHandle<Result<()>>,
}

impl Handle {
    /// Drains and stops the bidder, as SIGTERM does. After it has succeeded, another bidder can start on the
    /// state directory.
    ///
    /// # Errors
    /// If a component has failed, or does not stop in time.
    pub async fn stop(mut self) -> Result<()> {
        self.lifecycle.terminate.trigger();
        (&mut self.task).await.context("the bidder panicked")?
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.lifecycle.interrupt.trigger();
    }
}
