//! The steps of a release before and after the judgement of its Pods: the wait for its project, and its command.

use super::{Pass, is_refusal};
use crate::command::{self, State, Status};
use crate::controller::judge::{POLL_INTERVAL, Progress};
use crate::controller::votes::{self, Decision};
use crate::controller::{neighbours, routes};
use crate::objects::{Kind, annotation, has_claims};
use crate::releases::{Findings, Submission, pause};
use crate::{Error, NAMESPACE, Outcome, Step, text};
use controller_runtime::Action;
use jiff::{SignedDuration, Timestamp};
use node_api::apps::START_AFTER_ANNOTATION;
use serde_json::Value;
use std::time::Duration;

/// The time in which a client submits all releases of a run.
const SUBMISSION_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);
/// The records of the other releases trigger a pass sooner.
const VOTE_INTERVAL: Duration = Duration::from_secs(15);
const NEXT_PASS: Action = Action::After(Duration::ZERO);

impl Pass<'_> {
    /// Takes the next step of a release that has not worked. Returns `None` if that is the judgement of its Pods.
    pub(super) async fn coordinate(&self, progress: &Progress) -> Result<Option<Action>, Error> {
        let record = self.history.current();
        let is_paused = pause::is_paused(self.deployment);
        let trial = self.history.trial().unwrap_or_default();
        if record.outcome == Outcome::Failed {
            // A service that the failed run has added has no release to return to.
            if trial.is_atomic() {
                routes::set_aliases(self.client, self.name, &Value::Null).await?;
                self.edit_deployment(pause::stop).await?;
            }
            return Ok((is_paused || trial.is_atomic()).then_some(Action::Done));
        }
        let mut decision = Decision::Commit;
        if let Some(run) = &trial.project
            && (is_paused || run.is_atomic)
        {
            let votes = votes::read(self.client, &trial.deployed_at).await?;
            decision = votes::decide(run, &votes, progress.age(Timestamp::now()) > SUBMISSION_TIMEOUT);
        }
        let has_passed = record.findings.has_passed;
        match decision {
            Decision::Abort(cause) => {
                // A migration that is cut off may leave the data unusable for both releases.
                let is_in_use = if is_paused {
                    self.discard_commands(None).await?
                } else {
                    command::is_needed(self.client, self.name).await?
                };
                if is_in_use {
                    return Ok(Some(Action::After(POLL_INTERVAL)));
                }
                let findings = record.findings.clone();
                self.fail(Findings { cause: Some(cause), is_aborted: true, has_run: !is_paused, ..findings }).await?;
            }
            Decision::Commit if has_passed => self.admit(record.findings.clone()).await?,
            _ if has_passed => return Ok(Some(Action::After(VOTE_INTERVAL))),
            Decision::Wait if is_paused => return Ok(Some(Action::After(VOTE_INTERVAL))),
            _ if is_paused => return self.start(&trial, progress).await.map(Some),
            _ if command::runs_once(&record.template) => {
                self.accept(Findings { is_assumed: self.history.trial().is_none(), ..Findings::default() }).await?;
            }
            _ => return Ok(None),
        }
        Ok(Some(NEXT_PASS))
    }

    /// Runs the release's command, and then lets its Pods start.
    async fn start(&self, trial: &Submission, progress: &Progress) -> Result<Action, Error> {
        let template = &self.deployment["spec"]["template"];
        // The migration of an earlier run may still use this database.
        if command::is_needed(self.client, self.name).await? {
            return Ok(Action::After(POLL_INTERVAL));
        }
        if command::has_command(template) {
            let id = command::release_job_name(self.name, template);
            let Some(job) = command::jobs(self.client).get(NAMESPACE, &id).await? else {
                return self.start_command(trial, progress).await;
            };
            let Status { state, message, pod, .. } = Status::of_job(self.client, self.cluster, &job).await?;
            match state {
                State::Succeeded => {}
                State::Waiting | State::Running => return Ok(Action::After(POLL_INTERVAL)),
                State::Failed => return self.fail_command(&message, pod).await,
                State::Blocked => {
                    command::delete_job(self.client, &id).await?;
                    return self.fail_command(&message, None).await;
                }
            }
        }
        self.edit_deployment(pause::resume).await?;
        Ok(NEXT_PASS)
    }

    async fn start_command(&self, trial: &Submission, progress: &Progress) -> Result<Action, Error> {
        let Self { client, deployment, .. } = *self;
        let template = &deployment["spec"]["template"];
        let now = Timestamp::now();
        let id = command::release_job_name(self.name, template);
        if self.discard_commands(Some(&id)).await? {
            return Ok(Action::After(POLL_INTERVAL));
        }
        // Without a list of dependencies, any Pod that a wake or a fork starts may be the database.
        let knows_dependencies = trial.project.is_some() || !annotation(template, START_AFTER_ANNOTATION).is_empty();
        if !knows_dependencies
            && progress.age(now) < trial.timeout()
            && neighbours::were_starting(self.cluster, &neighbours::list(client, self.name).await?, now, now)
        {
            return Ok(Action::After(POLL_INTERVAL));
        }
        // Two releases must not write to a volume at the same time.
        if has_claims(&template["spec"]) {
            self.edit_deployment(pause::stop).await?;
            let has_ended = |pod: &Value| matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed");
            let remaining = self.pods.iter().find(|pod| crate::objects::is_managed(pod) && !has_ended(pod));
            let due_at = remaining.and_then(|pod| text(&pod["metadata"]["deletionTimestamp"]).parse().ok());
            if due_at.is_some_and(|time| now.duration_since(time) > trial.timeout()) {
                return self
                    .fail_command("has not run, because a Pod of the earlier release does not stop", None)
                    .await;
            }
            if deployment["spec"]["replicas"] != 0 || remaining.is_some() {
                return Ok(Action::After(POLL_INTERVAL));
            }
        }
        let job = command::release_job(deployment, trial.timeout().as_secs());
        match command::jobs(client).create(NAMESPACE, &job).await {
            Err(error) if is_refusal(&error) => self.fail_command(&format!("has not run: {error}"), None).await,
            Err(error) => Err(error.into()),
            Ok(_) => Ok(Action::After(POLL_INTERVAL)),
        }
    }

    /// Deletes the commands of releases that have not started. With the `next` one, it also deletes those that have ended.
    /// Returns whether one still runs.
    pub(super) async fn discard_commands(&self, next: Option<&str>) -> Result<bool, Error> {
        let mut is_running = false;
        for job in command::list_release_jobs(self.client, self.name).await? {
            let status = Status::of_job(self.client, self.cluster, &job).await?;
            if status.state == State::Running {
                is_running = true;
            } else if next.map_or(!status.has_ended(), |next| next != status.id) {
                command::delete_job(self.client, &status.id).await?;
            }
        }
        Ok(is_running)
    }

    async fn fail_command(&self, message: &str, pod: Option<String>) -> Result<Action, Error> {
        let subject =
            if command::runs_once(&self.history.current().template) { "the command" } else { "the release command" };
        let cause = Some(format!("{subject} {message}"));
        self.fail(Findings { cause, step: Some(Step::Image), has_run: pod.is_some(), pod, ..Findings::default() })
            .await?;
        Ok(NEXT_PASS)
    }

    /// Records that the release has worked, or, in an atomic run, that it has passed.
    pub(super) async fn accept(&self, findings: Findings) -> Result<(), Error> {
        let record = self.history.current();
        if self.history.trial().is_some_and(|trial| trial.is_atomic()) && record.object_name.is_some() {
            let findings = Findings { has_passed: true, ..findings };
            return Ok(record.conclude(self.client, Outcome::Pending, &findings).await?);
        }
        self.admit(findings).await
    }

    pub(super) async fn edit_deployment(&self, edit: fn(&mut Value)) -> Result<(), Error> {
        let mut edited = self.deployment.clone();
        edit(&mut edited);
        if edited != *self.deployment {
            self.client.dynamic(Kind::Deployment.api_kind()).update(NAMESPACE, self.name, &edited).await?;
        }
        Ok(())
    }
}
