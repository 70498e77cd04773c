//! The step in which a wake must start the image and the variable that ran before the sleep, although both have changed.

use super::{Application, DEPLOYMENTS, PODS, SECRETS};
use crate::journal::Violation;
use anyhow::{Context, Result, ensure};
use e2e::gateway::string;
use e2e::simulated_images::PULL_LABEL;
use http::{Method, StatusCode};
use serde_json::json;
use std::time::Instant;

struct RunningPod {
    uid: String,
    image_id: String,
}

impl Application<'_> {
    /// `move_tag` pushes a version, and returns the image's name.
    pub(crate) fn sleep_while_tag_moves(
        &self,
        name_prefix: &str,
        move_tag: impl Fn(u32) -> Result<String>,
        sleep: impl Fn() -> Result<()>,
    ) -> Result<()> {
        let mut attempts = 0;
        self.journal.retry(format_args!("see {} wake with its earlier image", self.cluster), || {
            attempts += 1;
            let name = format!("{name_prefix}-{attempts}");
            let result = self.deploy_and_move_tag(&name, &move_tag, &sleep);
            if result.as_ref().is_err_and(|error| error.is::<Violation>()) {
                return result;
            }
            self.delete(SECRETS, &name)?;
            self.wait_for_deletion(DEPLOYMENTS, &name)?;
            result
        })
    }

    fn deploy_and_move_tag(
        &self,
        name: &str,
        move_tag: &dyn Fn(u32) -> Result<String>,
        sleep: &dyn Fn() -> Result<()>,
    ) -> Result<()> {
        // A suspension would keep the Pod.
        self.session.call("updateCluster", &json!({"name": self.cluster, "spec": {"sleep": {"mode": "stop"}}}))?;
        // The requests wake the cluster.
        self.verify()?;
        let started_at = Instant::now();
        self.deploy_image(name, &move_tag(1)?)?;
        let before = self.wait_for_running_pod(name, |_| true)?;
        sleep()?;
        move_tag(2)?;
        let edit = json!({"stringData": {"VALUE": "new"}});
        self.request(&Method::PATCH, &format!("{SECRETS}/{name}"), &edit, StatusCode::OK)?;
        self.verify()?;
        let after = self.wait_for_running_pod(name, |_| true)?;
        ensure!(after.uid != before.uid, "the sleep has kept the Pod");
        if after.image_id != before.image_id {
            let message = format!("a wake has started {} instead of {}", after.image_id, before.image_id);
            // The replacement of a Pod that a fault has ended rightly gets the tag's current image.
            ensure!(!self.journal.has_had_fault_since(started_at), "after a fault, {message}");
            return Err(Violation(message).into());
        }
        // Only a Pod that runs with the earlier value prevents a sleep.
        if !self.request_sleep_despite(&format!("Secret {name} has changed"))? {
            let message = "a wake has started a Pod with the edited Secret";
            ensure!(!self.journal.has_had_fault_since(started_at), "after a fault, {message}");
            return Err(Violation(message.into()).into());
        }
        let restart = json!({"spec": {"template": {"metadata": {"annotations": {"restarted": "true"}}}}});
        self.request(&Method::PATCH, &format!("{DEPLOYMENTS}/{name}"), &restart, StatusCode::OK)?;
        self.wait_for_running_pod(name, |pod| pod.image_id != before.image_id).context("a rollout keeps the image")?;
        Ok(())
    }

    fn deploy_image(&self, name: &str, image: &str) -> Result<()> {
        let labels = json!({"app": name, PULL_LABEL: "true"});
        let container = json!({
            "name": "main", "image": image, "imagePullPolicy": "Always", "envFrom": [{"secretRef": {"name": name}}],
        });
        let pod = json!({"containers": [container], "terminationGracePeriodSeconds": 1});
        let spec = json!({
            "selector": {"matchLabels": labels}, "strategy": {"type": "Recreate"},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        });
        let owner = self.create_owner(name)?;
        self.create(DEPLOYMENTS, name, json!({"metadata": {"ownerReferences": [owner]}, "spec": spec}))
    }

    fn wait_for_running_pod(&self, app: &str, is_expected: impl Fn(&RunningPod) -> bool) -> Result<RunningPod> {
        self.journal.retry(format_args!("see a Pod of {app} run in {}", self.cluster), || {
            // A request to sleep may have arrived late. The requests wake the cluster.
            self.verify()?;
            let list = self.get(&format!("{PODS}?labelSelector=app%3D{app}"))?;
            let mut pods = list["items"].as_array().into_iter().flatten();
            let pod =
                pods.find(|pod| pod["status"]["phase"] == "Running" && pod["metadata"]["deletionTimestamp"].is_null());
            let pod = pod.with_context(|| format!("its Pods are {}", list["items"]))?;
            let image_id = string(&pod["status"]["containerStatuses"][0]["imageID"])?;
            ensure!(image_id.contains("@sha256:"), Violation(format!("the image ID {image_id} has no digest")));
            let pod = RunningPod { uid: string(&pod["metadata"]["uid"])?, image_id };
            ensure!(is_expected(&pod), "it has the image {}", pod.image_id);
            Ok(pod)
        })
    }
}
