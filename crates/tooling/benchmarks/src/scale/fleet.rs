//! The simulated nodes of one control plane. The same code runs against both control planes.

use anyhow::{Context, Result, bail, ensure};
use controller_runtime::Client;
use node_api::size::NodeSize;
use runtime::BoxError;
use simulated_node::{NodeOptions, PodStart, Simulator};
use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

pub(super) const NODE_SIZE: NodeSize = NodeSize { cpus: 4, memory_mib: 8192, disk_mib: 102_400 };
/// The longest time between the starts of two Pods.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(180);

/// The nodes stop on drop.
pub(super) struct Fleet {
    simulator: Option<Simulator>,
    /// The nodes that did not need to join.
    nodes: JoinSet<Result<Infallible, BoxError>>,
    reporter: mpsc::UnboundedSender<PodStart>,
    starts: mpsc::UnboundedReceiver<PodStart>,
}

impl Fleet {
    pub(super) fn new() -> Self {
        let (reporter, starts) = mpsc::unbounded_channel();
        Self { simulator: None, nodes: JoinSet::new(), reporter, starts }
    }

    /// Starts a node for each request of `serve --test-simulated-nodes DIRECTORY`.
    pub(super) fn serve(directory: &Path) -> Result<Self> {
        let mut fleet = Self::new();
        let options = simulated_node::Options { pod_starts: Some(fleet.reporter.clone()) };
        fleet.simulator = Some(Simulator::start_with(directory, options)?);
        Ok(fleet)
    }

    /// Starts a node that has a credential.
    pub(super) fn add_node(&mut self, client: Client, options: NodeOptions) {
        self.nodes.spawn(simulated_node::run_node(client, options, self.reporter.clone()));
    }

    /// Waits for the start of the next Pod.
    pub(super) async fn next_start(&mut self) -> Result<PodStart> {
        let start = tokio::select! {
            start = tokio::time::timeout(PROGRESS_TIMEOUT, self.starts.recv()) => start.ok().flatten(),
            Some(ended) = self.nodes.join_next() => match ended?.map_err(anyhow::Error::from_boxed)? {},
        };
        if start.is_none() {
            self.check_machines()?;
        }
        start.with_context(|| format!("no Pod has started for {PROGRESS_TIMEOUT:?}"))
    }

    /// Waits for `duration`. Fails if a node has failed.
    pub(super) async fn wait(&mut self, duration: Duration) -> Result<()> {
        tokio::select! {
            Some(ended) = self.nodes.join_next() => match ended?.map_err(anyhow::Error::from_boxed)? {},
            () = tokio::time::sleep(duration) => self.check_machines(),
        }
    }

    fn check_machines(&self) -> Result<()> {
        let Some(simulator) = &self.simulator else { return Ok(()) };
        if let Some(reason) = simulator.machines().into_iter().find_map(|machine| machine.end_reason) {
            bail!("a node has failed: {reason}");
        }
        let unsupported = simulator.unsupported();
        ensure!(unsupported.is_empty(), "{}", unsupported.join("; "));
        Ok(())
    }
}
