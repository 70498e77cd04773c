//! Kills the running containers that could lift a new block of their cluster's outbound connections.

use super::Worker;
use crate::net::outbound::Outbound;
use crate::pod::model::{Phase, find_container};
use crate::pod::node_control;

impl Worker {
    pub(super) fn outbound(&self) -> Option<&Outbound> {
        self.context.network.as_ref()?.outbound.as_deref()
    }

    pub(super) fn blocks_outbound(&self) -> bool {
        self.outbound().is_some_and(Outbound::is_blocked)
    }

    /// They get no grace period, in which they could change the node's rules. Their restart policy applies.
    pub(super) fn kill_node_controllers(&mut self) {
        if !self.blocks_outbound() {
            return;
        }
        let Some(pod_spec) = &self.pod.spec else { return };
        for (name, observed) in &mut self.state.containers {
            let Phase::Running { id, stopping, .. } = &mut observed.phase else { continue };
            let Some((_, container)) = find_container(&self.pod, name) else { continue };
            if self.started_unblocked.remove(name)
                && let Err(cause) = node_control::check_running(pod_spec, &container, &self.sandbox.disk_claims)
            {
                self.context.recorder.warning(&self.pod, Some(name), "Killing", cause.to_string());
                *stopping = true;
                self.context.engine.kill(id);
            }
        }
    }
}
