//! The locks that only one process of a state directory may hold, and their release at a handover.
//!
//! Open streams keep most components alive, so each lock is released explicitly. A component that locks a file for as
//! long as it runs must be added here.

use crate::components::Core;
use anyhow::{Context, Result, ensure};
use remote_disks::RemoteDisks;
use server_base::providers::NodeHost;
use server_base::stores::OpenState;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a component may take to finish the operations that the stopped tasks have started.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) struct Resources {
    state: OpenState,
    host: Arc<dyn NodeHost>,
    rented_disks: RemoteDisks,
    /// The UDP address of the link endpoint, which stays bound until its last clone is dropped.
    link_address: Option<SocketAddr>,
}

impl Resources {
    pub(crate) fn new(core: &Core, state: OpenState) -> Self {
        let link_address = match core.config.link.as_ref().map(|link| &link.udp) {
            Some(links::Udp::Bind(address)) => Some(*address),
            _ => None,
        };
        Self { state, host: core.nodes.host.clone(), rented_disks: core.nodes.rented_disks.clone(), link_address }
    }

    /// Releases the locks, and tells the service manager. After an error, the process must exit.
    pub(super) async fn hand_over(&mut self) -> Result<()> {
        self.release().await?;
        runtime::spawn_blocking(socket_handover::successor::release).await?.context("cannot notify the service manager")
    }

    /// Releases the locks. The server's tasks must have stopped.
    pub(crate) async fn release(&mut self) -> Result<()> {
        let Self { state, host, rented_disks, link_address } = self;
        let deadline = Instant::now() + OPERATION_TIMEOUT;
        if let Some(address) = *link_address {
            UdpSocket::bind(address).with_context(|| format!("the link endpoint still uses {address}"))?;
        }
        while !host.try_close() {
            ensure!(Instant::now() < deadline, "an operation on a VM is still in progress");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        rented_disks.close().await.context("cannot close the disks of rented nodes")?;
        state.unlock(OPERATION_TIMEOUT).await
    }
}
