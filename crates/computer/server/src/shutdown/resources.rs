//! The locks that only one process of a state directory may hold, and their release at a handover.
//!
//! Open streams keep most components alive, so each lock is released explicitly. A component that locks a file for as
//! long as it runs must be added here.

use crate::components::Core;
use crate::link_endpoint::LinkHandover;
use anyhow::{Context, Result, ensure};
use remote_disks::RemoteDisks;
use server_base::providers::NodeHost;
use server_base::stores::OpenState;
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a component may take to finish the operations that the stopped tasks have started.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(1);
/// QUIC keeps a connection for up to 3 s if its peer does not acknowledge the close.
const LINK_PORT_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) struct Resources {
    state: OpenState,
    host: Arc<dyn NodeHost>,
    rented_disks: RemoteDisks,
    link_handover: Arc<LinkHandover>,
}

impl Resources {
    pub(crate) fn new(core: &Core, state: OpenState) -> Self {
        Self {
            state,
            host: core.nodes.host.clone(),
            rented_disks: core.nodes.rented_disks.clone(),
            link_handover: core.link_handover.clone(),
        }
    }

    /// Releases the locks, and tells the service manager. After an error, the process must exit.
    pub(super) async fn hand_over(&mut self) -> Result<()> {
        self.close_host().await?;
        self.close_disks().await?;
        self.wait_for_link_port().await?;
        self.state.unlock(OPERATION_TIMEOUT).await?;
        runtime::spawn_blocking(socket_handover::successor::release).await?.context("cannot notify the service manager")
    }

    /// Releases all locks that it can, in a process that keeps running. Returns the first error.
    pub(crate) async fn release(mut self) -> Result<()> {
        let link_port = self.wait_for_link_port().await;
        let host = self.close_host().await;
        let disks = self.close_disks().await;
        let state = self.state.unlock(OPERATION_TIMEOUT).await;
        link_port.and(host).and(disks).and(state)
    }

    async fn wait_for_link_port(&self) -> Result<()> {
        let Some(address) = self.link_handover.udp_address.get() else { return Ok(()) };
        let is_free = wait_until(LINK_PORT_TIMEOUT, || UdpSocket::bind(address).is_ok()).await;
        ensure!(is_free, "the link endpoint still uses {address}");
        Ok(())
    }

    async fn close_host(&self) -> Result<()> {
        let is_closed = wait_until(OPERATION_TIMEOUT, || self.host.try_close()).await;
        ensure!(is_closed, "an operation on a VM is still in progress");
        Ok(())
    }

    async fn close_disks(&self) -> Result<()> {
        self.rented_disks.close().await.context("cannot close the disks of rented nodes")
    }
}

/// Returns whether `condition` holds within `timeout`.
async fn wait_until(timeout: Duration, condition: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + timeout;
    while !condition() {
        if Instant::now() >= deadline {
            return false;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    true
}
