//! Publishes a Pod's state: to the node's request handlers, and to the API server as its status and final deletion.

use super::{Worker, to_signed};
use crate::pod::ephemeral::{as_container, ephemeral_containers};
use crate::pod::model::{Phase, Role, SandboxPhase, containers, has_terminal_phase};
use crate::pod::status::{build_status, waiting_reason};
use crate::pod::views::{ContainerView, PodView};
use crate::stored_status::AcknowledgedWrite;
use controller_runtime::{ClientError, DeleteOptions, ListOptions, Patch};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

impl Worker {
    /// Publishes the state of the containers for logs, exec, attach and metrics.
    pub(super) fn publish_view(&self) {
        let metadata = &self.pod.metadata;
        let view = |role, spec: &k8s_openapi::api::core::v1::Container| {
            let observed = self.state.container(&spec.name);
            let (id, started_at) = match &observed.phase {
                Phase::Running { id, started_at, .. } => (Some(id.clone()), Some(*started_at)),
                _ => (None, None),
            };
            let has_started =
                id.is_some() || observed.last_termination.is_some() || matches!(observed.phase, Phase::Terminated(_));
            // During a restart, the newest log belongs to the previous attempt.
            let is_restarting = matches!(observed.phase, Phase::Starting { .. }) && observed.restart_count > 0;
            let attempt = if is_restarting { observed.restart_count - 1 } else { observed.restart_count };
            let reason = if let Phase::Waiting { reason, .. } = &observed.phase { reason } else { "" };
            let waiting_reason = waiting_reason(&self.pod, &self.state, role, reason);
            ContainerView {
                id,
                started_at,
                attempt,
                has_started,
                waiting_reason,
                tty: spec.tty == Some(true),
                stdin: spec.stdin == Some(true),
                probes: self.probe_counts.get(&spec.name).cloned().unwrap_or_default(),
            }
        };
        let regular = containers(&self.pod).map(|(role, spec)| (spec.name.clone(), view(role, spec)));
        let ephemeral =
            ephemeral_containers(&self.pod).map(|spec| (spec.name.clone(), view(Role::Ephemeral, &as_container(spec))));
        let view = PodView {
            pod: self.pod.clone(),
            namespace: metadata.namespace.clone().unwrap_or_default(),
            name: metadata.name.clone().unwrap_or_default(),
            network_namespace: self.sandbox.network.as_ref().map(|network| network.namespace.clone()),
            containers: regular.chain(ephemeral).collect(),
            start_digests: self.sandbox.start_values.started(),
        };
        self.context.pod_views.set(&self.uid(), view);
    }

    /// Writes the status unless the API server has it. Returns false if the write must be retried.
    pub(super) async fn write_status(&mut self) -> bool {
        if self.already_terminal || self.state.removed_from_api {
            return true;
        }
        // The sandbox is usually ready within the delay, and the first write then includes the Pod's address.
        let is_setting_up = self.last_write.is_none() && self.state.sandbox == SandboxPhase::Creating;
        if is_setting_up && self.status_written_at.elapsed() < self.context.options.retry_delay {
            return false;
        }
        let status = build_status(&self.pod, &self.state, &self.context.host_ip, Timestamp::now());
        if let Some(write) = self.last_write.as_ref().filter(|write| write.has_sent(&status)) {
            if !self.needs_repair(write, &status) {
                return true;
            }
            // Limit the rate, because the control plane marks the Pod as not ready again until the Node is Ready.
            if self.status_written_at.elapsed() < self.context.options.retry_delay {
                return false;
            }
        }
        let metadata = &self.pod.metadata;
        let (namespace, name) =
            (metadata.namespace.as_deref().unwrap_or_default(), metadata.name.as_deref().unwrap_or_default());
        let patch = Patch::Strategic(json!({"metadata": {"uid": metadata.uid}, "status": status}));
        // A write that fails may still be applied.
        self.last_write = None;
        match self.context.client.patch_status::<Pod>(namespace, name, &patch).await {
            Ok(stored) => {
                let resource_version = stored.metadata.resource_version.as_deref();
                self.last_write = Some(AcknowledgedWrite::new(&status, resource_version, &stored.status));
                self.status_written_at = tokio::time::Instant::now();
                true
            }
            Err(error) if error.is_not_found() || error.is_conflict() => {
                // The watch will deliver the deletion or replacement.
                tracing::debug!(pod = name, error = runtime::error_chain(&error), "the status update was rejected");
                !error.is_conflict()
            }
            Err(error) => {
                if self.failed_because_pod_is_gone(&error).await {
                    return true;
                }
                tracing::warn!(pod = name, error = runtime::error_chain(&error), "cannot write a Pod's status");
                // Retrying an invalid status would fail again.
                error.is_invalid()
            }
        }
    }

    /// Whether the stored status has changed since `write`. A terminal phase is final, whichever client has set it.
    fn needs_repair(&self, write: &AcknowledgedWrite, status: &Value) -> bool {
        let is_terminal = matches!(status["phase"].as_str(), Some("Succeeded" | "Failed"));
        if has_terminal_phase(&self.pod) && !is_terminal {
            return false;
        }
        write.is_overwritten_by(self.pod.metadata.resource_version.as_deref(), &self.pod.status)
    }

    /// Writes the final status, which a finalizer's controller may need, and then deletes the object. Failures are
    /// retried until the watch reports the deletion.
    pub(super) async fn delete(&mut self) {
        self.state.delete_accepted =
            self.state.removed_from_api || (self.write_status().await && self.delete_object().await);
        self.state.retry_delete_at = Some(Timestamp::now() + to_signed(self.context.options.retry_delay));
    }

    /// Returns false if the request must be retried.
    async fn delete_object(&self) -> bool {
        let metadata = &self.pod.metadata;
        let options = DeleteOptions::of_uid(self.uid()).with_grace_period(0);
        let (namespace, name) =
            (metadata.namespace.as_deref().unwrap_or_default(), metadata.name.as_deref().unwrap_or_default());
        match self.context.client.delete::<Pod>(namespace, name, &options).await {
            Ok(()) => true,
            Err(error) if error.is_not_found() => true,
            Err(error) => {
                let is_gone = self.failed_because_pod_is_gone(&error).await;
                if !is_gone {
                    tracing::warn!(pod = name, error = runtime::error_chain(&error), "cannot delete a Pod");
                }
                is_gone
            }
        }
    }

    /// Whether a request failed because the Pod has been deleted or replaced, and the watch has yet to report that. A
    /// node may access only its own Pods, so it gets "forbidden" for a missing one, as it does from admission control.
    async fn failed_because_pod_is_gone(&self, error: &ClientError) -> bool {
        if !(error.is_forbidden() || error.is_invalid() || error.is_conflict()) {
            return false;
        }
        let metadata = &self.pod.metadata;
        let (namespace, name) =
            (metadata.namespace.as_deref().unwrap_or_default(), metadata.name.as_deref().unwrap_or_default());
        let selector = ListOptions::fields(format!("spec.nodeName={},metadata.name={name}", self.context.node_name));
        let listed = self.context.client.list::<Pod>(namespace, &selector).await;
        listed.is_ok_and(|pods| pods.iter().all(|pod| pod.metadata.uid != metadata.uid))
    }
}
