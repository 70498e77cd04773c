//! The stored form of a release: a ControllerRevision that the app's Deployment owns.
//!
//! Its `data` is immutable. The outcome is a label, and the findings are an annotation. An account's registry keeps the
//! images that `data.spec.template` names, and the digest in the findings.
//!
//! While a quota refuses the object of the last release that has worked, an annotation of the Deployment holds it.

use super::{Origin, Outcome, Submission};
use crate::objects::{
    DEPLOYED_AT_ANNOTATION, Kind, app_labels, find_container, owner_reference, pin_image, template_deployed_at,
};
use crate::{Error, NAMESPACE, Step, elements, text};
use api::Cluster;
use controller_runtime::{ApiKind, Client, ClientError, Patch, ResourceClient};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::ControllerRevision;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub(crate) const OUTCOME_LABEL: &str = "socialweb.computer/outcome";
/// Labels the records of a project's run with its [`run_id`].
pub(crate) const RUN_LABEL: &str = "socialweb.computer/project-run";
const FINDINGS_ANNOTATION: &str = "socialweb.computer/findings";
pub(super) const UNSTORED_ANNOTATION: &str = "socialweb.computer/unstored-release";
const FORMAT: u64 = 1;

#[derive(Clone, Debug, Default)]
pub(crate) struct Record {
    pub(crate) number: u64,
    pub(crate) template: Value,
    pub(crate) description: Description,
    pub(crate) outcome: Outcome,
    pub(crate) findings: Findings,
    /// The name of the ControllerRevision. `None` until the controller has stored it.
    pub(crate) object_name: Option<String>,
}

/// The immutable fields beside the template.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Description {
    pub(crate) origin: Origin,
    /// The release that this one repeats.
    pub(crate) source: Option<u64>,
    pub(crate) author: Option<String>,
    pub(crate) changes: Vec<String>,
    /// The name of the Secret with its values.
    pub(crate) secret: Option<String>,
}

/// The controller's observations at the time of the outcome.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Findings {
    pub(crate) cause: Option<String>,
    pub(crate) step: Option<Step>,
    pub(crate) pod: Option<String>,
    pub(crate) log: Option<String>,
    pub(crate) digest: Option<String>,
    /// Whether it has sent an HTTP response. A database only accepts connections.
    pub(crate) speaks_http: bool,
    /// Whether a container of a failed release has run, and so may have written to the volumes.
    pub(crate) has_run: bool,
    /// Whether it counts as working only because its rollout has finished.
    pub(crate) is_assumed: bool,
    /// Whether it has answered and stayed up, so that its outcome is that of the other releases of its project's run.
    pub(crate) has_passed: bool,
    /// Whether it has failed only because of one of those.
    pub(crate) is_aborted: bool,
}

pub(crate) fn run_id(deployed_at: &str) -> String {
    crate::objects::short_hash(deployed_at, 8)
}

pub(crate) fn revisions(client: &Client) -> ResourceClient<'_, Value> {
    client.dynamic(ApiKind::of::<ControllerRevision>())
}

/// Reads the mutable part of a record from the metadata of its object.
pub(crate) fn judgement(metadata: &Value) -> (Outcome, Findings) {
    let outcome = serde_json::from_value(metadata["labels"][OUTCOME_LABEL].clone()).unwrap_or_default();
    (outcome, serde_json::from_str(text(&metadata["annotations"][FINDINGS_ANNOTATION])).unwrap_or_default())
}

/// Returns the image that a rollback to a stored record runs, if its Pods have reported a digest. Its tag may have moved.
pub fn pinned_image(object: &Value) -> Option<String> {
    let mut template = object.pointer("/data/spec/template")?.clone();
    let (_, findings) = judgement(&object["metadata"]);
    pin_image(&mut template, Some(findings.digest.as_deref()?));
    find_container(&template["spec"]["containers"])["image"].as_str().map(str::to_owned)
}

impl Record {
    /// Returns `None` for an object that is no valid record. A tenant can write any.
    pub(super) fn parse(mut object: Value) -> Result<Option<Self>, Error> {
        let number = object["revision"].as_u64().unwrap_or(0);
        if object["data"]["format"].as_u64() > Some(FORMAT) {
            return Err(Error::Conflict(format!("a later version has recorded release {number}; upgrade the server")));
        }
        let template = object.pointer_mut("/data/spec/template").map(Value::take).unwrap_or_default();
        let Ok(description) = serde_json::from_value(object["data"]["release"].clone()) else { return Ok(None) };
        if !is_editable(&template) {
            return Ok(None);
        }
        let (outcome, findings) = judgement(&object["metadata"]);
        let object_name = Some(text(&object["metadata"]["name"]).to_owned());
        Ok(Some(Self { number, template, description, outcome, findings, object_name }))
    }

    /// Returns the record that [`Self::keep_in_deployment`] has written.
    pub(super) fn of_deployment(deployment: &Value) -> Option<Self> {
        let object = serde_json::from_str(text(&deployment["metadata"]["annotations"][UNSTORED_ANNOTATION])).ok()?;
        let record = Self::parse(object).ok().flatten()?;
        Some(Self { outcome: Outcome::Worked, object_name: None, ..record })
    }

    pub(crate) fn deployed_at(&self) -> &str {
        template_deployed_at(&self.template)
    }

    /// Whether the release is older than its cluster, and therefore comes from the source of a fork.
    pub(crate) fn is_copied(&self, cluster: &Cluster) -> bool {
        let created_at = cluster.metadata.creation_timestamp.as_ref().map(|time| time.0);
        self.deployed_at().parse::<Timestamp>().ok() < created_at
    }

    /// The number of the release that it repeats, or else its own.
    pub(crate) fn original_number(&self) -> u64 {
        self.description.source.unwrap_or(self.number)
    }

    pub(super) fn to_object(&self, deployment: &Value) -> Value {
        let app = text(&deployment["metadata"]["name"]);
        let uid = text(&deployment["metadata"]["uid"]);
        // The records of a deleted app with the same name may still exist.
        let name = format!("{app}-{uid:.8}-{}", self.number);
        let mut labels = app_labels(app);
        labels[OUTCOME_LABEL] = json!(self.outcome);
        if Submission::of(&self.template).is_some_and(|submission| submission.project.is_some()) {
            labels[RUN_LABEL] = run_id(self.deployed_at()).into();
        }
        let findings = json!(self.findings).to_string();
        json!({
            "apiVersion": "apps/v1",
            "kind": "ControllerRevision",
            "metadata": {
                "name": name,
                "labels": labels,
                "annotations": {DEPLOYED_AT_ANNOTATION: self.deployed_at(), FINDINGS_ANNOTATION: findings},
                "ownerReferences": [owner_reference(deployment)],
            },
            "revision": self.number,
            "data": {"format": FORMAT, "release": self.description, "spec": {"template": self.template}},
        })
    }

    /// Creates the object.
    pub(crate) async fn store(&mut self, client: &Client, deployment: &Value) -> Result<(), ClientError> {
        let object = self.to_object(deployment);
        revisions(client).create(NAMESPACE, &object).await?;
        self.object_name = Some(text(&object["metadata"]["name"]).to_owned());
        Ok(())
    }

    /// Writes the record of a release that has worked, and whose object cannot be created, to the Deployment.
    pub(crate) async fn keep_in_deployment(&self, client: &Client, deployment: &Value) -> Result<(), ClientError> {
        set_unstored(client, deployment, Some(self.to_object(deployment).to_string())).await
    }

    /// Undoes [`Self::keep_in_deployment`].
    pub(crate) async fn remove_from_deployment(client: &Client, deployment: &Value) -> Result<(), ClientError> {
        if deployment["metadata"]["annotations"][UNSTORED_ANNOTATION].is_null() {
            return Ok(());
        }
        set_unstored(client, deployment, None).await
    }

    /// Writes the outcome of a stored record.
    pub(crate) async fn conclude(
        &self,
        client: &Client,
        outcome: Outcome,
        findings: &Findings,
    ) -> Result<(), ClientError> {
        let annotations = json!({FINDINGS_ANNOTATION: json!(findings).to_string()});
        let patch = Patch::Merge(json!({"metadata": {"labels": {OUTCOME_LABEL: outcome}, "annotations": annotations}}));
        revisions(client).patch(NAMESPACE, self.object_name.as_deref().unwrap_or_default(), &patch).await.map(drop)
    }
}

async fn set_unstored(client: &Client, deployment: &Value, object: Option<String>) -> Result<(), ClientError> {
    let metadata = &deployment["metadata"];
    let patch =
        Patch::Merge(json!({"metadata": {"uid": metadata["uid"], "annotations": {UNSTORED_ANNOTATION: object}}}));
    client.dynamic(Kind::Deployment.api_kind()).patch(NAMESPACE, text(&metadata["name"]), &patch).await?;
    Ok(())
}

/// Whether the fields below which a run writes are objects. The API server does not validate `data`.
fn is_editable(template: &Value) -> bool {
    let is_map = |value: &Value| value.is_null() || value.is_object();
    let is_container = |container: &Value| {
        let resources = &container["resources"];
        container.is_object() && [resources, &resources["requests"], &resources["limits"]].into_iter().all(is_map)
    };
    let pod = &template["spec"];
    [&template["metadata"], &template["metadata"]["annotations"], &pod["nodeSelector"]].into_iter().all(is_map)
        && pod.is_object()
        && elements(&pod["containers"]).iter().all(is_container)
}
