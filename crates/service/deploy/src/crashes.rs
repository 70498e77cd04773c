//! Reports the restarts of an app whose Pods may be ready again.

use crate::failures::describe_exit;
use crate::objects::find_container;
use crate::rollout::{is_active, read_container_log};
use crate::text;
use api::Cluster;
use controller_runtime::Client;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::time::Duration;

/// A node that does not respond must not hide the rest of the app's state.
const LOG_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_CAUSE_CHARS: usize = 1024;

/// The last exit of an app's container that its node has restarted.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Crash {
    /// The restarts of the app's container in all present Pods.
    pub restarts: u64,
    /// The Pod of the last exit.
    pub pod: String,
    /// The cause, such as `exited with code 3`.
    pub cause: String,
    /// The time of the exit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exited_at: Option<Timestamp>,
    /// The end of that container's log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<String>,
}

impl Crash {
    /// Returns `None` if no container of these Pods has been restarted. It wakes no cluster.
    pub(crate) async fn read(client: &Client, cluster: &Cluster, pods: &[&Value]) -> Option<Self> {
        let mut crash = Self::of_pods(pods)?;
        if !cluster.is_asleep() {
            let log = tokio::time::timeout(LOG_TIMEOUT, read_container_log(client, &crash.pod, true)).await;
            crash.log = log.ok().flatten();
        }
        Some(crash)
    }

    fn of_pods(pods: &[&Value]) -> Option<Self> {
        let restarts_of = |pod: &Value| status_of(pod)["restartCount"].as_u64().unwrap_or(0);
        let exit_time = |pod: &Value| text(&last_exit(pod)["finishedAt"]).parse::<Timestamp>().ok();
        let restarted: Vec<&Value> =
            pods.iter().copied().filter(|pod| is_active(pod) && restarts_of(pod) > 0).collect();
        let pod = *restarted.iter().max_by_key(|pod| exit_time(pod))?;
        Some(Self {
            restarts: restarted.iter().map(|pod| restarts_of(pod)).fold(0, u64::saturating_add),
            pod: text(&pod["metadata"]["name"]).to_owned(),
            cause: describe_exit(last_exit(pod)).chars().take(MAX_CAUSE_CHARS).collect(),
            exited_at: exit_time(pod),
            log: None,
        })
    }
}

fn status_of(pod: &Value) -> &Value {
    find_container(&pod["status"]["containerStatuses"])
}

fn last_exit(pod: &Value) -> &Value {
    &status_of(pod)["lastState"]["terminated"]
}
