//! Decides whether the current release of an app has worked, has failed, or needs more time. It performs no I/O.

use super::{Answer, STABLE_PERIOD};
use crate::failures::{BACKING_OFF, CRASH_LOOP, REGISTRY_UNAVAILABLE, describe_exit};
use crate::objects::{find_container, has_claims};
use crate::releases::Findings;
use crate::rollout::{Snapshot, health_path, is_ready};
use crate::{Phase, Step, container_failure, elements, scaling_failure, text};
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use std::time::Duration;

/// A release has failed once it has answered with errors for this long.
const ERROR_PERIOD: SignedDuration = SignedDuration::from_secs(10);
/// After a restart of the server, a wake or a restore, a release gets this much of its timeout again.
const MIN_ATTEMPT: SignedDuration = SignedDuration::from_secs(120);
/// Programs and their proxies send these statuses while they start.
const STARTING_STATUSES: [u16; 3] = [502, 503, 504];
const START_ERROR: &str = "StartError";
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
const LATE_POLL_INTERVAL: Duration = Duration::from_secs(15);
const CONNECT_INTERVAL: Duration = Duration::from_millis(250);
const MAX_CAUSE_CHARS: usize = 2048;

/// The timers of one release.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    /// Identifies the release.
    pub(super) record: String,
    started_at: Timestamp,
    /// The UID of the last Pod that has answered, and the restart count of its container then.
    answered: Option<(String, u64)>,
    answering_since: Option<Timestamp>,
    failing_since: Option<Timestamp>,
}

pub(super) struct Observation<'a> {
    pub(super) snapshot: &'a Snapshot<'a>,
    /// The result of a request to the [`witness`].
    pub(super) answer: Option<Answer>,
    /// Whether the node has restarted the container of [`Progress::pod_to_confirm`].
    pub(super) has_restarted: bool,
    /// Whether it must answer in HTTP, as the last working release has.
    pub(super) needs_http: bool,
    /// The lower number of replicas that the Deployment gets once the release has worked.
    pub(super) deferred_replicas: Option<u64>,
    pub(super) submitted_at: Option<Timestamp>,
    pub(super) timeout: SignedDuration,
    /// An edit with kubectl has no timeout, and a call of the API may have none.
    pub(super) has_chosen_timeout: bool,
}

#[derive(Debug, PartialEq)]
pub(super) enum Verdict {
    /// Observe it again after this time.
    Wait(Duration),
    Worked(Findings),
    /// It has failed, unless the cluster's other workloads were still starting at `since`.
    Failed {
        findings: Findings,
        since: Timestamp,
    },
    TimedOut(Findings),
}

impl Progress {
    pub(super) fn new(record: String, now: Timestamp) -> Self {
        Self { record, started_at: now, answered: None, answering_since: None, failing_since: None }
    }

    pub(super) fn age(&self, now: Timestamp) -> SignedDuration {
        now.duration_since(self.started_at)
    }

    /// Forgets a failure that does not count.
    pub(super) fn excuse(&mut self) {
        self.answered = None;
        self.failing_since = None;
    }

    pub(super) fn is_answering(&self) -> bool {
        self.answering_since.is_some()
    }

    /// Returns the Pod about which the node must be asked at the end of the stable period. Its status may be late, and a
    /// container's first restart is immediate, so an answer can come from its second run. Later restarts have a back-off,
    /// in which the requests fail.
    pub(super) fn pod_to_confirm<'a>(&self, snapshot: &'a Snapshot<'_>) -> Option<&'a Value> {
        let (uid, _) = self.answered.as_ref()?;
        if snapshot.now.duration_since(self.answering_since?) < STABLE_PERIOD {
            return None;
        }
        snapshot.pods.iter().find(|pod| pod["metadata"]["uid"] == uid.as_str() && restart_count(pod) == 0)
    }
}

impl Observation<'_> {
    /// Whether the release's Pods may get traffic. `None` if that is unknown.
    pub(super) fn is_answering(&self) -> Option<bool> {
        match self.answer? {
            Answer::Status(status) => Some(status < 500),
            Answer::NotHttp => Some(!self.needs_http),
            Answer::Silent => Some(!self.needs_http && witness(&self.snapshot.pods).and_then(health_path).is_none()),
            Answer::Unreachable => None,
        }
    }

    fn is_failing(&self) -> bool {
        match self.answer {
            Some(Answer::Status(status)) => status >= 500 && !STARTING_STATUSES.contains(&status),
            answer => answer == Some(Answer::NotHttp) && self.needs_http,
        }
    }

    fn describe_answer(&self) -> Option<String> {
        let health_path = witness(&self.snapshot.pods).and_then(health_path);
        let path = health_path.unwrap_or("/");
        let first_error = if health_path.is_some() { 400 } else { 500 };
        match self.answer? {
            Answer::Status(status) if status >= first_error => {
                Some(format!("the app responds to {path} with status {status}"))
            }
            Answer::NotHttp if self.needs_http => {
                Some(format!("the app sends no HTTP response to a request for {path}"))
            }
            Answer::Silent => Some(format!("the app does not respond to a request for {path}")),
            _ => None,
        }
    }

    fn findings(&self, step: Step, cause: &str, pod: Option<&Value>) -> Findings {
        Findings {
            cause: Some(cause.chars().take(MAX_CAUSE_CHARS).collect()),
            step: Some(step),
            pod: pod.map(|pod| text(&pod["metadata"]["name"]).to_owned()),
            digest: self.snapshot.pods.iter().find_map(digest_of),
            has_run: self.snapshot.pods.iter().any(has_run),
            ..Findings::default()
        }
    }

    fn deadline(&self, progress: &Progress) -> Timestamp {
        let after = |time: Timestamp, period: SignedDuration| time.checked_add(period).unwrap_or(Timestamp::MAX);
        // A tenant can write any time.
        let submitted_at = self.submitted_at.unwrap_or(progress.started_at).min(progress.started_at);
        after(submitted_at, self.timeout).max(after(progress.started_at, self.timeout.min(MIN_ATTEMPT)))
    }
}

/// Returns the Pod whose answers stand for the release: the oldest one that listens, or that runs and has a health path.
pub(super) fn witness(pods: &[Value]) -> Option<&Value> {
    let can_answer = |pod: &&Value| {
        let container = app_container(pod);
        container["state"]["running"].is_object() && (container["ready"] == true || health_path(pod).is_some())
    };
    pods.iter().filter(can_answer).min_by_key(|pod| text(&pod["metadata"]["creationTimestamp"]))
}

pub(super) fn judge(observation: &Observation<'_>, progress: &mut Progress) -> Verdict {
    let snapshot = observation.snapshot;
    let now = snapshot.now;
    let has_lasted = |since: Option<Timestamp>, period| since.is_some_and(|since| now.duration_since(since) >= period);
    let exit = exit_after_answer(observation, progress);
    let witness = witness(&snapshot.pods);
    let is_up = witness.is_some_and(|pod| app_container(pod)["ready"] == true);
    if exit.is_none() && is_up && observation.is_answering() == Some(true) {
        progress.answered = witness.map(|pod| (text(&pod["metadata"]["uid"]).to_owned(), restart_count(pod)));
        progress.answering_since.get_or_insert(now);
    } else {
        progress.answering_since = None;
    }
    if observation.is_failing() {
        progress.failing_since.get_or_insert(now);
    } else {
        progress.failing_since = None;
    }

    let replicas = observation.deferred_replicas.or(snapshot.deployment["spec"]["replicas"].as_u64()).unwrap_or(1);
    let has_all_pods = snapshot.pods.iter().filter(|pod| is_ready(pod)).count() as u64 >= replicas;
    if has_all_pods && has_lasted(progress.answering_since, STABLE_PERIOD) {
        let speaks_http = matches!(observation.answer, Some(Answer::Status(_)));
        return Verdict::Worked(Findings { digest: witness.and_then(digest_of), speaks_http, ..Findings::default() });
    }
    let state = snapshot.assess_pods();
    let failed_pod = snapshot.pods.iter().find(|pod| pod["metadata"]["name"].as_str() == state.pod.as_deref());
    // The stable period does not count against the timeout.
    let is_finishing = progress.is_answering() && !has_lasted(progress.answering_since, STABLE_PERIOD);
    let deadline = observation.deadline(progress);
    let may_be_migrating = !observation.has_chosen_timeout
        && state.step == Step::Port
        && has_claims(&snapshot.deployment["spec"]["template"]["spec"]);
    if now >= deadline && !may_be_migrating && !(is_finishing && progress.answering_since <= Some(deadline)) {
        let detail = observation.describe_answer().unwrap_or(state.message);
        let cause = format!("the release is not ready after {} s: {detail}", observation.timeout.as_secs());
        let pod = failed_pod.or(snapshot.pods.first());
        return Verdict::TimedOut(observation.findings(state.step.min(Step::Port), &cause, pod));
    }
    if let Some(failure) = exit {
        return failure;
    }
    if let Some(since) = progress.failing_since
        && has_lasted(Some(since), ERROR_PERIOD)
    {
        let cause = observation.describe_answer().unwrap_or_default();
        return Verdict::Failed { findings: observation.findings(Step::Port, &cause, witness), since };
    }
    if state.phase == Phase::Failed
        && let Some(since) = time_of_lasting_failure(snapshot, state.step, failed_pod)
    {
        return Verdict::Failed { findings: observation.findings(state.step, &state.message, failed_pod), since };
    }
    Verdict::Wait(match progress.answering_since {
        None if now >= deadline => LATE_POLL_INTERVAL,
        Some(since) if is_finishing => (STABLE_PERIOD - now.duration_since(since)).unsigned_abs().min(POLL_INTERVAL),
        _ if is_up && observation.answer == Some(Answer::Unreachable) => CONNECT_INTERVAL,
        _ => POLL_INTERVAL,
    })
}

/// A container that exits after it has answered has had traffic, so it gets no second attempt.
fn exit_after_answer(observation: &Observation<'_>, progress: &Progress) -> Option<Verdict> {
    let (uid, restarts) = progress.answered.as_ref()?;
    let pod = observation.snapshot.pods.iter().find(|pod| pod["metadata"]["uid"] == uid.as_str())?;
    let container = app_container(pod);
    let running = &container["state"]["running"];
    if running.is_object() && restart_count(pod) == *restarts && !observation.has_restarted {
        return None;
    }
    let exit = last_exit(container);
    let cause = format!("container {} {} soon after its start", text(&container["name"]), describe_exit(exit));
    // A late status still describes the run that has exited.
    let run = if exit.is_object() { exit } else { running };
    let since = text(&run["startedAt"]).parse().unwrap_or(observation.snapshot.now);
    Some(Verdict::Failed { findings: observation.findings(Step::Image, &cause, Some(pod)), since })
}

/// Returns the time at which the failed attempt began, or `None` if only the timeout ends the wait for this failure.
fn time_of_lasting_failure(snapshot: &Snapshot<'_>, step: Step, pod: Option<&Value>) -> Option<Timestamp> {
    if step == Step::Port {
        return None;
    }
    let Some(pod) = pod else {
        let is_backing_off = scaling_failure(snapshot.cluster).is_some_and(|failure| failure.reason == BACKING_OFF);
        return (!is_backing_off).then_some(snapshot.now);
    };
    match container_failure(pod)?.reason.as_str() {
        REGISTRY_UNAVAILABLE | node_api::image_volumes::MISSING_REASON => None,
        CRASH_LOOP => {
            let container = crashed_container(pod)?;
            let has_exited_twice = container["restartCount"].as_u64() > Some(0);
            has_exited_twice.then(|| text(&last_exit(container)["startedAt"]).parse().unwrap_or(snapshot.now))
        }
        _ => Some(snapshot.now),
    }
}

/// Returns the status of the first container that has exited and waits for its restart.
pub(super) fn crashed_container(pod: &Value) -> Option<&Value> {
    let status = &pod["status"];
    let mut containers =
        elements(&status["initContainerStatuses"]).iter().chain(elements(&status["containerStatuses"]));
    containers.find(|container| {
        let state = &container["state"];
        state["waiting"]["reason"] == CRASH_LOOP || state["terminated"]["exitCode"].as_i64().unwrap_or(0) != 0
    })
}

pub(super) fn last_exit(container: &Value) -> &Value {
    let terminated = &container["state"]["terminated"];
    if terminated.is_object() { terminated } else { &container["lastState"]["terminated"] }
}

fn app_container(pod: &Value) -> &Value {
    find_container(&pod["status"]["containerStatuses"])
}

/// Whether the app's program has run. A container whose start fails, as with an invalid mount, has an exit too.
fn has_run(pod: &Value) -> bool {
    let container = app_container(pod);
    let exit = last_exit(container);
    container["state"]["running"].is_object() || (exit.is_object() && exit["reason"] != START_ERROR)
}

fn restart_count(pod: &Value) -> u64 {
    app_container(pod)["restartCount"].as_u64().unwrap_or(0)
}

/// The ID of an image that is not from a registry has no repository, and cannot be pulled.
fn digest_of(pod: &Value) -> Option<String> {
    let (_, hash) = text(&app_container(pod)["imageID"]).split_once("@sha256:")?;
    (hash.len() == 64 && hash.bytes().all(|byte| byte.is_ascii_hexdigit())).then(|| format!("sha256:{hash}"))
}

#[cfg(test)]
mod tests;
