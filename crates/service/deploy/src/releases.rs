//! The releases of an app. A *release* is one Pod template of its Deployment, with the secret values that it reads.
//!
//! A *run* of `deploy` or `app rollback` writes a template with a new `deployed-at` annotation and a [`Submission`]. The
//! controller stores a [`Record`] for each template that it sees, including those from edits with kubectl.

pub(crate) mod changes;
mod history;
pub(crate) mod pause;
mod record;
mod submission;

pub(crate) use history::{Health, History, list_replica_sets};
pub use record::pinned_image;
pub(crate) use record::{Findings, OUTCOME_LABEL, RUN_LABEL, Record, judgement, revisions, run_id};
pub use submission::MAX_TIMEOUT_SECONDS;
pub(crate) use submission::{
    DEFAULT_TIMEOUT, Draft, Origin, ProjectRun, SUBMISSION_ANNOTATION, Submission, check_timeout,
};

use crate::objects::find_container;
use crate::text;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub(crate) const HASH_LABEL: &str = "pod-template-hash";

/// The server's judgement of a release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// It has answered and stayed up.
    Worked,
    /// It has not started, has exited, or has answered with errors.
    Failed,
    /// Another release has replaced it before it was judged.
    Replaced,
    /// It is not judged yet.
    #[default]
    #[serde(other)]
    Pending,
}

/// One version of an app's image and settings.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Release {
    /// The number of the release. A rollback makes a release with the next number.
    pub revision: u64,
    /// The reference of the image.
    pub image: String,
    /// The time of the run that made the release. An edit with kubectl keeps that of the release before it.
    pub deployed_at: String,
    /// The judgement of the controller.
    pub outcome: Outcome,
    /// Whether it counts as [`Outcome::Worked`] only because its rollout has finished, because the app had no records then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub assumed: bool,
    /// The cause of its failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// The end of the log of its failed Pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<String>,
    /// The user or the token that made it, or `server`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub author: Option<String>,
    /// Its differences from the last release that had worked.
    #[serde(default)]
    pub changes: Vec<String>,
    /// Whether the Deployment runs it now.
    #[serde(default)]
    pub current: bool,
    /// The digest of the image that its Pods have pulled from a registry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// In the result of a rollback, its earlier failure, its origin in a preview's source, and the secrets that differ
    /// from its own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// In the result of a rollback, what it changes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub effects: Vec<String>,
    /// In the result of a rollback's dry run, the Pod template that it would submit. Clients do not receive it.
    #[serde(skip)]
    pub template: Value,
}

impl Release {
    pub(crate) fn of(record: &Record, current: bool) -> Self {
        Self {
            revision: record.number,
            image: text(&find_container(&record.template["spec"]["containers"])["image"]).to_owned(),
            deployed_at: record.deployed_at().to_owned(),
            outcome: record.outcome,
            assumed: record.findings.is_assumed,
            cause: record.findings.cause.clone(),
            log: record.findings.log.clone(),
            author: record.description.author.clone(),
            changes: record.description.changes.clone(),
            current,
            digest: record.findings.digest.clone(),
            warnings: Vec::new(),
            effects: Vec::new(),
            template: Value::Null,
        }
    }
}
