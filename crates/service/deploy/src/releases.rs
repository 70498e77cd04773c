//! The releases of an app, which are the ReplicaSets of its Deployment, and the return to an earlier one.

use crate::objects::{self, Kind, NAME_LABEL, deployed_at, find_container};
use crate::{Error, NAMESPACE, check_name, elements, list_path, text};
use controller_runtime::{Client, ClientError};
use serde::{Deserialize, Serialize};
use serde_json::Value;

const REVISION_ANNOTATION: &str = "deployment.kubernetes.io/revision";
pub(crate) const HASH_LABEL: &str = "pod-template-hash";

/// One version of an app's image and settings.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Release {
    /// The revision of the Deployment. A rollback gives the release the next number.
    pub revision: u64,
    /// The reference of the image.
    pub image: String,
    /// The time of the run that made the release, which also identifies it.
    pub deployed_at: String,
}

impl Release {
    pub(crate) fn of(replica_set: &Value) -> Self {
        let template = &replica_set["spec"]["template"];
        Self {
            revision: revision_of(replica_set),
            image: text(&find_container(&template["spec"]["containers"])["image"]).to_owned(),
            deployed_at: deployed_at(replica_set).to_owned(),
        }
    }
}

/// Selects the release of a rollback.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct Rollback {
    /// The revision to return to. The default is the last earlier one whose rollout has finished.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// Refuses the rollback unless the current release has this [`Release::deployed_at`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_deployed_at: Option<String>,
}

impl Rollback {
    /// Makes an earlier release of the app `name` the current one, and returns it. It does not wait for the rollout. The
    /// volumes and the values of secrets stay as they are.
    pub async fn run(&self, client: &Client, name: &str) -> Result<Release, Error> {
        check_name(name)?;
        crate::retry_conflicts(|| self.attempt(client, name)).await
    }

    async fn attempt(&self, client: &Client, name: &str) -> Result<Release, Error> {
        let deployments = client.dynamic(Kind::Deployment.api_kind());
        let mut deployment = deployments.get(NAMESPACE, name).await?.ok_or_else(|| Error::NotFound(name.to_owned()))?;
        objects::check_editable(Kind::Deployment, name, &deployment)?;
        if self.if_deployed_at.as_ref().is_some_and(|expected| expected != deployed_at(&deployment)) {
            return Err(Error::Conflict(format!("another run has deployed {name} in the meantime")));
        }
        let replica_sets = list(client, &deployment).await?;
        let target = self.select(&deployment, &replica_sets)?;
        objects::replace_template(&mut deployment, template_of(target));
        deployments.update(NAMESPACE, name, &deployment).await?;
        Ok(Release::of(target))
    }

    fn select<'a>(&self, deployment: &Value, replica_sets: &'a [Value]) -> Result<&'a Value, Error> {
        let name = text(&deployment["metadata"]["name"]);
        let (found, missing) = match self.revision {
            Some(revision) => (
                replica_sets.iter().find(|set| revision_of(set) == revision),
                format!("{name} has no release {revision}; `app get` lists its releases"),
            ),
            None => (previous(deployment, replica_sets), format!("{name} has no earlier release that has worked")),
        };
        found.ok_or(Error::Invalid(missing))
    }
}

/// Lists the ReplicaSets of a Deployment, newest first.
pub(crate) async fn list(client: &Client, deployment: &Value) -> Result<Vec<Value>, ClientError> {
    let selector = format!("{NAME_LABEL}={}", text(&deployment["metadata"]["name"]));
    let list: Value = client.get_json(&list_path("/apis/apps/v1", "replicasets", &selector)).await?;
    let is_owned = |set: &&Value| set["metadata"]["ownerReferences"][0]["uid"] == deployment["metadata"]["uid"];
    let mut replica_sets: Vec<Value> = elements(&list["items"]).iter().filter(is_owned).cloned().collect();
    replica_sets.sort_by_key(|set| std::cmp::Reverse(revision_of(set)));
    Ok(replica_sets)
}

/// Returns the last earlier release whose rollout has finished. If the Deployment records none, returns the newest one.
pub(crate) fn previous<'a>(deployment: &Value, replica_sets: &'a [Value]) -> Option<&'a Value> {
    let current = &deployment["spec"]["template"];
    let differs = |set: &&Value| {
        let mut template = template_of(set);
        objects::keep_claims(&current["spec"], &mut template["spec"]);
        template != *current
    };
    let complete = objects::complete_releases(deployment);
    replica_sets.iter().filter(differs).find(|set| complete.is_empty() || complete.contains(&deployed_at(set)))
}

fn revision_of(replica_set: &Value) -> u64 {
    text(&replica_set["metadata"]["annotations"][REVISION_ANNOTATION]).parse().unwrap_or(0)
}

fn template_of(replica_set: &Value) -> Value {
    let mut template = replica_set["spec"]["template"].clone();
    if let Some(labels) = template.pointer_mut("/metadata/labels").and_then(Value::as_object_mut) {
        labels.remove(HASH_LABEL);
    }
    template
}
