//! Submits a release: stores its secret values, and writes its template and its instructions in one update.

use super::pause;
use crate::objects::{DEPLOYED_AT_ANNOTATION, Kind, template_deployed_at};
use crate::secrets::{self, Secrets, Values};
use crate::{Error, NAMESPACE, text};
use controller_runtime::Client;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The annotation of a Pod template that holds its [`Submission`] as JSON.
pub(crate) const SUBMISSION_ANNOTATION: &str = "socialweb.computer/submission";
pub(crate) const DEFAULT_TIMEOUT: SignedDuration = SignedDuration::from_mins(10);
/// The longest time in which a release or a command may be required to work.
pub const MAX_TIMEOUT_SECONDS: u32 = 86_400;
/// Keeps an old Pod until the controller has judged the new one. Conditions have times in whole seconds.
const MIN_READY_SECONDS: i64 = crate::controller::STABLE_PERIOD.as_secs() + 1;

/// The event that has made a release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Origin {
    Deploy,
    Rollback,
    /// An edit of the Secret `NAME-env`.
    SecretEdit,
    /// A change of a URL that a variable holds.
    UrlChange,
    /// The server's return from a failed release, if the earlier template needed a change.
    Return,
    /// An edit of the Deployment, or a run of an earlier version.
    #[default]
    #[serde(other)]
    Edit,
}

/// The instructions of a run to the controller.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Submission {
    /// Differs from the template's if a client of an earlier version has copied the annotation.
    pub(crate) deployed_at: String,
    pub(crate) origin: Origin,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) author: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) timeout_seconds: Option<u32>,
    /// The release that a rollback or a return repeats.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) source: Option<u64>,
    /// The name of the Secret with the release's values.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) secret: Option<String>,
    /// The keys of the secrets that the run sets or removes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) changed_secrets: Vec<String>,
    /// The number of replicas before and after the run, if it has changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) replicas: Option<[u64; 2]>,
    /// Whether the Deployment keeps the earlier number of replicas until the release has worked.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) defers_scaling: bool,
    /// Whether the earlier releases are those of a preview's source, which must not serve in its place.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) replaces_source: bool,
    /// Whether the controller has added the volumes of the image to the template of the run.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_image_volumes: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) project: Option<ProjectRun>,
}

/// The place of a release in the run of a project.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ProjectRun {
    /// The apps that get a release.
    pub(crate) services: Vec<String>,
    /// Those of them that must have passed before this one starts.
    pub(crate) after: Vec<String>,
    /// The apps to delete once the run has worked.
    pub(crate) removed: Vec<String>,
    /// Whether the releases work or fail together.
    pub(crate) is_atomic: bool,
}

impl Submission {
    pub(crate) fn is_atomic(&self) -> bool {
        self.project.as_ref().is_some_and(|run| run.is_atomic)
    }

    /// Returns the submission of the run that has written a template.
    pub(crate) fn of(template: &Value) -> Option<Self> {
        let json = text(&template["metadata"]["annotations"][SUBMISSION_ANNOTATION]);
        let submission: Self = serde_json::from_str(json).ok()?;
        (submission.deployed_at == template_deployed_at(template)).then_some(submission)
    }

    pub(crate) fn timeout(&self) -> SignedDuration {
        let chosen = self.timeout_seconds.map(|seconds| seconds.min(MAX_TIMEOUT_SECONDS));
        chosen.map_or(DEFAULT_TIMEOUT, |seconds| SignedDuration::from_secs(seconds.into()))
    }

    /// Keeps a lower number of replicas from stopping Pods of the release that serves. `Recreate` stops all of them anyway.
    pub(crate) fn defer_scale_down(&mut self, deployment: &mut Value) {
        if let Some([before, after]) = self.replicas
            && after < before
            && deployment["spec"]["strategy"]["type"] != "Recreate"
        {
            deployment["spec"]["replicas"] = before.into();
            self.defers_scaling = true;
        }
    }

    /// Returns the number of replicas to set once the release has worked, unless it was changed again since the run.
    pub(crate) fn deferred_replicas(&self, deployment: &Value) -> Option<u64> {
        let [before, after] = self.replicas?;
        (self.defers_scaling && deployment["spec"]["replicas"] == before).then_some(after)
    }

    /// Restores the number of replicas from before the run, unless it was changed again since.
    pub(crate) fn undo_scaling(&self, deployment: &mut Value) {
        pause::resume(deployment);
        if let Some([before, after]) = self.replicas
            && deployment["spec"]["replicas"] == after
        {
            deployment["spec"]["replicas"] = before.into();
        }
    }
}

pub(crate) fn check_timeout(seconds: Option<u32>) -> Result<(), Error> {
    if seconds.is_some_and(|seconds| !(1..=MAX_TIMEOUT_SECONDS).contains(&seconds)) {
        return Err(Error::Invalid("the timeout must be from 1 second to 24 hours".to_owned()));
    }
    Ok(())
}

/// A release that is not submitted yet.
pub(crate) struct Draft {
    /// The Deployment as it was read, with the new template.
    pub(crate) deployment: Value,
    /// `None` if the app has no secrets.
    pub(crate) values: Option<Values>,
    pub(crate) submission: Submission,
}

impl Draft {
    /// Fails with a conflict if the Deployment has changed since it was read.
    pub(crate) async fn submit(self, client: &Client, secrets: &Secrets, now: Timestamp) -> Result<(), Error> {
        let Self { mut deployment, values, mut submission } = self;
        let name = text(&deployment["metadata"]["name"]).to_owned();
        let is_new = deployment["metadata"]["uid"].is_null();
        let spec = &mut deployment["spec"];
        if let Some(values) = &values {
            let secret = secrets.store(client, values).await?;
            secrets::refer_to_release(&mut spec["template"], &name, &secret, values);
            submission.secret = Some(secret);
        }
        submission.deployed_at = now.to_string();
        let annotations = &mut spec["template"]["metadata"]["annotations"];
        annotations[DEPLOYED_AT_ANNOTATION] = submission.deployed_at.as_str().into();
        annotations[SUBMISSION_ANNOTATION] = json!(submission).to_string().into();
        if !is_new && spec["strategy"]["type"] != "Recreate" && spec["minReadySeconds"].as_i64().unwrap_or(0) == 0 {
            spec["minReadySeconds"] = MIN_READY_SECONDS.into();
        }
        let must_wait = submission.project.is_some() || crate::command::has_command(&spec["template"]);
        if must_wait && submission.replaces_source {
            pause::stop(&mut deployment);
        } else if must_wait && submission.origin == Origin::Deploy {
            pause::pause(&mut deployment);
        }
        let deployments = client.dynamic(Kind::Deployment.api_kind());
        let written = if is_new {
            deployments.create(NAMESPACE, &deployment).await
        } else {
            deployments.update(NAMESPACE, &name, &deployment).await
        };
        if let Err(error) = &written
            && let Some(secret) = &submission.secret
        {
            secrets.discard(client, secret, error).await;
        }
        Ok(written.map(drop)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lower_number_of_replicas_in_a_rolling_update_waits_for_the_release() {
        for (strategy, after, expected_replicas, expected_deferred) in
            [("RollingUpdate", 1, 3, Some(1)), ("RollingUpdate", 5, 5, None), ("Recreate", 1, 1, None)]
        {
            let mut deployment = json!({"spec": {"replicas": after, "strategy": {"type": strategy}}});
            let mut submission = Submission { replicas: Some([3, after]), ..Submission::default() };
            submission.defer_scale_down(&mut deployment);
            assert_eq!(deployment["spec"]["replicas"], expected_replicas);
            assert_eq!(submission.deferred_replicas(&deployment), expected_deferred);
            submission.undo_scaling(&mut deployment);
            assert_eq!(deployment["spec"]["replicas"], 3);
            let scaled_by_user = json!({"spec": {"replicas": 4}});
            assert_eq!(submission.deferred_replicas(&scaled_by_user), None);
        }
    }
}
