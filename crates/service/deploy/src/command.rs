//! Runs a *command*: one container with the image, the variables and the volumes of a release, in a Job that makes one
//! attempt. It is a release command, a one-time service, or that of `app run`.

use crate::failures::{BACKING_OFF, REGISTRY_UNAVAILABLE, describe_exit};
use crate::objects::{
    self, JOINING_CPU_MILLIS, JOINING_MEMORY_MIB, Kind, annotation, arguments, escape, find_container, remove,
    short_hash, template_deployed_at,
};
use crate::releases::{History, SUBMISSION_ANNOTATION, check_timeout};
use crate::rollout::{SCALER_DELAY, awaited_apps, condition, log_path};
use crate::secrets::Values;
use crate::{Error, NAMESPACE, container_failure, elements, list_path, scaling_failure, text};
use api::Cluster;
use controller_runtime::{
    ApiKind, Client, ClientError, DeleteOptions, ListOptions, Patch, Propagation, ResourceClient,
};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use node_api::apps::{NOT_COPIED_ANNOTATION, START_AFTER_ANNOTATION, argument_variable, names};
use node_api::image_volumes::{MISSING_REASON, REQUIRE_ANNOTATION};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The annotation of a Pod template with its release command as JSON.
pub(crate) const RELEASE_COMMAND_ANNOTATION: &str = "socialweb.computer/release-command";
/// Marks the Pod template of a one-time service. Its Deployment has no replicas.
pub(crate) const ONCE_ANNOTATION: &str = "socialweb.computer/runs-once";
/// The label of a Job and its Pod with the name of their app. The app's own labels would give the Pod traffic.
pub(crate) const APP_LABEL: &str = "socialweb.computer/command-of";
/// Marks the Job of a release, and its Pod.
pub(crate) const RELEASE_LABEL: &str = "socialweb.computer/release-command";
const CANCELLED_ANNOTATION: &str = "socialweb.computer/cancelled";
const DEFAULT_TIMEOUT_SECONDS: u32 = 3600;
const KEPT_SECONDS: u32 = 3600;
const MAX_COMMAND_BYTES: usize = 64 << 10;
const MAX_OUTPUT_BYTES: usize = 1 << 20;
const MAX_MESSAGE_CHARS: usize = 1024;

/// The input of `app run`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Command {
    /// Replaces the entrypoint and the arguments. It may be empty for a one-time service.
    pub command: Vec<String>,
    /// The time after which the command is stopped. The default is an hour.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_seconds: Option<u32>,
}

/// The state of a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// Its container has not started yet.
    #[default]
    Waiting,
    /// Its container cannot start. It starts if the cause goes away before it is stopped.
    Blocked,
    /// Its container runs.
    Running,
    /// It has exited with 0.
    Succeeded,
    /// It has exited with another code, or was stopped.
    Failed,
}

/// The state and the output of a command.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Status {
    /// The name of its Job.
    pub id: String,
    /// The state.
    pub state: State,
    /// Describes the state, and continues a sentence that starts with "the command".
    pub message: String,
    /// The exit code, if the container has exited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i64>,
    /// The name of its Pod.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<String>,
    /// Both output streams, from the requested offset.
    pub output: String,
    /// The reason that a part of the output is missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

impl Command {
    /// Starts the command in the release of the app `name` that serves.
    pub async fn start(&self, client: &Client, name: &str) -> Result<Status, Error> {
        check_words(&self.command)?;
        check_timeout(self.timeout_seconds)?;
        let deployment = crate::apps::read_deployment(client, name).await?;
        let history = History::read(client, &deployment).await?;
        let replaces_source = history.trial().is_some_and(|trial| trial.replaces_source);
        let release = if replaces_source { history.current() } else { history.base() };
        let mut template = release.template.clone();
        if self.command.is_empty() && !runs_once(&template) {
            return Err(Error::Invalid(format!("name the command, as in `app run {name} -- ls /`")));
        }
        objects::pin_image(&mut template, release.findings.digest.as_deref());
        let id = format!("{name}-run-{}", job_suffix(&Timestamp::now().to_string()));
        objects::set_annotation(&mut template, NOT_COPIED_ANNOTATION, "true");
        // The controller adds volumes only to releases.
        objects::set_annotation(&mut template, REQUIRE_ANNOTATION, "");
        let seconds = self.timeout_seconds.unwrap_or(DEFAULT_TIMEOUT_SECONDS);
        let (command, values) = arguments::hide_run(&mut template, &self.command, &id)?;
        let mut job = build_job(&deployment, template, &id, &command, seconds.into());
        objects::set_annotation(&mut job, NOT_COPIED_ANNOTATION, "true");
        job["spec"]["ttlSecondsAfterFinished"] = KEPT_SECONDS.into();
        create_with_arguments(client, &job, &values).await?;
        Ok(Status { id, message: "waits for its Pod".to_owned(), ..Status::default() })
    }
}

/// Creates a Job, and the Secret with its arguments. That must exist before the Pod does, so it belongs to the Job's owner
/// until the Job has a UID.
async fn create_with_arguments(client: &Client, job: &Value, values: &Values) -> Result<(), ClientError> {
    if values.is_empty() {
        return jobs(client).create(NAMESPACE, job).await.map(drop);
    }
    let id = text(&job["metadata"]["name"]);
    let secrets = client.dynamic(Kind::Secret.api_kind());
    let metadata = json!({"name": id, "ownerReferences": job["metadata"]["ownerReferences"]});
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": values});
    secrets.create(NAMESPACE, &secret).await?;
    let created = match jobs(client).create(NAMESPACE, job).await {
        Ok(created) => created,
        Err(error) => {
            let _ = secrets.delete(NAMESPACE, id, &DeleteOptions::default()).await;
            return Err(error);
        }
    };
    let owner = json!({"apiVersion": "batch/v1", "kind": "Job", "name": id, "uid": created["metadata"]["uid"]});
    // The command runs already, and the Secret is otherwise deleted with the app.
    let _ = secrets.patch(NAMESPACE, id, &Patch::Merge(json!({"metadata": {"ownerReferences": [owner]}}))).await;
    Ok(())
}

impl Status {
    /// Reads the command `id` of the app `name`, with its output after `offset` bytes. Returns `None` if it is unknown.
    pub async fn read(
        client: &Client,
        cluster: &Cluster,
        name: &str,
        id: &str,
        offset: usize,
    ) -> Result<Option<Self>, Error> {
        let Some(job) = find_job(client, name, id).await? else { return Ok(None) };
        let mut status = Self::of_job(client, cluster, &job).await?;
        if status.state == State::Waiting
            && status.pod.is_none()
            && let Some(cause) = creation_failure(client, id).await
        {
            status.message = format!("waits for its Pod: {cause}");
        }
        if let Some(pod) = &status.pod
            && !matches!(status.state, State::Waiting | State::Blocked)
        {
            // A request for the log would wake the cluster.
            if cluster.is_asleep() {
                let cluster = crate::name_of(cluster);
                status.warning =
                    Some(format!("the output is unavailable until the cluster wakes (CLI: `cluster wake {cluster}`)"));
                return Ok(Some(status));
            }
            match client.get_text(&format!("{}&limitBytes={MAX_OUTPUT_BYTES}", log_path(pod))).await {
                Ok(log) => status.set_output(&log, offset),
                Err(error) => status.warning = Some(format!("cannot read the output: {error}")),
            }
        }
        Ok(Some(status))
    }

    /// Whether the command has ended.
    pub fn has_ended(&self) -> bool {
        matches!(self.state, State::Succeeded | State::Failed)
    }

    fn set_output(&mut self, log: &str, offset: usize) {
        // The last line of a running command may end in the middle of a character.
        let end = if self.has_ended() { log.len() } else { log.rfind('\n').map_or(0, |index| index + 1) };
        self.output = log.get(offset..end).unwrap_or_default().to_owned();
        if log.len() >= MAX_OUTPUT_BYTES {
            let limit = MAX_OUTPUT_BYTES >> 20;
            self.warning = Some(format!(
                "the output is cut after {limit} MiB; its Pod's log has the end (CLI: `kubectl logs \
                              job/{}`)",
                self.id
            ));
        }
    }

    /// Reads the state without the output.
    pub(crate) async fn of_job(client: &Client, cluster: &Cluster, job: &Value) -> Result<Self, ClientError> {
        let pods = list_pods(client, text(&job["metadata"]["name"])).await?;
        let newest = pods.iter().max_by_key(|pod| text(&pod["metadata"]["creationTimestamp"]));
        let pod = newest.unwrap_or(&Value::Null);
        let (state, message) = assess(cluster, job, pod, Timestamp::now());
        Ok(Self {
            id: text(&job["metadata"]["name"]).to_owned(),
            state,
            message: message.chars().take(MAX_MESSAGE_CHARS).collect(),
            exit_code: container_state(pod)["terminated"]["exitCode"].as_i64(),
            pod: pod["metadata"]["name"].as_str().map(str::to_owned),
            ..Self::default()
        })
    }
}

/// Lists the Pods of the Job `id`.
pub(crate) async fn list_pods(client: &Client, id: &str) -> Result<Vec<Value>, ClientError> {
    let selector = format!("batch.kubernetes.io/job-name={id}");
    let pods: Value = client.get_json(&list_path("/api/v1", "pods", &selector)).await?;
    Ok(elements(&pods["items"]).to_vec())
}

/// Returns the reason that the Job `id` cannot create its Pod, such as a ResourceQuota. Only an Event has it.
async fn creation_failure(client: &Client, id: &str) -> Option<String> {
    let path = format!("/api/v1/namespaces/{NAMESPACE}/events?fieldSelector=involvedObject.name%3D{id}");
    let events: Value = client.get_json(&path).await.ok()?;
    let event = elements(&events["items"]).iter().rfind(|event| event["reason"] == "FailedCreate")?;
    Some(text(&event["message"]).chars().take(MAX_MESSAGE_CHARS).collect())
}

fn container_state(pod: &Value) -> &Value {
    &find_container(&pod["status"]["containerStatuses"])["state"]
}

fn assess(cluster: &Cluster, job: &Value, pod: &Value, now: Timestamp) -> (State, String) {
    let container = container_state(pod);
    if !job["metadata"]["deletionTimestamp"].is_null() && !container["running"].is_object() {
        return (State::Waiting, "waits for its Pod".to_owned());
    }
    let exit = &container["terminated"];
    let is_late =
        ["Failed", "FailureTarget"].into_iter().any(|type_| condition(job, type_)["reason"] == "DeadlineExceeded");
    // A program that handles SIGTERM can exit with 0 before it has finished.
    let is_stopped = !pod["metadata"]["deletionTimestamp"].is_null() || pod["status"]["phase"] == "Failed";
    if condition(job, "Complete")["status"] == "True" || (exit["exitCode"] == 0 && !is_late && !is_stopped) {
        return (State::Succeeded, "has completed".to_owned());
    }
    if container["running"].is_object() && pod["status"]["phase"] != "Failed" {
        return (State::Running, "runs".to_owned());
    }
    if is_late && annotation(job, CANCELLED_ANNOTATION) == "true" {
        return (State::Failed, "was cancelled".to_owned());
    }
    if is_late {
        return (State::Failed, format!("has not completed within {} s", job["spec"]["activeDeadlineSeconds"]));
    }
    if exit.is_object() && exit["exitCode"] != 0 {
        return (State::Failed, describe_exit(exit));
    }
    if condition(job, "Failed")["status"] == "True" {
        return (State::Failed, "was stopped, because its Pod or its node was removed".to_owned());
    }
    if let Some(failure) = container_failure(pod) {
        let is_temporary = [REGISTRY_UNAVAILABLE, MISSING_REASON].contains(&failure.reason.as_str());
        let state = if is_temporary { State::Waiting } else { State::Blocked };
        return (state, format!("has not run: {}", failure.message));
    }
    if pod.is_null() {
        return (State::Waiting, "waits for its Pod".to_owned());
    }
    if !text(&pod["spec"]["nodeName"]).is_empty() {
        return (State::Waiting, format!("waits for its image{}", awaited_apps(pod)));
    }
    let created_at = text(&pod["metadata"]["creationTimestamp"]).parse().unwrap_or(now);
    let failure = scaling_failure(cluster).filter(|failure| failure.blocks_pod(text(&pod["metadata"]["name"])));
    match failure {
        Some(failure) if failure.reason != BACKING_OFF && now.duration_since(created_at) > SCALER_DELAY => {
            (State::Blocked, format!("has not run: {}", failure.message))
        }
        _ => (State::Waiting, "waits for a node".to_owned()),
    }
}

/// Stops the command `id` of an app, or else all of its commands, and discards their output. Returns the IDs of those that
/// had not ended. The release of such a command fails.
pub async fn stop(client: &Client, name: &str, id: Option<&str>) -> Result<Vec<String>, Error> {
    let selected = match id {
        Some(id) => Vec::from_iter(find_job(client, name, id).await?),
        None => {
            crate::apps::read_deployment(client, name).await?;
            jobs(client).list(NAMESPACE, &ListOptions::labels(format!("{APP_LABEL}={name}"))).await?
        }
    };
    // The controller would create a deleted Job again.
    let patch = Patch::Merge(
        json!({"metadata": {"annotations": {CANCELLED_ANNOTATION: "true"}}, "spec": {"activeDeadlineSeconds": 1}}),
    );
    let mut stopped = Vec::new();
    for job in
        selected.iter().filter(|job| ["Complete", "Failed"].iter().all(|end| condition(job, end)["status"] != "True"))
    {
        let id = text(&job["metadata"]["name"]);
        if job["metadata"]["labels"][RELEASE_LABEL].is_string() {
            jobs(client).patch(NAMESPACE, id, &patch).await?;
        } else {
            delete_job(client, id).await?;
        }
        stopped.push(id.to_owned());
    }
    Ok(stopped)
}

async fn find_job(client: &Client, name: &str, id: &str) -> Result<Option<Value>, Error> {
    if !apimachinery::validation::dns1123_label(id).is_empty() {
        return Err(Error::Invalid("the ID of a command is the name of its Job".to_owned()));
    }
    let job = jobs(client).get(NAMESPACE, id).await?;
    Ok(job.filter(|job| job["metadata"]["labels"][APP_LABEL] == name))
}

pub(crate) fn jobs(client: &Client) -> ResourceClient<'_, Value> {
    client.dynamic(ApiKind::of::<Job>())
}

pub(crate) async fn delete_job(client: &Client, id: &str) -> Result<(), ClientError> {
    let options = DeleteOptions::default().with_propagation(Propagation::Background);
    crate::ignore_not_found(jobs(client).delete(NAMESPACE, id, &options).await)
}

/// Like [`delete_job`], but the Job stays until its Pods are gone, so that a new one with its name has only its own.
pub(crate) async fn delete_job_and_pods(client: &Client, id: &str) -> Result<(), ClientError> {
    let options = DeleteOptions::default().with_propagation(Propagation::Foreground);
    crate::ignore_not_found(jobs(client).delete(NAMESPACE, id, &options).await)
}

pub(crate) fn check_words(words: &[String]) -> Result<(), Error> {
    let bytes: usize = words.iter().map(|word| word.len() + 1).sum();
    if bytes > MAX_COMMAND_BYTES || words.iter().any(|word| word.contains('\0')) {
        let limit = MAX_COMMAND_BYTES >> 10;
        return Err(Error::Invalid(format!("a command must have at most {limit} KiB, and no NUL character")));
    }
    Ok(())
}

pub(crate) fn runs_once(template: &Value) -> bool {
    annotation(template, ONCE_ANNOTATION) == "true"
}

pub(crate) fn release_command(template: &Value) -> Vec<String> {
    serde_json::from_str(annotation(template, RELEASE_COMMAND_ANNOTATION)).unwrap_or_default()
}

/// Whether a deployment of this template runs a command before its Pods start.
pub(crate) fn has_command(template: &Value) -> bool {
    runs_once(template) || !release_command(template).is_empty()
}

/// The name follows from the run, so the command of a release runs once although the controller restarts.
pub(crate) fn release_job_name(app: &str, template: &Value) -> String {
    format!("{app}-release-{}", job_suffix(template_deployed_at(template)))
}

/// Whether `id` names a release command or a one-time service of `app`, and not a command of `app run`.
pub fn belongs_to_release(app: &str, id: &str) -> bool {
    id.strip_prefix(app).is_some_and(|rest| rest.starts_with("-release-"))
}

/// The scaler takes Jobs whose names differ only in a long number for one workload, as it does those of a CronJob. A command
/// that has exhausted its node then gets a larger one in the next run.
fn job_suffix(time: &str) -> String {
    format!("{:013}", u64::from_str_radix(&short_hash(time, 5), 16).unwrap_or_default())
}

/// Whether the command of another app's release runs, and depends on `app`.
pub(crate) async fn is_needed(client: &Client, app: &str) -> Result<bool, ClientError> {
    Ok(running_release_commands(client).await?.iter().any(|pod| depends_on(pod, app)))
}

/// Returns the app whose command from an earlier run keeps the Deployment's release from starting.
pub(crate) async fn find_earlier(client: &Client, deployment: &Value) -> Result<Option<String>, ClientError> {
    let app = text(&deployment["metadata"]["name"]);
    for pod in running_release_commands(client).await? {
        let owner = text(&pod["metadata"]["labels"][APP_LABEL]);
        if template_deployed_at(&pod) != objects::deployed_at(deployment) && (owner == app || depends_on(&pod, app)) {
            return Ok(Some(owner.to_owned()));
        }
    }
    Ok(None)
}

async fn running_release_commands(client: &Client) -> Result<Vec<Value>, ClientError> {
    let path = format!("{}&fieldSelector=status.phase%3DRunning", list_path("/api/v1", "pods", RELEASE_LABEL));
    let pods: Value = client.get_json(&path).await?;
    Ok(elements(&pods["items"]).to_vec())
}

fn depends_on(pod: &Value, app: &str) -> bool {
    names(annotation(pod, START_AFTER_ANNOTATION)).any(|name| name == app)
}

/// Lists the first Jobs of an app's releases.
pub(crate) async fn list_release_jobs(client: &Client, app: &str) -> Result<Vec<Value>, ClientError> {
    let selector = format!("{APP_LABEL}={app},{RELEASE_LABEL}");
    let list: Value = client.get_json(&list_path("/apis/batch/v1", "jobs", &selector)).await?;
    Ok(elements(&list["items"]).to_vec())
}

/// Returns the Job of the Deployment's release.
pub(crate) fn release_job(deployment: &Value, timeout_seconds: i64) -> Value {
    let template = &deployment["spec"]["template"];
    let name = release_job_name(text(&deployment["metadata"]["name"]), template);
    let mut job = build_job(deployment, template.clone(), &name, &release_command(template), timeout_seconds);
    job["metadata"]["labels"][RELEASE_LABEL] = "true".into();
    job["spec"]["template"]["metadata"]["labels"][RELEASE_LABEL] = "true".into();
    // The workloads that a wake waits for may need this release.
    job["metadata"]["annotations"][api::sleep::WAIT_ANNOTATION] = "false".into();
    job
}

fn build_job(deployment: &Value, mut template: Value, name: &str, command: &[String], timeout_seconds: i64) -> Value {
    let mut container = find_container(&template["spec"]["containers"]).clone();
    for field in ["readinessProbe", "livenessProbe", "startupProbe", "ports", "stdin", "tty"] {
        remove(&mut container, field);
    }
    if !command.is_empty() {
        remove(&mut container, "args");
        let keep_reference =
            |word: &String| if argument_variable(word).is_some() { word.clone() } else { escape(word) };
        container["command"] = command.iter().map(keep_reference).collect();
    }
    if objects::has_claims(&template["spec"]) {
        container["resources"]["requests"] =
            json!({"cpu": format!("{JOINING_CPU_MILLIS}m"), "memory": format!("{JOINING_MEMORY_MIB}Mi")});
    }
    let labels = json!({APP_LABEL: deployment["metadata"]["name"]});
    objects::set_annotation(&mut template, SUBMISSION_ANNOTATION, "");
    template["metadata"]["labels"] = labels.clone();
    template["spec"]["containers"] = json!([container]);
    template["spec"]["restartPolicy"] = "Never".into();
    // The app's name must lead to the app.
    remove(&mut template["spec"], "hostname");
    json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": name, "labels": labels, "ownerReferences": [objects::owner_reference(deployment)]},
        "spec": {"backoffLimit": 0, "activeDeadlineSeconds": timeout_seconds, "template": template},
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_of_app_run_belongs_to_no_release() {
        assert!(belongs_to_release("web", &release_job_name("web", &json!({}))));
        assert!(!belongs_to_release("web-release", "web-release-run-1"));
    }

    #[test]
    fn a_command_has_succeeded_only_if_it_has_ended_by_itself_with_0() {
        let job = |type_: &str, reason: &str| json!({"status": {"conditions": [{"type": type_, "status": "True", "reason": reason}]}});
        let pod = |state: Value| json!({"spec": {"nodeName": "n"}, "status": {"containerStatuses": [{"name": "app", "state": state}]}});
        let exited = |code: i32| pod(json!({"terminated": {"exitCode": code}}));
        let late = job("FailureTarget", "DeadlineExceeded");
        for (job, pod, expected) in [
            (json!({}), Value::Null, State::Waiting),
            (json!({}), pod(json!({"waiting": {"reason": REGISTRY_UNAVAILABLE}})), State::Waiting),
            (json!({}), pod(json!({"waiting": {"reason": "ErrImagePull"}})), State::Blocked),
            (json!({}), exited(0), State::Succeeded),
            (json!({}), exited(3), State::Failed),
            (late.clone(), pod(json!({"running": {}})), State::Running),
            (late, exited(0), State::Failed),
            (job("Complete", ""), Value::Null, State::Succeeded),
            (job("Failed", "BackoffLimitExceeded"), Value::Null, State::Failed),
        ] {
            assert_eq!(assess(&Cluster::default(), &job, &pod, Timestamp::UNIX_EPOCH).0, expected, "{job} {pod}");
        }
    }

    #[test]
    fn an_unfinished_line_is_returned_only_at_the_end() {
        for (state, offset, expected) in [(State::Running, 2, "b\n"), (State::Failed, 4, "c"), (State::Running, 9, "")]
        {
            let mut status = Status { state, ..Status::default() };
            status.set_output("a\nb\nc", offset);
            assert_eq!(status.output, expected);
        }
    }
}
