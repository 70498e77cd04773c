//! Records the volumes and the settings of a deleted app, which a later app with its name takes over.
//!
//! Each claim that outlasts the app describes it in an annotation, so the description ends with the data.

use crate::apply::Lineage;
use crate::claims::capacity_bytes;
use crate::objects::{self, Kind, NAME_LABEL, PROJECT_LABEL, annotation, managed_selector, persistent_mounts};
use crate::{NAMESPACE, Settings, Volume, private_urls, text};
use controller_runtime::{Client, ClientError, ListOptions, Patch};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const DELETED_APP_ANNOTATION: &str = "socialweb.computer/deleted-app";

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Description {
    lineage: Lineage,
    has_private_url: bool,
    /// The path at which the app had mounted this claim.
    path: Option<String>,
}

/// The parts of a deleted app that a new one takes over.
#[derive(Default)]
pub(crate) struct Remains {
    /// `None` if no app has left a claim.
    pub(crate) lineage: Option<Lineage>,
    pub(crate) has_private_url: bool,
    /// The claim at each path.
    mounts: Vec<(String, String)>,
    claims: Vec<String>,
}

/// A claim that outlasts its app, unless the deletion includes the volumes.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OwnVolume {
    /// The name of the claim.
    pub claim: String,
    /// Its size, or 0 until it is bound.
    pub capacity_bytes: i64,
    /// Whether another app mounts it, so that it is always kept.
    pub is_shared: bool,
}

impl OwnVolume {
    /// Lists the claims of an app, including those that it no longer mounts.
    pub(crate) async fn list(client: &Client, app: &str) -> Result<Vec<Self>, ClientError> {
        let claims = list_claims(client, app).await?;
        if claims.is_empty() {
            return Ok(Vec::new());
        }
        let shared = claims_of_other_apps(client, app).await?;
        let describe = |claim: &Value| {
            let name = text(&claim["metadata"]["name"]);
            Self { claim: name.to_owned(), capacity_bytes: capacity_bytes(claim), is_shared: shared.contains(name) }
        };
        Ok(claims.iter().map(describe).collect())
    }
}

pub(crate) async fn claims_of_other_apps(client: &Client, app: &str) -> Result<BTreeSet<String>, ClientError> {
    let others = ListOptions::labels(format!("{},{NAME_LABEL}!={app}", managed_selector()));
    let others = client.dynamic(Kind::Deployment.api_kind()).list(NAMESPACE, &others).await?;
    let mounts = others.iter().flat_map(|app| persistent_mounts(&app["spec"]["template"]["spec"]));
    Ok(mounts.map(|(_, claim)| claim.to_owned()).collect())
}

impl Remains {
    pub(crate) async fn read(client: &Client, app: &str) -> Result<Self, ClientError> {
        let mut remains = Self::default();
        for claim in list_claims(client, app).await? {
            let description = serde_json::from_str::<Description>(annotation(&claim, DELETED_APP_ANNOTATION));
            if let Ok(description) = description
                && claim["metadata"]["deletionTimestamp"].is_null()
            {
                remains.lineage = Some(description.lineage);
                remains.has_private_url |= description.has_private_url;
                let name = text(&claim["metadata"]["name"]);
                remains.claims.push(name.to_owned());
                remains.mounts.extend(description.path.map(|path| (path, name.to_owned())));
            }
        }
        Ok(remains)
    }

    pub(crate) fn has_claim(&self, name: &str) -> bool {
        self.claims.iter().any(|claim| claim == name)
    }

    /// Adds the volumes that the app had, unless the settings name their paths.
    pub(crate) fn add_volumes(&self, settings: &mut Settings) {
        for (path, claim) in &self.mounts {
            let volume = Volume::new(path, None);
            let is_named = settings.is_unset(path) || settings.volumes.iter().any(|other| other.mount_path() == path);
            if !is_named && objects::claim_name(settings, &volume) == *claim {
                settings.volumes.push(volume);
            }
        }
    }
}

/// Describes an app on its claims, before it is deleted. Returns whether it leaves any data.
pub(crate) async fn record(client: &Client, app: &str) -> Result<bool, ClientError> {
    let claims = list_claims(client, app).await?;
    let deployment = client.dynamic(Kind::Deployment.api_kind()).get(NAMESPACE, app).await?;
    let Some(deployment) = deployment.filter(objects::is_managed) else { return Ok(!claims.is_empty()) };
    let template = &deployment["spec"]["template"];
    let leaves_data = !claims.is_empty() || objects::has_claims(&template["spec"]);
    // A project's file names its volumes. After an earlier deletion, the Service is gone.
    let is_in_project = deployment["metadata"]["labels"][PROJECT_LABEL].is_string();
    if is_in_project || !deployment["metadata"]["deletionTimestamp"].is_null() {
        return Ok(leaves_data);
    }
    let has_private_url = private_urls::is_private_app(client, app).await?;
    for claim in &claims {
        let name = text(&claim["metadata"]["name"]);
        let mount = persistent_mounts(&template["spec"]).find(|(_, mounted)| *mounted == name);
        let path = mount.map(|(path, _)| path.to_owned());
        let description = json!(Description { lineage: Lineage::of_template(template), has_private_url, path });
        let patch = json!({"metadata": {"annotations": {DELETED_APP_ANNOTATION: description.to_string()}}});
        client.dynamic(Kind::PersistentVolumeClaim.api_kind()).patch(NAMESPACE, name, &Patch::Merge(patch)).await?;
    }
    Ok(leaves_data)
}

async fn list_claims(client: &Client, app: &str) -> Result<Vec<Value>, ClientError> {
    let selector = ListOptions::labels(format!("{},{NAME_LABEL}={app}", managed_selector()));
    client.dynamic(Kind::PersistentVolumeClaim.api_kind()).list(NAMESPACE, &selector).await
}
