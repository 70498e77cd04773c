//! Merges the logs of all Pods of an app.

pub(crate) mod saved;

use crate::apps::read_deployment;
use crate::objects::{CONTAINER, NAME_LABEL, find_container, managed_selector};
use crate::{Error, NAMESPACE, command, elements, list_path, name_of, text};
use api::Cluster;
use controller_runtime::{Client, ClientError, encode};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeSet;

const DEFAULT_LINES: u32 = 100;
const MAX_LINES: u32 = 1000;
const MAX_PODS: usize = 16;
const MAX_BYTES_PER_POD: usize = 128 << 10;

/// Selects the lines of each Pod.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogQuery {
    /// The number of last lines, from 1 to 1000. The default is 100, or 1000 with `since`.
    pub lines: Option<u32>,
    /// Omits the lines from before this second.
    pub since: Option<Timestamp>,
}

/// A line that a container has written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLine {
    /// The time on the Pod's node.
    pub time: Timestamp,
    /// The name of the Pod.
    pub pod: String,
    /// The line, without its end.
    pub text: String,
}

/// The log of an app.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Logs {
    /// The lines, oldest first.
    pub lines: Vec<LogLine>,
    /// The reasons that lines are missing.
    pub warnings: Vec<String>,
}

impl LogQuery {
    /// Reads the log of the app `name` in `cluster`, to which `client` must be connected. It wakes no cluster.
    pub async fn read(self, client: &Client, cluster: &Cluster, name: &str) -> Result<Logs, Error> {
        if self.lines.is_some_and(|lines| !(1..=MAX_LINES).contains(&lines)) {
            return Err(Error::Invalid(format!("the number of lines must be from 1 to {MAX_LINES}")));
        }
        let deployment = read_deployment(client, name).await?;
        if !cluster.is_asleep() {
            let logs = self.read_pods(client, &deployment).await?;
            return Ok(self.add_saved(client, name, logs).await?);
        }
        let cluster = name_of(cluster);
        let warning = format!("the cluster is asleep, so the log ends there (CLI: `cluster wake {cluster}` wakes it)");
        Ok(self.add_saved(client, name, Logs { lines: Vec::new(), warnings: vec![warning] }).await?)
    }

    /// Fills a log that is shorter than requested with the lines of the Pods that a sleep has ended.
    async fn add_saved(self, client: &Client, name: &str, mut logs: Logs) -> Result<Logs, ClientError> {
        let missing_count = (self.lines.unwrap_or(DEFAULT_LINES) as usize).saturating_sub(logs.lines.len());
        if missing_count == 0 {
            return Ok(logs);
        }
        let mut lines = saved::read(client, name).await?;
        let present_pods: BTreeSet<&str> = logs.lines.iter().map(|line| line.pod.as_str()).collect();
        lines.retain(|line| !present_pods.contains(line.pod.as_str()));
        lines.retain(|line| self.since.is_none_or(|since| line.time.as_second() >= since.as_second()));
        lines.drain(..lines.len().saturating_sub(missing_count));
        lines.append(&mut logs.lines);
        Ok(Logs { lines, ..logs })
    }

    async fn read_pods(self, client: &Client, deployment: &Value) -> Result<Logs, Error> {
        let mut logs = Logs::default();
        let name = text(&deployment["metadata"]["name"]);
        let selector = if command::runs_once(&deployment["spec"]["template"]) {
            format!("{}={name},{}", command::APP_LABEL, command::RELEASE_LABEL)
        } else {
            format!("{},{NAME_LABEL}={name}", managed_selector())
        };
        let pods: Value = client.get_json(&list_path("/api/v1", "pods", &selector)).await?;
        let started: Vec<&Value> = elements(&pods["items"]).iter().filter(|pod| has_started(pod)).collect();
        if started.is_empty() {
            logs.warnings.push("no container has started yet".to_owned());
        } else if started.len() > MAX_PODS {
            logs.warnings
                .push(format!("only the logs of {MAX_PODS} Pods are shown (CLI: use `kubectl logs` for the others)"));
        }
        for pod in started.into_iter().take(MAX_PODS) {
            let pod = text(&pod["metadata"]["name"]);
            match self.read_newest(client, pod).await {
                Ok((log, is_cut)) => logs.add(pod, &log, is_cut),
                Err(error) if error.is_not_found() => {}
                Err(error) => logs.warnings.push(format!("cannot read the log of Pod {pod}: {error}")),
            }
        }
        logs.lines.sort_by_key(|line| line.time);
        Ok(logs)
    }

    /// Returns the newest lines that fit the limit, and whether the limit has omitted any. The API cuts the newest ones.
    async fn read_newest(self, client: &Client, pod: &str) -> Result<(String, bool), ClientError> {
        let default_lines = if self.since.is_some() { MAX_LINES } else { DEFAULT_LINES };
        let mut lines = self.lines.unwrap_or(default_lines) as usize;
        let mut is_cut = false;
        loop {
            let log = client.get_text(&self.path(pod, lines)).await?;
            let is_full = log.len() >= MAX_BYTES_PER_POD;
            if !is_full || lines == 1 {
                return Ok((log, is_cut || is_full));
            }
            is_cut = true;
            lines = log.lines().count().saturating_sub(1).min(lines * 2 / 3).max(1);
        }
    }

    fn path(self, pod: &str, lines: usize) -> String {
        let mut path = format!(
            "/api/v1/namespaces/{NAMESPACE}/pods/{}/log?container={CONTAINER}&timestamps=true&limitBytes={MAX_BYTES_PER_POD}",
            encode(pod)
        );
        if let Some(since) = self.since {
            path.push_str(&format!("&sinceTime={}", encode(&format!("{since:.0}"))));
        }
        format!("{path}&tailLines={lines}")
    }
}

impl Logs {
    fn add(&mut self, pod: &str, log: &str, is_cut: bool) {
        if is_cut || log.lines().count() >= MAX_LINES as usize {
            let limit = MAX_BYTES_PER_POD >> 10;
            self.warnings.push(format!(
                "the log of Pod {pod} is cut to its last {MAX_LINES} lines or {limit} KiB (CLI: use `kubectl logs`)"
            ));
        }
        for line in log.lines().take(MAX_LINES as usize) {
            let (time, text) = line.split_once(' ').unwrap_or((line, ""));
            if let Ok(time) = time.parse() {
                self.lines.push(LogLine { time, pod: pod.to_owned(), text: text.to_owned() });
            }
        }
    }
}

fn has_started(pod: &Value) -> bool {
    let container = find_container(&pod["status"]["containerStatuses"]);
    let states =
        [&container["state"]["running"], &container["state"]["terminated"], &container["lastState"]["terminated"]];
    states.into_iter().any(Value::is_object)
}
