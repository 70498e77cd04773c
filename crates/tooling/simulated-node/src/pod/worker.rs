//! The life of one Pod: its volumes, its containers, its status and its deletion.
//!
//! A Pod without probes and claims costs the requests that the benchmark `scale` counts: a token, a ConfigMap, an Event
//! for each container, one status, and the deletion.

use super::state::{Event, PodState};
use super::{PodStart, containers, environment, items, start_after, status, text, volumes};
use crate::agent::{Node, backoff, now, outbound};
use controller_runtime::{ApiKind, ClientError, DeleteOptions, Patch};
use k8s_openapi::api::core::v1::Pod;
use node_api::image_volumes;
use runtime::{Backoff, BoxError, error_chain};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::{Duration, Instant};

/// A shorter failure is not reported. kube-apiserver authorizes a node from caches, which may not have its Pod yet.
const SETUP_REPORT_DELAY: Duration = Duration::from_secs(2);
/// The control plane marks the Pods of an unreachable node as not ready, until that node is ready again.
const REPAIR_INTERVAL: Duration = Duration::from_secs(1);

/// Returns when the object is gone and the Pod has stopped.
pub(super) async fn run(node: &Node, pod: &PodState) {
    let run_pod = async {
        let has_finished = matches!(text(&pod.object()["status"]["phase"]), "Succeeded" | "Failed");
        if !has_finished && let Some(setup) = pod.deleted.unless_triggered(set_up(node, pod)).await {
            containers::run(node, pod, &setup).await;
        }
        pod.start_permit.lock().take();
        node.volumes.release(&pod.uid).await;
        pod.stopped.trigger();
        pod.changed.notify_one();
    };
    tokio::join!(run_pod, pod.removed.unless_triggered(publish(node, pod)));
}

/// Mounts the volumes and resolves the environments, with retries. Then waits for the Pod's Services.
async fn set_up(node: &Node, pod: &PodState) -> containers::Setup {
    let permit = node.pods.permits.clone().acquire_owned().await.ok();
    *pod.start_permit.lock() = permit;
    let started_at = Instant::now();
    let mut backoff = Backoff::new(backoff());
    let mut reported_message = String::new();
    loop {
        let message = match try_set_up(node, pod).await {
            Ok(setup) => {
                Box::pin(start_after::wait(node, pod)).await;
                return setup;
            }
            Err(error) => error_chain(&*error).to_string(),
        };
        if started_at.elapsed() >= SETUP_REPORT_DELAY && message != reported_message {
            tracing::info!(pod = pod.name, error = message, "a simulated node cannot set up a Pod");
            pod.update_container(text(&pod.object()["spec"]["containers"][0]["name"]), |_| {});
            pod.record_event("Warning", "FailedMount", message.clone());
            reported_message = message;
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

async fn try_set_up(node: &Node, pod: &PodState) -> Result<containers::Setup, BoxError> {
    let object = pod.object();
    if node.guest.lacks_erofs {
        pod.update_container(text(&object["spec"]["containers"][0]["name"]), |state| state.has_failed_pull = true);
        return Err("a simulated node without EROFS cannot pull images".into());
    }
    if let Some(resolve) = node.guest.host.image_resolver.get() {
        let image_id = resolve(node.client.clone(), node.options.name.clone(), object.clone()).await?;
        *pod.image_id.lock() = image_id;
    }
    Box::pin(outbound::prepare_pod(node)).await;
    check_image_volumes(node, pod, &object)?;
    let mut setup = containers::Setup::default();
    for spec in items(&object["spec"]["initContainers"]).iter().chain(items(&object["spec"]["containers"])) {
        if let Some(feature) = containers::unsupported_feature(spec) {
            return Err(node.guest.host.report_unsupported(feature).into());
        }
        setup.environments.insert(text(&spec["name"]).to_owned(), resolve_environment(node, pod, spec).await?);
    }
    for volume in items(&object["spec"]["volumes"]) {
        setup.volumes.insert(text(&volume["name"]).to_owned(), volumes::open(node, pod, volume).await?);
    }
    for spec in items(&object["spec"]["initContainers"]).iter().chain(items(&object["spec"]["containers"])) {
        for mount in setup.mounts(spec) {
            mount.create_sub_path().await?;
        }
    }
    Ok(setup)
}

fn check_image_volumes(node: &Node, pod: &PodState, object: &Value) -> Result<(), BoxError> {
    let Some(annotation) = object["metadata"]["annotations"][image_volumes::REQUIRE_ANNOTATION].as_str() else {
        return Ok(());
    };
    let container = &object["spec"]["containers"][0];
    let declared = node.guest.host.image_volumes.lock().get(text(&container["image"])).cloned().unwrap_or_default();
    let exempt = image_volumes::exempt_paths(annotation);
    let mounts = items(&container["volumeMounts"]).iter().map(|mount| text(&mount["mountPath"]));
    let covered = mounts.chain(exempt.iter().map(String::as_str));
    let declared: Vec<&str> = declared.iter().map(String::as_str).collect();
    let Some(report) = image_volumes::Report::new(&declared, covered) else { return Ok(()) };
    let message = report.message();
    pod.update_container(text(&container["name"]), |state| state.missing_volumes = Some(report));
    Err(message.into())
}

/// As in the agent, a missing ConfigMap, Secret or key appears in the container's status. A failed request does not.
async fn resolve_environment(node: &Node, pod: &PodState, spec: &Value) -> Result<BTreeMap<String, String>, BoxError> {
    let result = environment::resolve(node, pod, spec).await;
    let config_error = match &result {
        Ok(_) => None,
        Err(error) if error.is::<ClientError>() => return result,
        Err(error) => Some(error.to_string()),
    };
    let name = text(&spec["name"]);
    // An update without a change would cost each Pod another status.
    if pod.container(name).is_some_and(|state| state.config_error != config_error) {
        pod.update_container(name, |state| state.config_error = config_error);
    }
    result
}

/// Writes the Events and the status, and deletes the object after the Pod has stopped.
async fn publish(node: &Node, pod: &PodState) -> Infallible {
    let mut publisher = Publisher {
        node,
        pod,
        written_status: Value::Null,
        acknowledged_status: Value::Null,
        written_at: Instant::now(),
    };
    let mut backoff = Backoff::new(backoff());
    loop {
        let result = publisher.sync().await;
        match result {
            Ok(()) => {
                backoff.reset();
                pod.changed.notified().await;
            }
            Err(error) => {
                tracing::debug!(pod = pod.name, error = error_chain(&error), "a simulated node cannot update a Pod");
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
    }
}

struct Publisher<'a> {
    node: &'a Node,
    pod: &'a PodState,
    written_status: Value,
    /// The status in the response to that write.
    acknowledged_status: Value,
    written_at: Instant,
}

impl Publisher<'_> {
    async fn sync(&mut self) -> Result<(), ClientError> {
        let Self { node, pod, .. } = *self;
        if !(pod.deleted.is_triggered() && pod.has_stopped()) {
            if !pod.has_status() {
                return Ok(());
            }
            let _permit = pod.start_permit.lock().take();
            for event in pod.take_events() {
                // As in the agent, an Event that cannot be written is dropped.
                let _ = self.write_event(event).await;
            }
            return self.write_status().await;
        }
        let permit = node.pods.permits.acquire().await;
        // Only the controller of a finalizer can read the final status.
        let object = pod.object();
        let has_finished = matches!(text(&object["status"]["phase"]), "Succeeded" | "Failed");
        if !items(&object["metadata"]["finalizers"]).is_empty() && !has_finished {
            self.write_status().await?;
        }
        let options = DeleteOptions::of_uid(&pod.uid).with_grace_period(0);
        match node.client.delete::<Pod>(&pod.namespace, &pod.name, &options).await {
            Err(error) if !error.is_not_found() => Err(error),
            // The watch reports when the object is gone.
            _ => {
                drop(permit);
                std::future::pending().await
            }
        }
    }

    async fn write_event(&self, event: Event) -> Result<(), ClientError> {
        let Self { node, pod, .. } = self;
        let now = now();
        let reference =
            json!({"apiVersion": "v1", "kind": "Pod", "namespace": pod.namespace, "name": pod.name, "uid": pod.uid});
        let object = json!({
            "metadata": {"generateName": format!("{}-", pod.name)}, "involvedObject": reference,
            "type": event.type_, "reason": event.reason, "message": event.message,
            "source": {"component": "kubelet", "host": node.options.name},
            "firstTimestamp": now, "lastTimestamp": now, "count": 1,
        });
        let path = format!("/api/v1/namespaces/{}/events", pod.namespace);
        node.client.post_json::<Value>(&path, &object).await.map(drop)
    }

    async fn write_status(&mut self) -> Result<(), ClientError> {
        let Self { node, pod, .. } = *self;
        let mut status = status::build(node, pod, &self.written_status);
        if status == self.written_status {
            if !status::is_overwritten(&self.acknowledged_status, &pod.object()["status"]) {
                return Ok(());
            }
            tokio::time::sleep_until((self.written_at + REPAIR_INTERVAL).into()).await;
            status = status::build(node, pod, &self.written_status);
        }
        let patch = Patch::Strategic(json!({"metadata": {"uid": pod.uid}, "status": status}));
        let pods = node.client.dynamic(ApiKind::of::<Pod>());
        let stored = pods.patch_subresource(&pod.namespace, &pod.name, "status", &patch).await?;
        self.written_at = Instant::now();
        let has_started = status["phase"] == "Running" && self.written_status["phase"] != "Running";
        if has_started && let Some(pod_starts) = &node.guest.host.pod_starts {
            let labels = serde_json::from_value(stored["metadata"]["labels"].clone()).unwrap_or_default();
            // The receiver is gone when the measurement has ended.
            let _ = pod_starts.send(PodStart { labels, received_at: pod.received_at, running_at: self.written_at });
        }
        self.written_status = status;
        self.acknowledged_status = stored["status"].clone();
        pod.update(stored);
        Ok(())
    }
}
