//! Deploys several apps together, as the *services* of a *project*.
//!
//! A run submits one paused release for each service that has changed, all with the same time. The controller starts them
//! in the order of their dependencies, and decides their outcome together. Nodes keep that order at every later start.

mod plan;
mod review;
mod spec;
#[cfg(test)]
mod tests;

pub use crate::image_defaults::is_database_port;
pub use plan::{Plan, front_service};
pub use spec::*;

use crate::apply::Update;
use crate::objects::{self, IMAGE_ANNOTATION, Kind, PROJECT_LABEL, annotation, find_container, managed_selector};
use crate::releases::ProjectRun;
use crate::urls::Urls;
use crate::{Error, NAMESPACE, Outcome, claims, text};
use api::Cluster;
use controller_runtime::{Client, ListOptions};
use jiff::Timestamp;
use serde_json::Value;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The waits for the controller to record that all releases of an earlier run have worked.
const COMMIT_DELAYS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(5)];

/// The difference between a plan and a cluster.
struct Difference<'a> {
    updates: Vec<Update<'a>>,
    urls: Urls,
    result: DeployedProject,
}

impl Plan {
    /// Returns the result of a dry run. For a `cluster` that does not exist yet, `client` is that of its source, if any.
    pub async fn preview(&self, client: Option<&Client>, cluster: &Cluster) -> Result<DeployedProject, Error> {
        let plan = self.with_front(client, cluster).await?;
        let Difference { updates, mut result, .. } = plan.compare(client, cluster, Timestamp::now()).await?;
        let mut written = BTreeSet::new();
        for update in updates {
            for (key, object) in update.desired.into_iter().filter(|(key, _)| written.insert(key.clone())) {
                let keys = crate::secrets::values_of(&object).into_iter().map(|(key, _)| (key, ""));
                let mut manifest = objects::to_manifest(object, update.settings);
                if key.0 == Kind::Secret {
                    manifest["data"] = keys.collect();
                }
                result.objects.push(manifest);
            }
        }
        Ok(result)
    }

    /// Submits the releases, and does not wait for them. `client` must be connected to `cluster`, and `workspace` to its
    /// workspace. [`claim_short_name`](crate::claim_short_name) describes `may_move`.
    pub async fn deploy(
        &self,
        workspace: &Client,
        client: &Client,
        cluster: &Cluster,
        may_move: bool,
    ) -> Result<DeployedProject, Error> {
        self.check_images()?;
        let now = Timestamp::now();
        let plan = self.with_front(Some(client), cluster).await?;
        let mut difference = plan.compare(Some(client), cluster, now).await?;
        for delay in COMMIT_DELAYS {
            if !is_committing(&difference.updates) {
                break;
            }
            tokio::time::sleep(delay).await;
            difference = plan.compare(Some(client), cluster, now).await?;
        }
        let Difference { updates, urls, result } = difference;
        // A refused volume or name leaves all releases as they are.
        let new_claims: BTreeMap<&String, &Value> = updates.iter().flat_map(Update::new_claims).collect();
        claims::create(client, &new_claims.into_values().collect::<Vec<_>>()).await?;
        for update in &updates {
            update.expand_claims(client).await?;
        }
        for settings in &plan.services {
            crate::claim_short_name(workspace, client, cluster, settings, may_move).await?;
        }
        let changed: Vec<String> =
            result.services.iter().filter(|service| service.changed).map(|service| service.name.clone()).collect();
        let is_atomic = is_atomic(&updates, &changed);
        for update in updates {
            let name = &update.settings.name;
            let run = changed.contains(name).then(|| ProjectRun {
                services: changed.clone(),
                after: changed.iter().filter(|other| self.depends_on(name, other)).cloned().collect(),
                removed: if is_atomic { result.removed.clone() } else { Vec::new() },
                is_atomic,
            });
            let first_attempt = parking_lot::Mutex::new(Some(&update));
            let written = crate::retry_conflicts(|| async {
                let known = first_attempt.lock().take();
                if let Some(update) = known {
                    return submit(client, update, run.as_ref(), now).await;
                }
                let mut update = Update::read(Some(client), cluster, update.settings, now).await?;
                update.set_urls(&urls);
                submit(client, &update, run.as_ref(), now).await
            });
            written.await?;
        }
        if !is_atomic {
            remove_services(client, &result.removed).await?;
        }
        Ok(result)
    }

    /// Gives the cluster's subdomain to the service in front, if the cluster has no Ingress yet. No later run moves a URL.
    async fn with_front(&self, client: Option<&Client>, cluster: &Cluster) -> Result<Cow<'_, Self>, Error> {
        let mut is_taken = self
            .find(crate::name_of(cluster))
            .is_some_and(|service| service.has_url && self.front.as_ref() != Some(&service.name));
        if let Some(client) = client {
            let ingresses: Value = client.get_json("/apis/networking.k8s.io/v1/ingresses?limit=1").await?;
            is_taken |= !crate::elements(&ingresses["items"]).is_empty();
        }
        if is_taken {
            return Ok(Cow::Borrowed(self));
        }
        let mut plan = self.clone();
        for settings in &mut plan.services {
            settings.is_front = self.front.as_ref() == Some(&settings.name);
        }
        Ok(Cow::Owned(plan))
    }

    async fn compare<'a>(
        &'a self,
        client: Option<&Client>,
        cluster: &'a Cluster,
        now: Timestamp,
    ) -> Result<Difference<'a>, Error> {
        let mut apps = Vec::new();
        if let Some(client) = client {
            let options = ListOptions::labels(managed_selector());
            apps = client.dynamic(Kind::Deployment.api_kind()).list(NAMESPACE, &options).await?;
        }
        let removed = review::removed_services(self, &apps)?;
        let mut updates = Vec::new();
        for settings in &self.services {
            let update = Update::read(client, cluster, settings, now).await;
            updates.push(update.map_err(|error| plan::in_service(&settings.name, error))?);
        }
        let urls: Urls =
            updates.iter().filter_map(|update| Some((update.settings.name.clone(), update.url()?))).collect();
        let mut result = DeployedProject {
            deployed_at: now.to_string(),
            expires_at: cluster.expires_at(),
            removed: removed.iter().map(|app| text(&app["metadata"]["name"]).to_owned()).collect(),
            ..DeployedProject::default()
        };
        if apps.iter().all(|app| app["metadata"]["labels"][PROJECT_LABEL].is_null()) {
            for name in apps.iter().map(|app| text(&app["metadata"]["name"])).take(MAX_SERVICES) {
                result
                    .warnings
                    .push(format!("the app {name} is not in the project, and keeps running with its own data"));
            }
        }
        for update in &mut updates {
            update.set_urls(&urls);
        }
        for update in &updates {
            review::check(update, &updates, &removed, cluster)?;
            result.warnings.extend(review::warnings(update));
        }
        let edited: Vec<&String> =
            updates.iter().filter(|update| !update.is_unchanged()).map(|update| &update.settings.name).collect();
        for update in &updates {
            let name = &update.settings.name;
            result.services.push(DeployedService {
                name: name.clone(),
                changed: edited.iter().any(|other| self.is_released_with(name, other)),
                url: update.url(),
                current_image: current_image(update),
                registry_image: None,
            });
        }
        Ok(Difference { updates, urls, result })
    }
}

/// Whether only releases that have passed are pending. A run that replaced some of them would return to a mix of two runs.
fn is_committing(updates: &[Update<'_>]) -> bool {
    let current = updates.iter().filter_map(|update| Some(update.history()?.current()));
    let pending: Vec<_> = current.filter(|record| record.outcome == Outcome::Pending).collect();
    !pending.is_empty() && pending.iter().all(|record| record.findings.has_passed)
}

/// Whether the project has a state to return to. It has none before one of its services has worked, and a preview
/// must not return to the releases of its source.
fn is_atomic(updates: &[Update<'_>], changed: &[String]) -> bool {
    let has_worked = |update: &Update<'_>| update.history().is_some_and(|history| history.last_working().is_some());
    let replaces_source = |update: &Update<'_>| {
        changed.contains(&update.settings.name) && update.draft().is_some_and(|draft| draft.submission.replaces_source)
    };
    !changed.is_empty() && updates.iter().any(has_worked) && !updates.iter().any(replaces_source)
}

/// Writes the objects of a service. Only with a `run` does it get a release.
async fn submit(client: &Client, update: &Update<'_>, run: Option<&ProjectRun>, now: Timestamp) -> Result<(), Error> {
    let Some(run) = run else { return update.write(client, None).await };
    // Of two concurrent runs, the later one gets all services.
    if let Some(history) = update.history()
        && history.current().outcome == Outcome::Pending
        && let Some(trial) = history.trial()
        && trial.project.is_some()
        && trial.deployed_at.parse().is_ok_and(|time: Timestamp| time > now)
    {
        return Err(Error::Conflict("another run has replaced this one (CLI: `app list` shows its state)".to_owned()));
    }
    let mut draft = update.draft();
    if let Some(draft) = &mut draft {
        draft.submission.project = Some(run.clone());
    }
    update.write(client, draft).await
}

fn current_image(update: &Update<'_>) -> Option<Image> {
    let template = &update.history()?.last_working()?.template;
    let image: Image = serde_json::from_str(annotation(template, IMAGE_ANNOTATION)).ok()?;
    (find_container(&template["spec"]["containers"])["image"] == image.reference.as_str()).then_some(image)
}

/// Deletes those of the apps that belong to a project. It keeps their volumes, and the secret values that their data may need.
pub(crate) async fn remove_services(client: &Client, apps: &[String]) -> Result<(), Error> {
    for app in apps.iter().filter(|app| crate::check_name(app).is_ok()).take(MAX_SERVICES) {
        let deployment = client.dynamic(Kind::Deployment.api_kind()).get(NAMESPACE, app).await?;
        if deployment.is_some_and(|deployment| deployment["metadata"]["labels"][PROJECT_LABEL].is_string()) {
            match crate::apps::delete_objects(client, app, false, true).await {
                Ok(_) | Err(Error::NoApp(_)) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}
