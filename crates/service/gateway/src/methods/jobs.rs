//! `getJob`: the status and logs of a Job in one call.

use super::{Call, elements, omit_nulls, path_segment};
use crate::cluster::ClusterName;
use crate::{Error, ErrorKind, Result};
use controller_runtime::{Client, encode};
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

const DEFAULT_TAIL_LINES: u32 = 100;
const MAX_TAIL_LINES: u32 = 5000;
const MAX_LOG_BYTES: usize = 64 << 10;
const MAX_PODS: usize = 32;
const MAX_LOGS: usize = 64;
/// The time limit for all logs together.
const LOGS_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct JobQuery {
    cluster: ClusterName,
    namespace: String,
    name: String,
    tail_lines: Option<u32>,
}

pub(crate) async fn get(Call { caller, input }: Call) -> Result<Value> {
    let query: JobQuery = input.parse()?;
    let tail_lines = query.tail_lines.unwrap_or(DEFAULT_TAIL_LINES);
    if tail_lines > MAX_TAIL_LINES {
        return Err(Error::invalid(format!("tailLines must be at most {MAX_TAIL_LINES}")));
    }
    let (namespace, name) = (path_segment("namespace", &query.namespace)?, path_segment("name", &query.name)?);
    let client = caller.owner_client(&query.cluster).await?;
    let job: Value = client.get_json(&format!("/apis/batch/v1/namespaces/{namespace}/jobs/{name}")).await?;
    let pods_path = format!("/api/v1/namespaces/{namespace}/pods");
    let pods = newest_pods(&client, &pods_path, &job).await?;
    let mut logs = LogReader { client, pods_path, tail_lines, deadline: Instant::now() + LOGS_TIMEOUT, logs_read: 0 };
    let mut pod_summaries = Vec::new();
    for pod in &pods {
        pod_summaries.push(summarize_pod(pod, &mut logs).await);
    }
    let status = &job["status"];
    let conditions = elements(&status["conditions"]).iter().map(|condition| {
        omit_nulls(
            ["type", "status", "reason", "message"]
                .into_iter()
                .map(|field| (field, condition[field].clone()))
                .collect(),
        )
    });
    Ok(omit_nulls(json!({
        "namespace": query.namespace,
        "name": query.name,
        "uid": job["metadata"]["uid"],
        "phase": phase(&job, &pods),
        "active": status["active"].as_u64().unwrap_or(0),
        "succeeded": status["succeeded"].as_u64().unwrap_or(0),
        "failed": status["failed"].as_u64().unwrap_or(0),
        "startTime": status["startTime"],
        "completionTime": status["completionTime"],
        "conditions": conditions.collect::<Value>(),
        "pods": pod_summaries,
    })))
}

/// Returns the last [`MAX_PODS`] Pods of a Job, in order of creation.
async fn newest_pods(client: &Client, pods_path: &str, job: &Value) -> Result<Vec<Value>> {
    let labels = job["spec"]["selector"]["matchLabels"].as_object().into_iter().flatten();
    let selector: Vec<_> = labels.map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default())).collect();
    let list: Value = client.get_json(&format!("{pods_path}?labelSelector={}", encode(&selector.join(",")))).await?;
    let is_job = |owner: &Value| owner["uid"] == job["metadata"]["uid"];
    let mut pods: Vec<_> = elements(&list["items"]).iter().collect();
    pods.retain(|pod| elements(&pod["metadata"]["ownerReferences"]).iter().any(is_job));
    pods.sort_by_key(|pod| pod["metadata"]["creationTimestamp"].as_str());
    Ok(pods.drain(pods.len().saturating_sub(MAX_PODS)..).cloned().collect())
}

fn phase(job: &Value, pods: &[Value]) -> &'static str {
    let conditions = elements(&job["status"]["conditions"]);
    let has_condition =
        |name: &str| conditions.iter().any(|condition| condition["type"] == name && condition["status"] == "True");
    if has_condition("Complete") {
        "Succeeded"
    } else if has_condition("Failed") {
        "Failed"
    } else if pods.iter().any(|pod| pod["status"]["phase"] != "Pending") {
        "Running"
    } else {
        "Pending"
    }
}

async fn summarize_pod(pod: &Value, logs: &mut LogReader) -> Value {
    let pod_name = pod["metadata"]["name"].as_str().unwrap_or_default();
    let mut containers = Vec::new();
    for (specs, statuses) in [("initContainers", "initContainerStatuses"), ("containers", "containerStatuses")] {
        for spec in elements(&pod["spec"][specs]) {
            let name = spec["name"].as_str().unwrap_or_default();
            let status =
                elements(&pod["status"][statuses]).iter().find(|status| status["name"] == name).unwrap_or(&Value::Null);
            let state = ["terminated", "running"]
                .into_iter()
                .find(|state| status["state"][state].is_object())
                .unwrap_or("waiting");
            let details = &status["state"][state];
            let mut container =
                json!({"name": name, "state": state, "reason": details["reason"], "exitCode": details["exitCode"]});
            if state != "waiting" || status["lastState"]["terminated"].is_object() {
                match logs.read(pod_name, name).await {
                    Ok(log) => container["log"] = log.into(),
                    Err(error) => container["logError"] = error.message.into(),
                }
            }
            containers.push(omit_nulls(container));
        }
    }
    omit_nulls(
        json!({"name": pod_name, "phase": pod["status"]["phase"], "node": pod["spec"]["nodeName"], "containers": containers}),
    )
}

/// Reads container logs within the limits of one call.
struct LogReader {
    client: Client,
    pods_path: String,
    tail_lines: u32,
    deadline: Instant,
    logs_read: usize,
}

impl LogReader {
    async fn read(&mut self, pod: &str, container: &str) -> Result<String> {
        self.logs_read += 1;
        if self.logs_read > MAX_LOGS {
            return Err(Error::invalid(format!("one call returns at most {MAX_LOGS} logs; use kubectl logs")));
        }
        let path = format!(
            "{}/{}/log?container={}&tailLines={}",
            self.pods_path,
            encode(pod),
            encode(container),
            self.tail_lines
        );
        let log = timeout_at(self.deadline, self.client.get_text(&path))
            .await
            .map_err(|_| ErrorKind::ClusterUnavailable.with("timed out reading the log"))??;
        Ok(log[log.ceil_char_boundary(log.len().saturating_sub(MAX_LOG_BYTES))..].to_owned())
    }
}
