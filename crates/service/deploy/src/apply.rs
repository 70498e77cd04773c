//! Reads the current objects of a deployment, and writes the desired ones.

mod base;
mod other_apps;
mod replacement;
mod unchanged;
mod update;

pub(crate) use replacement::{Lineage, SOURCE_ANNOTATION, check as check_replacement, repository};
pub(crate) use update::Update;

use crate::cluster_settings::is_preview;
use crate::objects::{self, Kind, Objects};
use crate::rollout::list_pods;
use crate::{Error, NAMESPACE, Settings, claims, container_data, name_of, private_urls, text, urls};
use api::Cluster;
use controller_runtime::{Client, ClientError};
use jiff::Timestamp;
use node_api::image_volumes::{REQUIRE_ANNOTATION, Report, normalized};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::sync::OnceLock;

pub(crate) const SLEEP_AFTER_SECONDS: i32 = 15 * 60;
/// Tells a client which settings a server knows. Those of version 0.1.5 need at least 2.
const SETTINGS_VERSION: u32 = 3;

/// The result of a run.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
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
    /// The URL, if the app has one and the server serves Ingresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// Whether that URL is private even in a public cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_private_url: bool,
    /// The manifests. The Secret has only the values of this run, and the Deployment reads that Secret.
    pub objects: Vec<Value>,
    /// The mistakes that the run has found, but that do not prevent it.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// The effects of the run that its settings or its release do not show.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The secrets whose values the run has replaced or removed. A dry run lists none.
    #[serde(default)]
    pub changed_secrets: Vec<String>,
    /// The time at which the cluster is deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
    settings_version: u32,
    /// Whether the run has made no release, because the app has no URL and already runs with these settings.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unchanged: bool,
}

impl Deployed {
    /// The [`Release::deployed_at`](crate::Release::deployed_at) of this run.
    pub fn deployed_at(&self) -> &str {
        self.objects.iter().find(|object| object["kind"] == "Deployment").map_or("", objects::deployed_at)
    }

    fn new(cluster: &Cluster, settings: &Settings, desired: Objects) -> Self {
        let ingress = desired.get(&(Kind::Ingress, settings.name.clone()));
        let deployment = desired.get(&(Kind::Deployment, settings.name.clone())).unwrap_or(&Value::Null);
        let container = objects::find_container(&deployment["spec"]["template"]["spec"]["containers"]);
        let mut warnings = objects::volume_warnings(settings, &desired);
        for key in settings.secrets.iter().filter(|(_, value)| value.is_empty()).map(|(key, _)| key) {
            warnings.push(format!("the secret {key} is empty; check its source, or remove it (CLI: --unset {key})"));
        }
        Self {
            cluster: name_of(cluster).to_owned(),
            warnings,
            notes: Vec::new(),
            changed_secrets: Vec::new(),
            expires_at: cluster.expires_at(),
            settings_version: SETTINGS_VERSION,
            unchanged: false,
            cluster_created: false,
            name: settings.name.clone(),
            namespace: NAMESPACE.to_owned(),
            image: text(&container["image"]).to_owned(),
            url: ingress
                .and_then(|ingress| objects::address(cluster, &settings.name, ingress))
                .map(|address| address.url),
            has_private_url: ingress.is_some() && private_urls::is_private_in(&desired, &settings.name),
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
    let notes = OnceLock::new();
    let literal = Settings { is_literal: true, ..settings.clone() };
    crate::retry_conflicts(|| async {
        let mut update = Update::read(Some(client), cluster, settings, now).await?;
        let preview_warning = check_replacement(client, &update, is_preview).await?;
        let mut urls = urls::read(client, cluster, update.template()).await?;
        urls.extend(update.url().map(|url| (settings.name.clone(), url)));
        other_apps::check_references(client, cluster, settings, &urls).await?;
        update.set_urls(&urls);
        if may_hold_data_in_container(&update) {
            let mut repetition = Update::read(Some(client), cluster, &literal, now).await?;
            repetition.set_urls(&urls);
            if keeps_release(&repetition) {
                update = repetition;
            }
        }
        check_image_volumes(&update)?;
        let unchanged = keeps_release(&update);
        if unchanged {
            update.keep_release();
        } else if !is_preview {
            check_container_data(client, cluster, &update).await?;
        }
        let Update { base, desired, .. } = &update;
        let mut deployed = Deployed { unchanged, ..Deployed::new(cluster, settings, desired.clone()) };
        deployed.warnings.extend(base_warning.get_or_init(|| base.warning()).clone());
        if let Some(project) = update.before(Kind::Deployment)["metadata"]["labels"][objects::PROJECT_LABEL].as_str() {
            let name = &settings.name;
            deployed.warnings.push(format!(
                "{name} belongs to the project {project}, whose next run returns it to its Compose file"
            ));
        }
        deployed.notes.clone_from(notes.get_or_init(|| describe_volumes(&update)));
        deployed.warnings.extend(preview_warning);
        if !dry_run {
            // After a conflict, the Secret may already have its new values.
            let changed = changed_secrets.get_or_init(|| objects::changed_secrets(settings, &base.objects, desired));
            deployed.changed_secrets.clone_from(changed);
            update.write(client, if unchanged { None } else { update.draft() }).await?;
        }
        Ok(deployed)
    })
    .await
}

/// Returns the paths of the mounts that the run adds for its image, and that the user has not named.
fn unnamed_mounts(update: &Update<'_>) -> Vec<String> {
    let before = &update.before(Kind::Deployment)["spec"]["template"]["spec"];
    let named = update.settings.volumes.iter().map(|volume| volume.mount_path());
    let known: Vec<&str> = objects::persistent_mounts(before).map(|(path, _)| path).chain(named).collect();
    let mounted = objects::persistent_mounts(&update.template()["spec"]).map(|(path, _)| path);
    mounted.filter(|path| !known.contains(path)).map(str::to_owned).collect()
}

fn check_image_volumes(update: &Update<'_>) -> Result<(), Error> {
    let settings = update.settings;
    let Some(working) = update.history().and_then(|history| history.last_working()) else { return Ok(()) };
    let report = Report {
        missing: unnamed_mounts(update),
        declared: normalized(settings.image_defaults.iter().flat_map(|image| &image.volumes).map(String::as_str)),
    };
    objects::check_moved_volumes(&settings.name, &working.template, update.template(), &report)
}

/// The controller repeats this check for the volumes that a node reports. An old node reports none, so an app that may be a
/// database is refused here even if the volumes of its image are unknown.
async fn check_container_data(client: &Client, cluster: &Cluster, update: &Update<'_>) -> Result<(), Error> {
    if update.history().is_none() {
        return Ok(());
    }
    let paths = unnamed_mounts(update);
    let may_have_unknown_volumes = update.settings.image_defaults.is_none()
        && may_hold_data_in_container(update)
        && !objects::has_claims(&update.template()["spec"]);
    if paths.is_empty() && !may_have_unknown_volumes {
        return Ok(());
    }
    let pods = list_pods(client, &update.settings.name).await?;
    container_data::check(cluster, update.after(Kind::Deployment), &pods, &paths)
}

/// Names the volumes that the run expands, and those that it takes over from a deleted app.
fn describe_volumes(update: &Update<'_>) -> Vec<String> {
    let mut notes = Vec::new();
    let mut inherited = Vec::new();
    for (path, claim) in objects::persistent_mounts(&update.template()["spec"]) {
        if let Some((_, desired)) = update.expansions().find(|(current, _)| current["metadata"]["name"] == claim) {
            let size = claims::describe_request(desired);
            notes.push(format!("the volume {path} is being expanded to {size}"));
        }
        if update.remains.has_claim(claim) {
            inherited.push(path);
        }
    }
    if !inherited.is_empty() {
        let name = &update.settings.name;
        notes.push(format!(
            "the new app gets the data in {} and any secrets of the deleted app {name}",
            inherited.join(", ")
        ));
    }
    notes
}

/// Scripts repeat the command of a database. An app with a URL has always restarted at each run.
fn keeps_release(update: &Update<'_>) -> bool {
    let template = update.template();
    let may_have_moved = objects::find_container(&template["spec"]["containers"])["imagePullPolicy"] == "Always";
    !objects::has_url(template) && !may_have_moved && update.is_unchanged()
}

/// Whether the app's release is older than the volumes of images. A restart that only adds them would erase their data.
fn may_hold_data_in_container(update: &Update<'_>) -> bool {
    let before = &update.before(Kind::Deployment)["spec"]["template"];
    let removes_volume = update.settings.unset.iter().any(|item| item.starts_with('/'));
    !objects::has_url(before) && objects::annotation(before, REQUIRE_ANNOTATION).is_empty() && !removes_volume
}

pub(crate) async fn read(client: &Client, settings: &Settings) -> Result<Objects, ClientError> {
    let mut current = Objects::new();
    for (kind, name) in objects::possible_keys(settings) {
        if let Some(object) = client.dynamic(kind.api_kind()).get(NAMESPACE, &name).await? {
            current.insert((kind, name), object);
        }
    }
    Ok(current)
}

/// Like [`read`], after a short wait for the objects that an earlier `app delete` has begun to delete.
async fn read_after_deletion(client: &Client, settings: &Settings) -> Result<Objects, ClientError> {
    let deadline = tokio::time::Instant::now() + claims::DELETION_TIMEOUT;
    loop {
        let current = read(client, settings).await?;
        if !current.values().any(objects::is_terminating) || tokio::time::Instant::now() >= deadline {
            return Ok(current);
        }
        tokio::time::sleep(claims::POLL_INTERVAL).await;
    }
}
