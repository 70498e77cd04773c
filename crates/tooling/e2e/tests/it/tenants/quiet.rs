//! The quiet account, whose requests and controllers must proceed.

use super::client::{Api, CLUSTER_ROLES, CONFIG_MAPS, CRDS, JOBS, REPLICA_SETS, any_content, crd, idle_job, workload};
use anyhow::{Context, Result, bail, ensure};
use e2e::TestEnv;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

/// Generous, because the server is a debug build on a host that runs other tests. Without the guards, requests get no
/// response at all.
const MAX_LATENCY: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(50);
const OWNERS: &str = "/apis/example.org/v1/owners";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

/// Writes and reads in the background until it is dropped.
pub(super) struct QuietAccount {
    api: Api,
    /// The duration of each round of requests, or its error.
    rounds: Receiver<Result<Duration>>,
}

impl QuietAccount {
    /// Creates the account and its cluster on a running server.
    pub(super) fn create(env: &TestEnv) -> Result<Self> {
        Self::start(&Api::operator(env)?.create_workspace("quiet")?.create_cluster("main")?)
    }

    pub(super) fn start(api: &Api) -> Result<Self> {
        let created = api.post(CRDS, &crd("example.org", "Owner", any_content()))?;
        ensure!(matches!(created.status, 201 | 409), "status {}", created.status);
        let ((sender, rounds), background) = (mpsc::channel(), api.reconnect()?);
        std::thread::spawn(move || {
            while sender.send(request_round(&background)).is_ok() {
                std::thread::sleep(PAUSE);
            }
        });
        Ok(Self { api: api.clone(), rounds })
    }

    /// Checks the account, pauses it while `disruption` restarts or kills a server, and checks it again.
    pub(super) fn check_around(self, disruption: impl FnOnce() -> Result<()>) -> Result<Self> {
        self.check().context("the quiet account, before a restart")?;
        drop(self.rounds);
        disruption()?;
        let resumed = Self::start(&self.api.reconnect()?)?;
        resumed.check().context("the quiet account, after a restart")?;
        Ok(resumed)
    }

    /// Runs the controllers once, and checks the background requests since the last call. Returns the slowest.
    pub(super) fn check(&self) -> Result<Duration> {
        run_controllers(&self.api)?;
        let mut rounds: Vec<Result<Duration>> = self.rounds.try_iter().collect();
        // The round in flight may be the one that is stuck.
        let Ok(current) = self.rounds.recv_timeout(MAX_LATENCY * 3) else { bail!("a request got no response") };
        rounds.push(current);
        let slowest = rounds.into_iter().collect::<Result<Vec<_>>>()?.into_iter().max().unwrap_or_default();
        ensure!(slowest < MAX_LATENCY, "a request took {slowest:?}");
        Ok(slowest)
    }
}

/// Creates, lists and deletes a ConfigMap. Returns the duration of the slowest request.
fn request_round(api: &Api) -> Result<Duration> {
    let name = unique_name();
    let requests: [&dyn Fn() -> Result<()>; 3] = [
        &|| api.create(CONFIG_MAPS, &json!({"metadata": {"name": name}})).map(drop),
        &|| api.get(CONFIG_MAPS)?.ok().map(drop),
        &|| api.delete(&format!("{CONFIG_MAPS}/{name}")),
    ];
    requests.iter().try_fold(Duration::ZERO, |slowest, request| {
        let started = Instant::now();
        request()?;
        Ok(slowest.max(started.elapsed()))
    })
}

/// Waits for each controller that a shape loads, and for the garbage collection of built-in and custom objects.
fn run_controllers(api: &Api) -> Result<()> {
    let name = unique_name();
    api.create(DEPLOYMENTS, &workload(&name, json!({"replicas": 0})))?;
    api.create(JOBS, &idle_job(&name, 1))?;
    let rule = json!({"nonResourceURLs": ["/quiet"], "verbs": ["get"]});
    let labels = json!({"part-of": name});
    api.create(
        CLUSTER_ROLES,
        &json!({"metadata": {"name": format!("{name}-part"), "labels": labels}, "rules": [rule]}),
    )?;
    let aggregation = json!({"clusterRoleSelectors": [{"matchLabels": labels}]});
    api.create(CLUSTER_ROLES, &json!({"metadata": {"name": name}, "aggregationRule": aggregation}))?;
    let owner = api.create(OWNERS, &json!({"metadata": {"name": name}}))?;
    let reference =
        json!({"apiVersion": "example.org/v1", "kind": "Owner", "name": name, "uid": owner["metadata"]["uid"]});
    api.create(CONFIG_MAPS, &json!({"metadata": {"name": name, "ownerReferences": [reference]}}))?;

    let replica_sets = format!("{REPLICA_SETS}?labelSelector=app={name}");
    let items = |list: &Value| list["items"].as_array().cloned().unwrap_or_default();
    api.wait_for(&replica_sets, |list| items(list).iter().any(|set| set["status"]["observedGeneration"] == 1))?;
    api.wait_for(&format!("{JOBS}/{name}"), |job| job["status"]["startTime"].is_string())?;
    api.wait_for(&format!("{CLUSTER_ROLES}/{name}"), |role| role["rules"] == json!([rule]))?;
    api.delete(&format!("{DEPLOYMENTS}/{name}"))?;
    api.delete(&format!("{OWNERS}/{name}"))?;
    api.wait_for(&replica_sets, |list| items(list).is_empty())?;
    api.wait_for_deletion(&format!("{CONFIG_MAPS}/{name}"))
}

fn unique_name() -> String {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    format!("quiet-{}", NEXT.fetch_add(1, Ordering::Relaxed))
}
