//! One pass over one app: observes its current release, sets the readiness gates, and stores the verdict.

mod image_volumes;
mod start;

use super::judge::{self, Observation, POLL_INTERVAL, Progress, Verdict};
use super::{Answer, Clusters, GATE, neighbours, records, recovery, routes};
use crate::objects::{
    Kind, PROJECT_LABEL, deployed_at, find_container, has_url, http_port, is_managed, template_deployed_at,
};
use crate::releases::{DEFAULT_TIMEOUT, Findings, History, Origin, Record, Submission, list_replica_sets, pause};
use crate::rollout::{
    Snapshot, condition, current_pods, has_previous_container, health_path, is_active, list_pods, read_log,
};
use crate::{Error, NAMESPACE, Outcome, command, elements, probe_url, secrets, text};
use api::Cluster;
use controller_runtime::{Action, ApiKind, Client, ClientError, Patch};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The interval of the requests to a failed release that still runs, and may yet work.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(15);
const MAX_LOG_CHARS: usize = 4096;

pub(super) async fn run(
    clusters: &dyn Clusters,
    client: &Client,
    cluster: &Cluster,
    name: &str,
    progress: &mut Option<Progress>,
) -> Result<Action, Error> {
    let deployment = client.dynamic(Kind::Deployment.api_kind()).get(NAMESPACE, name).await?;
    let is_app = |deployment: &Value| is_managed(deployment) && deployment["metadata"]["deletionTimestamp"].is_null();
    let Some(deployment) = deployment.filter(is_app) else { return Ok(Action::Done) };
    let mut history = History::read(client, &deployment).await?;
    // A release whose record is refused, as by a quota, still gets its gates.
    let stored = records::store(client, &deployment, &mut history).await;
    let pods = list_pods(client, name).await?;
    let pass = Pass { clusters, client, cluster, name, deployment: &deployment, history: &history, pods: &pods };
    pass.set_gates(None).await?;
    let outcome = history.current().outcome;
    if outcome == Outcome::Failed && history.fallback().is_some() {
        recovery::return_to_fallback(client, &deployment, &history).await?;
        return Ok(Action::Done);
    }
    let is_paused = pause::is_paused(&deployment);
    // An edit with kubectl has replaced the paused release.
    if is_paused && history.trial().is_none() {
        pass.edit_deployment(pause::resume).await?;
        return Ok(Action::Done);
    }
    if !is_paused && deployment["metadata"]["labels"][PROJECT_LABEL].is_string() {
        match routes::set_aliases(client, name, &history.current().template).await {
            Err(error) if !is_refusal(&error) => return Err(error.into()),
            _ => {}
        }
    }
    let has_stale_command =
        |record: &Record| record.outcome == Outcome::Replaced && command::has_command(&record.template);
    if !is_paused && history.records.iter().take(2).any(has_stale_command) {
        pass.discard_commands(None).await?;
    }
    let mut action = Action::Done;
    // A new release wakes the cluster, and the wake triggers the next pass.
    if !cluster.is_asleep() {
        if pass.add_image_volumes().await? {
            return Ok(Action::After(Duration::ZERO));
        }
        if stored.is_ok()
            && let Some(action) = recovery::release_secret_edit(client, &deployment, &history).await?
        {
            return Ok(action);
        }
        if outcome != Outcome::Worked {
            // The time for the Pods starts at the end of a pause.
            let record = format!("{}/{}/{is_paused}", text(&deployment["metadata"]["uid"]), history.current().number);
            progress.take_if(|progress| progress.record != record);
            let progress = progress.get_or_insert_with(|| Progress::new(record, Timestamp::now()));
            action = match pass.coordinate(progress).await? {
                Some(action) => action,
                None => pass.judge(progress).await?,
            };
        } else if stored.is_ok() {
            recovery::release_url_change(client, cluster, &deployment, &history).await?;
        }
    }
    // The back-off of a refused write must not delay the next observation.
    let is_judging = matches!(action, Action::After(delay) if !delay.is_zero());
    match stored {
        Err(error) if is_judging && is_refusal(&error) => Ok(action),
        Err(error) => Err(error.into()),
        Ok(()) => Ok(action),
    }
}

/// Whether validation or a policy has refused a write.
fn is_refusal(error: &ClientError) -> bool {
    error.api().is_some_and(|error| matches!(error.code, 400 | 403 | 422)) && !error.is_namespace_terminating()
}

struct Pass<'a> {
    clusters: &'a dyn Clusters,
    client: &'a Client,
    cluster: &'a Cluster,
    name: &'a str,
    deployment: &'a Value,
    history: &'a History,
    /// The Pods of all releases.
    pods: &'a [Value],
}

impl Pass<'_> {
    async fn judge(&self, progress: &mut Progress) -> Result<Action, Error> {
        let Self { client, cluster, deployment, history, .. } = *self;
        let trial = history.trial();
        let replica_sets = list_replica_sets(client, deployment).await?;
        if trial.as_ref().is_some_and(|trial| trial.replaces_source) {
            self.stop_other_releases(&replica_sets).await?;
        }
        let pods = current_pods(deployment, &replica_sets, self.pods);
        let mut snapshot = Snapshot::new(cluster, deployment.clone(), pods, Timestamp::now());
        if snapshot.is_held() {
            return Ok(Action::Done);
        }
        let has_spoken_http = history.last_working().is_some_and(|record| record.findings.speaks_http);
        let is_in_project = trial.as_ref().is_some_and(|trial| trial.project.is_some());
        let was_paused = is_in_project || command::has_command(&history.current().template);
        let answer = self.request(&mut snapshot).await?;
        snapshot.now = Timestamp::now();
        let has_restarted = match progress.pod_to_confirm(&snapshot) {
            Some(pod) => has_previous_container(client, text(&pod["metadata"]["name"])).await,
            None => false,
        };
        let observation = Observation {
            snapshot: &snapshot,
            answer,
            has_restarted,
            needs_http: has_url(&history.current().template) && (has_spoken_http || is_in_project),
            deferred_replicas: trial.as_ref().and_then(|trial| trial.deferred_replicas(deployment)),
            submitted_at: if was_paused {
                None
            } else {
                trial.as_ref().and_then(|trial| trial.deployed_at.parse().ok())
            },
            timeout: trial.as_ref().map_or(DEFAULT_TIMEOUT, Submission::timeout),
            has_chosen_timeout: trial.is_some_and(|trial| trial.timeout_seconds.is_some()),
        };
        let verdict = judge::judge(&observation, progress);
        if let Some(is_answering) = observation.is_answering()
            && matches!(verdict, Verdict::Wait(_))
            && history.fallback().is_some()
        {
            self.set_gates(Some(is_answering)).await?;
        }
        // Without a release to return to, a failed one keeps running, and works once its cause is gone.
        if history.current().outcome == Outcome::Failed && !matches!(verdict, Verdict::Worked(_)) {
            progress.excuse();
            return Ok(match answer {
                Some(_) if progress.is_answering() => Action::After(POLL_INTERVAL),
                Some(_) => Action::After(RECOVERY_INTERVAL),
                None => Action::Done,
            });
        }
        match verdict {
            Verdict::Wait(delay) => return Ok(Action::After(delay)),
            Verdict::Worked(findings) => self.accept(findings).await?,
            Verdict::TimedOut(findings) => self.fail(findings).await?,
            Verdict::Failed { mut findings, since } => {
                let others = neighbours::list(client, self.name).await?;
                // The scaler moves such a Pod to a larger node. Compose files seldom reserve memory.
                let has_exhausted_node =
                    |pod: &Value| condition(pod, node_api::exhaustion::CONDITION_TYPE)["status"] == "True";
                let will_move = is_in_project
                    && snapshot.pods.iter().any(has_exhausted_node)
                    && crate::scaling_failure(cluster).is_none();
                if will_move || neighbours::were_starting(cluster, &others, since, snapshot.now) {
                    progress.excuse();
                    return Ok(Action::After(POLL_INTERVAL));
                }
                let has_completed = |pod: &Value| {
                    judge::last_exit(find_container(&pod["status"]["containerStatuses"]))["exitCode"] == 0
                };
                if is_in_project
                    && snapshot.pods.iter().any(has_completed)
                    && let Some(cause) = &mut findings.cause
                {
                    cause.push_str("; if the service is meant to end, set x-socialweb.once");
                }
                self.fail(findings).await?;
            }
        }
        // The next pass acts on the stored outcome.
        Ok(Action::After(Duration::ZERO))
    }

    /// Requests the health path or `/` from one Pod, with the host name that visitors use.
    async fn request(&self, snapshot: &mut Snapshot<'_>) -> Result<Option<Answer>, ClientError> {
        let Some(pod) = judge::witness(&snapshot.pods).cloned() else { return Ok(None) };
        let ingress = self.client.dynamic(Kind::Ingress.api_kind()).get(NAMESPACE, self.name).await?;
        snapshot.ingress = ingress.unwrap_or_default();
        let app_url = snapshot.address().map_or_else(|| format!("http://{}", self.name), |address| address.url);
        let port = http_port(find_container(&pod["spec"]["containers"])).and_then(|port| u16::try_from(port).ok());
        let Some((port, url)) = port.zip(probe_url(&app_url, health_path(&pod)).ok()) else {
            // The app has no HTTP port, so only the Pod's readiness is known.
            return Ok(Some(Answer::NotHttp));
        };
        let Ok(ip) = text(&pod["status"]["podIP"]).parse::<IpAddr>() else { return Ok(None) };
        let node = text(&pod["spec"]["nodeName"]);
        Ok(Some(self.clusters.request(self.client.cluster_name(), node, SocketAddr::new(ip, port), &url).await))
    }

    /// Records that the current release has worked. The outcome is written last, so that a later pass repeats the other
    /// writes. The scaling is first, because a return undoes it.
    async fn admit(&self, findings: Findings) -> Result<(), Error> {
        let Self { client, deployment, history, .. } = *self;
        // Without any record, the outcome follows from the end of the rollout.
        if !history.has_stored_record() {
            return Ok(());
        }
        if let Err(error) = recovery::apply_deferred_scaling(client, deployment, history).await {
            return self.fail_if_refused("scale the Deployment", error, findings).await;
        }
        if let Err(error) = records::update_shared_secret(client, deployment, history).await {
            let write = format!("update the Secret {}", secrets::shared_name(self.name));
            return self.fail_if_refused(&write, error, findings).await;
        }
        let record = history.current();
        let trial = history.trial().unwrap_or_default();
        let remove_unused = async {
            if matches!(trial.origin, Origin::Deploy | Origin::Rollback) && !has_url(&record.template) {
                routes::remove_url(client, self.name, &record.template).await?;
            }
            crate::project::remove_services(client, &trial.project.unwrap_or_default().removed).await
        };
        match remove_unused.await {
            // The next run tries again.
            Err(Error::Client(error)) if is_refusal(&error) => {}
            result => result?,
        }
        if record.object_name.is_none() {
            let worked = Record { outcome: Outcome::Worked, findings, ..record.clone() };
            return Ok(worked.keep_in_deployment(client, deployment).await?);
        }
        Ok(record.conclude(client, Outcome::Worked, &findings).await?)
    }

    async fn fail_if_refused(&self, write: &str, error: ClientError, findings: Findings) -> Result<(), Error> {
        // The other releases of an atomic run may have worked already.
        if !is_refusal(&error) || self.history.fallback().is_none() || findings.has_passed {
            return Err(error.into());
        }
        let cause = Some(format!("cannot {write}: {error}"));
        self.fail(Findings { cause, has_run: true, ..findings }).await
    }

    async fn fail(&self, mut findings: Findings) -> Result<(), Error> {
        let record = self.history.current();
        if record.object_name.is_none() {
            return recovery::return_to_fallback(self.client, self.deployment, self.history).await;
        }
        if record.description.origin == Origin::SecretEdit
            && self.history.fallback().is_some()
            && let Some(cause) = &mut findings.cause
        {
            cause.push_str(&format!("; the edit of the Secret {} is undone", secrets::shared_name(self.name)));
        }
        if let Some(pod) = &findings.pod
            && let Some(log) = read_log(self.client, pod).await
        {
            let excess = log.chars().count().saturating_sub(MAX_LOG_CHARS);
            findings.log = Some(log.chars().skip(excess).collect());
        }
        Ok(record.conclude(self.client, Outcome::Failed, &findings).await?)
    }

    /// Sets the gates that follow from the history, or with `is_answering`, those of the current release.
    async fn set_gates(&self, is_answering: Option<bool>) -> Result<(), ClientError> {
        let api = self.client.dynamic(ApiKind::of::<Pod>());
        let has_gate =
            |pod: &&Value| elements(&pod["spec"]["readinessGates"]).iter().any(|gate| gate["conditionType"] == GATE);
        for pod in self.pods.iter().filter(|pod| is_active(pod)).filter(has_gate) {
            let run = template_deployed_at(pod);
            let is_open = match is_answering {
                None => self.history.gate_of(run),
                Some(_) if run != deployed_at(self.deployment) => None,
                is_answering => is_answering,
            };
            let Some(is_open) = is_open else { continue };
            if is_open == (condition(pod, GATE)["status"] == "True") {
                continue;
            }
            let status = if is_open { "True" } else { "False" };
            let gate =
                json!({"type": GATE, "status": status, "lastTransitionTime": format!("{:.0}", Timestamp::now())});
            let patch = Patch::Strategic(json!({"status": {"conditions": [gate]}}));
            match api.patch_subresource(NAMESPACE, text(&pod["metadata"]["name"]), "status", &patch).await {
                Err(error) if !error.is_not_found() => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Stops the Pods that a preview has from its source. The Deployment's controller does not start them again.
    async fn stop_other_releases(&self, replica_sets: &[Value]) -> Result<(), ClientError> {
        let api = self.client.dynamic(ApiKind::of::<ReplicaSet>());
        let submitted_at = deployed_at(self.deployment).parse::<Timestamp>().ok();
        let is_earlier = |set: &&Value| deployed_at(set).parse::<Timestamp>().ok() < submitted_at;
        for set in replica_sets.iter().filter(is_earlier).filter(|set| set["spec"]["replicas"] != 0) {
            let patch = Patch::Merge(json!({"spec": {"replicas": 0}}));
            api.patch(NAMESPACE, text(&set["metadata"]["name"]), &patch).await?;
        }
        Ok(())
    }
}
