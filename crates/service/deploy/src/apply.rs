//! Reads the current objects of a deployment, and writes the desired ones.

use crate::hosts::Address;
use crate::objects::{self, Kind, Objects};
use crate::{Error, NAMESPACE, Settings, claims};
use api::Cluster;
use controller_runtime::{Client, ClientError};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

const SLEEP_AFTER_SECONDS: i32 = 15 * 60;
/// A write conflicts if a controller has updated the object's status since it was read.
const MAX_ATTEMPTS: usize = 8;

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
    /// The URL in the cluster's subdomain, if the server serves Ingresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The manifests. The Secret has only the values of this run.
    pub objects: Vec<Value>,
}

impl Deployed {
    fn new(cluster: &Cluster, settings: &Settings, desired: Objects) -> Self {
        Self {
            cluster: cluster.metadata.name.clone().unwrap_or_default(),
            cluster_created: false,
            name: settings.name.clone(),
            namespace: NAMESPACE.to_owned(),
            image: settings.image.clone(),
            url: Address::of(cluster, &settings.name).map(|address| address.url),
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
    let desired = objects::build(settings, None, &Objects::new(), Timestamp::now())?;
    Ok(Deployed { cluster_created: true, ..Deployed::new(&new_cluster(cluster_name), settings, desired) })
}

/// Creates or updates the objects in `cluster`, to which `client` must be connected. It does not wait for the rollout,
/// and can be repeated after a failure.
pub async fn deploy(client: &Client, cluster: &Cluster, settings: &Settings, dry_run: bool) -> Result<Deployed, Error> {
    settings.validate()?;
    let (address, now) = (Address::of(cluster, &settings.name), Timestamp::now());
    let mut attempts = 1;
    loop {
        let current = read(client, settings).await?;
        let desired = objects::build(settings, address.as_ref(), &current, now)?;
        let written = if dry_run { Ok(()) } else { write(client, &current, &desired).await };
        match written {
            Ok(()) => return Ok(Deployed::new(cluster, settings, desired)),
            Err(Error::Client(error))
                if (error.is_conflict() || error.is_already_exists()) && attempts < MAX_ATTEMPTS =>
            {
                attempts += 1
            }
            Err(error) => return Err(error),
        }
    }
}

async fn read(client: &Client, settings: &Settings) -> Result<Objects, ClientError> {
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
