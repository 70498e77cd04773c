//! Reads the current objects of a deployment, and writes the desired ones.

use crate::objects::{self, Kind, Objects};
use crate::{Error, NAMESPACE, Settings, claims, name_of};
use api::Cluster;
use controller_runtime::{Client, ClientError};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::sync::OnceLock;

pub(crate) const SLEEP_AFTER_SECONDS: i32 = 15 * 60;
/// The [`Deployed::settings_version`] of a server that applies the memory, the CPU, the health path, the short name and
/// the [`ClusterSettings`](crate::ClusterSettings). Earlier ones ignore them.
pub const SETTINGS_VERSION: u32 = 1;

/// The result of a run.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Deployed {
    /// The name of the cluster.
    pub cluster: String,
    /// Whether the cluster did not exist before the run.
    pub cluster_created: bool,
    /// The name of the Deployment.
    pub name: String,
    /// The namespace of the objects.
    pub namespace: String,
    /// The reference of the image.
    pub image: String,
    /// The URL, if the server serves Ingresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The manifests. The Secret has only the values of this run.
    pub objects: Vec<Value>,
    /// The mistakes that the run has found, but that do not prevent it.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// The secrets whose values the run has replaced or removed, also for earlier releases. A dry run lists none.
    #[serde(default)]
    pub changed_secrets: Vec<String>,
    /// The time at which the cluster is deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
    /// Tells a client which settings the server knows.
    #[serde(default)]
    pub settings_version: u32,
}

impl Deployed {
    /// The [`Release::deployed_at`](crate::Release::deployed_at) of this run.
    pub fn deployed_at(&self) -> &str {
        self.objects.iter().find(|object| object["kind"] == "Deployment").map_or("", objects::deployed_at)
    }

    fn new(cluster: &Cluster, settings: &Settings, desired: Objects) -> Self {
        let ingress = desired.get(&(Kind::Ingress, settings.name.clone())).unwrap_or(&Value::Null);
        Self {
            cluster: name_of(cluster).to_owned(),
            warnings: objects::volume_warnings(settings, &desired),
            changed_secrets: Vec::new(),
            expires_at: cluster.expires_at(),
            settings_version: SETTINGS_VERSION,
            cluster_created: false,
            name: settings.name.clone(),
            namespace: NAMESPACE.to_owned(),
            image: settings.image.clone(),
            url: objects::address(cluster, &settings.name, ingress).map(|address| address.url),
            objects: desired.into_values().map(|object| objects::to_manifest(object, settings)).collect(),
        }
    }
}

/// Returns the Cluster to create for a deployment whose cluster is missing.
pub fn new_cluster(name: &str) -> Cluster {
    let mut cluster = Cluster { api_version: api::API_VERSION.into(), kind: "Cluster".into(), ..Cluster::default() };
    cluster.metadata.name = Some(name.to_owned());
    cluster.spec.sleep.after_seconds = Some(SLEEP_AFTER_SECONDS);
    cluster
}

/// Returns the result of a dry run in a cluster that does not exist yet. Its subdomain is unknown.
pub fn preview_in_new_cluster(cluster_name: &str, settings: &Settings) -> Result<Deployed, Error> {
    settings.validate()?;
    let cluster = new_cluster(cluster_name);
    let desired = objects::build(settings, &cluster, &Objects::new(), Timestamp::now())?;
    Ok(Deployed { cluster_created: true, ..Deployed::new(&cluster, settings, desired) })
}

/// Like [`preview_in_new_cluster`], for a fork of the cluster to which `source` is connected.
pub async fn preview_in_fork(source: &Client, cluster_name: &str, settings: &Settings) -> Result<Deployed, Error> {
    let deployed = deploy(source, &new_cluster(cluster_name), settings, true).await?;
    Ok(Deployed { cluster_created: true, ..deployed })
}

/// Creates or updates the objects in `cluster`, to which `client` must be connected. It does not wait for the rollout,
/// and can be repeated after a failure.
pub async fn deploy(client: &Client, cluster: &Cluster, settings: &Settings, dry_run: bool) -> Result<Deployed, Error> {
    settings.validate()?;
    let now = Timestamp::now();
    let changed_secrets = OnceLock::new();
    crate::retry_conflicts(|| async {
        let current = read(client, settings).await?;
        let desired = objects::build(settings, cluster, &current, now)?;
        if dry_run {
            return Ok(Deployed::new(cluster, settings, desired));
        }
        // After a conflict, the Secret may already have its new values.
        let changed_secrets = changed_secrets.get_or_init(|| objects::changed_secrets(settings, &current, &desired));
        write(client, &current, &desired).await?;
        Ok(Deployed { changed_secrets: changed_secrets.clone(), ..Deployed::new(cluster, settings, desired) })
    })
    .await
}

pub(crate) async fn read(client: &Client, settings: &Settings) -> Result<Objects, ClientError> {
    let mut current = Objects::new();
    for (kind, name) in objects::keys(settings) {
        if let Some(object) = client.dynamic(kind.api_kind()).get(NAMESPACE, &name).await? {
            current.insert((kind, name), object);
        }
    }
    Ok(current)
}

async fn write(client: &Client, current: &Objects, desired: &Objects) -> Result<(), Error> {
    let is_new_claim = |key: &(Kind, String)| key.0 == Kind::PersistentVolumeClaim && !current.contains_key(key);
    let (new_claims, others): (Vec<_>, Vec<_>) = desired.iter().partition(|(key, _)| is_new_claim(key));
    claims::create(client, &new_claims.into_iter().map(|(_, claim)| claim).collect::<Vec<_>>()).await?;
    for (key, object) in others {
        let (kind, name) = key;
        let api = client.dynamic(kind.api_kind());
        match current.get(key) {
            Some(existing) if existing == object => continue,
            Some(_) => api.update(NAMESPACE, name, object).await?,
            None => api.create(NAMESPACE, object).await?,
        };
    }
    Ok(())
}
