//! Asks for the application's volume on a second node. Without this step, the scheduler alone prevents two writers.

use super::{Application, PODS, SECRETS};
use crate::gateway::{REQUEST_TIMEOUT, with_timeout};
use anyhow::{Context, Result, bail};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const EVENTS: &str = "/api/v1/namespaces/default/events";
/// A node reports a cause once, and drops an Event that it cannot write. After this time, a new Pod asks again.
const EVENT_TIMEOUT: Duration = Duration::from_secs(30);

impl Application<'_> {
    /// Writes `key` while a Pod on another node has the same claim.
    pub(crate) fn write_beside_second_node(&mut self, key: String) -> Result<()> {
        let owner = self.create_owner(&key)?;
        let placeholder = format!("{key}-placeholder");
        let second_writer = format!("{key}-writer");
        let mut pending_since: Option<Instant> = None;
        self.journal.retry(format_args!("ask for the volume of {} on a second node", self.cluster), || {
            let term =
                json!({"labelSelector": {"matchLabels": {"app": "kv"}}, "topologyKey": "kubernetes.io/hostname"});
            let affinity = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
            let pod = self.get_or_create_pod(&placeholder, &owner, json!({"affinity": affinity}))?;
            let node = pod["spec"]["nodeName"].as_str().context("there is no second node")?;
            let spec = json!({"nodeName": node, "volumes": self.volumes()});
            // This Pod rightly gets the volume if a fault has ended the first node.
            if self.get_or_create_pod(&second_writer, &owner, spec)?["status"]["phase"] != "Pending" {
                return Ok(());
            }
            let events = self.get(&format!("{EVENTS}?fieldSelector=involvedObject.name%3D{second_writer}"))?;
            if events.to_string().contains("Multi-Attach error") {
                return Ok(());
            }
            let since = *pending_since.get_or_insert_with(Instant::now);
            if since.elapsed() > EVENT_TIMEOUT {
                self.delete(PODS, &second_writer)?;
                pending_since = None;
            }
            bail!("the Events are {}", events["items"])
        })?;
        self.delete(PODS, &placeholder)?;
        self.write_with(key.clone(), |application| application.delete_if_started(&second_writer))?;
        self.delete(PODS, &second_writer)?;
        self.delete(SECRETS, &key)
    }

    /// After the loss of the first node, the second writer can get the volume before the application's new Pod, which
    /// may already be bound to a third node. That Pod then waits for the volume, as it does in Kubernetes.
    fn delete_if_started(&self, name: &str) -> Result<()> {
        let pods = self.get(&format!("{PODS}?fieldSelector=metadata.name%3D{name}"))?;
        if pods["items"].get(0).is_some_and(|pod| pod["status"]["phase"] != "Pending") {
            self.delete(PODS, name)?;
        }
        Ok(())
    }

    fn get_or_create_pod(&self, name: &str, owner: &Value, mut spec: Value) -> Result<Value> {
        let mut pods = self.get(&format!("{PODS}?fieldSelector=metadata.name%3D{name}"))?;
        if let Some(pod) = pods["items"].get_mut(0) {
            return Ok(pod.take());
        }
        spec["containers"] = json!([{"name": "main", "image": e2e::IMAGE}]);
        if spec["volumes"].is_array() {
            spec["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
        }
        spec["terminationGracePeriodSeconds"] = json!(1);
        let pod = json!({"metadata": {"name": name, "ownerReferences": [owner]}, "spec": spec});
        with_timeout(REQUEST_TIMEOUT, self.client.post_json::<Value>(PODS, &pod))?;
        bail!("the Pod {name} has just been created")
    }
}
