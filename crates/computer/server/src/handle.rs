//! A control plane that runs inside another program.

use crate::shutdown::{Request, Requests};
use crate::startup::Started;
use anyhow::{Context, Result};
use std::net::SocketAddr;
use tokio::task::JoinHandle;

/// A running control plane. Dropping the handle stops it in the background, without waiting for open requests. Its
/// machines keep running, and the next start adopts them.
#[derive(Debug)]
#[must_use = "dropping the handle stops the server"]
pub struct Handle {
    address: SocketAddr,
    requests: Requests,
    task: JoinHandle<Result<()>>,
}

impl Handle {
    pub(crate) fn spawn(started: Started, requests: Requests) -> Self {
        let address = started.address;
        let task = runtime::spawn(async move {
            let (stopped, resources) = started.join().await;
            let released = match resources {
                Some(resources) => resources.release().await,
                None => Ok(()),
            };
            // The handle may have been dropped.
            if let Err(error) = &released {
                tracing::warn!(error = format!("{error:#}"), "the state directory is still in use");
            }
            stopped.and(released)
        });
        Self { address, requests, task }
    }

    /// The address of the Kubernetes API.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Lets open requests finish, as SIGTERM does, and stops the server. After it has succeeded, another server can start
    /// on the state directory.
    ///
    /// # Errors
    /// If a component has failed, or does not stop in time.
    pub async fn stop(self) -> Result<()> {
        self.requests.send(Request::Drain);
        self.task.await.context("the control plane panicked")?
    }
}
