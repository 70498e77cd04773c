//! Applies changes of resources and images to running containers, and records their Events.

use super::{Worker, to_signed};
use crate::pod::admission::Refusal;
use crate::pod::model::{Phase, RestartCause, find_container};
use crate::pod::plan::grace_period_seconds;
use crate::pod::resize::{allocated_resources, is_in_progress};
use jiff::Timestamp;

impl Worker {
    /// Records why the requested resources have not been allocated, or that they have been.
    pub(super) fn set_pending_resize(&mut self, pending: Option<Refusal>) {
        if let Some(Refusal { reason, message }) = pending.as_ref().filter(|_| pending != self.state.pending_resize) {
            let event_reason = &format!("Resize{reason}");
            self.context.recorder.warning(&self.pod, None, event_reason, message.clone());
        }
        self.state.pending_resize = pending;
    }

    /// Updates the cgroups of a running container and of its Pod.
    pub(super) fn resize_container(&mut self, name: &str) {
        let Some((_, container)) = find_container(&self.pod, name) else { return };
        let Phase::Running { id, .. } = self.state.container(name).phase else { return };
        let allocated = allocated_resources(&self.pod, &container);
        match self.context.engine.resize(&id, &allocated.container_cgroup.into(), &allocated.pod_cgroup.into()) {
            Ok(()) => self.container_mut(name).resources = Some(allocated),
            Err(cause) => {
                let message = format!("cannot resize container {name}: {cause}");
                if self.state.resize_error.is_none() {
                    self.context.recorder.warning(&self.pod, Some(name), "ResizeError", message.clone());
                }
                self.state.resize_error =
                    Some((message, Timestamp::now() + to_signed(self.context.options.retry_delay)));
            }
        }
        if !is_in_progress(&self.pod, &self.state) {
            self.state.resize_error = None;
            self.context.recorder.normal(&self.pod, None, "ResizeCompleted", "Pod resize completed");
        }
    }

    /// Stops a container, and marks it to be started again with the current spec.
    pub(super) fn restart_container(&mut self, name: &str, cause: RestartCause) {
        let message = match cause {
            RestartCause::Image => format!("Container {name} definition changed, will be restarted"),
            RestartCause::Resize => format!("Container {name} resize requires restart"),
        };
        self.context.recorder.normal(&self.pod, Some(name), "Killing", message);
        self.container_mut(name).restart_cause = Some(cause);
        self.stop_container(name, grace_period_seconds(&self.pod, &self.state));
    }
}
