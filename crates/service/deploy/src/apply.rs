//! Reads the current objects of a deployment, and writes the desired ones.

mod base;
mod other_apps;

use crate::cluster_settings::is_preview;
use crate::objects::{self, Kind, Objects};
use crate::releases::Draft;
use crate::{Error, NAMESPACE, Settings, claims, name_of, secrets, text};
use api::Cluster;
use base::Base;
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
    /// The manifests. The Secret has only the values of this run, and the Deployment reads that Secret.
    pub objects: Vec<Value>,
    /// The mistakes that the run has found, but that do not prevent it.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// The secrets whose values the run has replaced or removed. A dry run lists none.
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
        let deployment = desired.get(&(Kind::Deployment, settings.name.clone())).unwrap_or(&Value::Null);
        let container = objects::find_container(&deployment["spec"]["template"]["spec"]["containers"]);
        let mut warnings = objects::volume_warnings(settings, &desired);
        for key in settings.secrets.iter().filter(|(_, value)| value.is_empty()).map(|(key, _)| key) {
            warnings.push(format!("the secret {key} is empty; check its source, or remove it with --unset {key}"));
        }
        Self {
            cluster: name_of(cluster).to_owned(),
            warnings,
            changed_secrets: Vec::new(),
            expires_at: cluster.expires_at(),
            settings_version: SETTINGS_VERSION,
            cluster_created: false,
            name: settings.name.clone(),
            namespace: NAMESPACE.to_owned(),
            image: text(&container["image"]).to_owned(),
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
    let deployed = run(source, &new_cluster(cluster_name), settings, true, true).await?;
    Ok(Deployed { cluster_created: true, ..deployed })
}

/// Creates or updates the objects in `cluster`, to which `client` must be connected. It does not wait for the rollout,
/// and can be repeated after a failure.
pub async fn deploy(client: &Client, cluster: &Cluster, settings: &Settings, dry_run: bool) -> Result<Deployed, Error> {
    run(client, cluster, settings, dry_run, is_preview(cluster)).await
}

async fn run(
    client: &Client,
    cluster: &Cluster,
    settings: &Settings,
    dry_run: bool,
    is_preview: bool,
) -> Result<Deployed, Error> {
    settings.validate()?;
    let now = Timestamp::now();
    let changed_secrets = OnceLock::new();
    let base_warning = OnceLock::new();
    crate::retry_conflicts(|| async {
        let current = read(client, settings).await?;
        let base = Base::read(client, &settings.name, &current).await?;
        let desired = objects::build(settings, cluster, &base.objects, now)?;
        other_apps::check_domains(client, settings).await?;
        let mut deployed = Deployed::new(cluster, settings, desired.clone());
        // A write of the Service or the Ingress may have conflicted after this run's release was submitted.
        let is_submitted = current.get(&(Kind::Deployment, settings.name.clone())).map(objects::deployed_at)
            == Some(now.to_string().as_str());
        deployed.warnings.extend(base_warning.get_or_init(|| base.warning()).clone());
        if is_preview && base.is_new_app() {
            deployed.warnings.extend(other_apps::new_app_in_preview(client, &settings.name).await?);
        }
        if !dry_run {
            // After a conflict, the Secret may already have its new values.
            let changed = changed_secrets.get_or_init(|| objects::changed_secrets(settings, &base.objects, &desired));
            deployed.changed_secrets.clone_from(changed);
            let draft = (!is_submitted).then(|| base.draft(cluster, settings, &desired));
            write(client, &current, &desired, &base, draft, now).await?;
        }
        Ok(deployed)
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

async fn write(
    client: &Client,
    current: &Objects,
    desired: &Objects,
    base: &Base,
    mut draft: Option<Draft>,
    now: Timestamp,
) -> Result<(), Error> {
    let is_new_claim = |key: &(Kind, String)| key.0 == Kind::PersistentVolumeClaim && !current.contains_key(key);
    let new_claims: Vec<&Value> = desired.iter().filter(|(key, _)| is_new_claim(key)).map(|(_, claim)| claim).collect();
    claims::create(client, &new_claims).await?;
    for (key, object) in desired.iter().filter(|(key, _)| !is_new_claim(key)) {
        let (kind, name) = key;
        let api = client.dynamic(kind.api_kind());
        match (kind, current.get(key)) {
            (Kind::Secret, _) if base.has_working_release() => {}
            (Kind::Secret, existing) => {
                let values = secrets::values_of(object);
                let keys = secrets::differing_keys(&existing.map(secrets::values_of).unwrap_or_default(), &values);
                base.secrets.update_shared(client, &keys, &values).await?;
            }
            (Kind::Deployment, _) => {
                if let Some(draft) = draft.take() {
                    draft.submit(client, &base.secrets, now).await?;
                }
            }
            (_, Some(existing)) if existing == object => {}
            (_, Some(_)) => drop(api.update(NAMESPACE, name, object).await?),
            (_, None) => drop(api.create(NAMESPACE, object).await?),
        }
    }
    Ok(())
}
