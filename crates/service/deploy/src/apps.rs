//! Lists, describes and deletes apps. An *app* is a Deployment that `deploy` has created, with its other objects.

use crate::hosts::Address;
use crate::objects::{
    Kind, NAME_LABEL, PROJECT_LABEL, annotation, arguments, deployed_at, find_container, has_url, is_managed,
    main_port, managed_selector, persistent_mounts, template_deployed_at, unescape,
};
use crate::releases::{Health, History, Release, pause};
use crate::{
    ContainerSettings, Crash, Error, NAMESPACE, OwnVolume, check_name, command, container_failure, elements, list_path,
    name_of, short_names, text,
};
use api::Cluster;
use controller_runtime::{Client, DeleteOptions, ListOptions, Propagation};
use node_api::apps::{ARGUMENT_VARIABLE_PREFIX, START_AFTER_ANNOTATION, names};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// An entry of the list of apps.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct App {
    /// The name of the cluster.
    pub cluster: String,
    /// The name of the objects.
    pub name: String,
    /// The image of the current release.
    pub image: String,
    /// The URL, if the app has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The desired number of Pods.
    pub replicas: u64,
    /// The ready Pods of all releases.
    pub ready_replicas: u64,
    /// Whether the cluster is asleep.
    pub asleep: bool,
    /// The cause, if the current release has failed, or if its containers keep exiting or cannot start now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// The number of the newest release, if it has failed and an earlier one runs instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_release: Option<u64>,
    /// The number of the current release, while the server has not judged it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_release: Option<u64>,
    /// The project of which it is a service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Whether only the other apps of its cluster reach it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub internal: bool,
    /// Whether its URL is private even in a public cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_private_url: bool,
    /// Whether it is a one-time service, which has no replicas.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub runs_once: bool,
}

/// The apps of several clusters.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct AppList {
    /// The apps of the clusters that could be read.
    pub apps: Vec<App>,
    /// The cause for each cluster that could not be read.
    pub warnings: Vec<String>,
}

/// An app with its settings and releases.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AppDetails {
    /// The fields that the list has too.
    #[serde(flatten)]
    pub app: App,
    /// The port of the container. An app with a URL serves HTTP there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u64>,
    /// The variables whose values are in the Deployment.
    pub env: BTreeMap<String, String>,
    /// The names of the variables whose values come from elsewhere.
    pub secrets: Vec<String>,
    /// The name of the claim at each mount path.
    pub volumes: BTreeMap<String, String>,
    /// The host names of the Ingress. In a copy, its own names replace those of its source.
    pub domains: Vec<String>,
    /// The releases that a rollback can select, newest first.
    pub releases: Vec<Release>,
    /// The label of its short name.
    #[serde(rename = "shortName", default, skip_serializing_if = "Option::is_none")]
    pub short_name: Option<String>,
    /// The names of the Pods that get traffic, newest first.
    #[serde(rename = "readyPods", default)]
    pub ready_pods: Vec<String>,
    /// The number of the cluster's claims that the app does not mount.
    #[serde(rename = "otherVolumes", default)]
    pub other_volumes: usize,
    /// The apps that must be ready before its Pods start.
    #[serde(rename = "dependsOn", default, skip_serializing_if = "Vec::is_empty")]
    pub depends_on: Vec<String>,
    /// The command that runs before each deployment. `…` stands for the arguments until they are revealed.
    #[serde(rename = "releaseCommand", default, skip_serializing_if = "Vec::is_empty")]
    pub release_command: Vec<String>,
    /// The settings of its container.
    #[serde(default)]
    pub container: ContainerSettings,
    /// The claims that were created for it, including those that it no longer mounts.
    #[serde(rename = "ownVolumes", default)]
    pub own_volumes: Vec<OwnVolume>,
    /// The last crash of a present Pod of the current release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crash: Option<Crash>,
}

/// The result of [`delete_app`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DeletedApp {
    /// The objects whose deletion has begun, as `KIND/NAME`.
    pub deleted: Vec<String>,
    /// The claims that keep their data.
    pub kept_claims: Vec<String>,
    /// The Secret that keeps the app's secret values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_secret: Option<String>,
}

impl App {
    /// Lists the apps of `cluster`, to which `client` must be connected.
    pub async fn list(client: &Client, cluster: &Cluster) -> Result<Vec<Self>, Error> {
        let options = ListOptions::labels(managed_selector());
        let deployments = client.dynamic(Kind::Deployment.api_kind()).list(NAMESPACE, &options).await?;
        if deployments.is_empty() {
            return Ok(Vec::new());
        }
        let has_pods = !cluster.is_asleep() || cluster.status.nodes != Some(0);
        let ingresses = client.dynamic(Kind::Ingress.api_kind()).list(NAMESPACE, &options).await?;
        let health = Health::list(client, &deployments).await?;
        let mut apps = Vec::new();
        for deployment in &deployments {
            let health = health.get(text(&deployment["metadata"]["uid"])).cloned().unwrap_or_default();
            let ingress =
                ingresses.iter().find(|ingress| ingress["metadata"]["name"] == deployment["metadata"]["name"]);
            let mut app = Self::new(cluster, deployment, ingress.unwrap_or(&Value::Null), health);
            if has_pods {
                app.check_pods(client, deployment).await?;
            }
            apps.push(app);
        }
        Ok(apps)
    }

    /// The size of this value with its strings.
    pub fn memory_bytes(&self) -> usize {
        let optional = [&self.url, &self.failure, &self.project].into_iter().flatten();
        let strings = [&self.cluster, &self.name, &self.image].into_iter().chain(optional);
        size_of::<Self>() + strings.map(String::len).sum::<usize>()
    }

    /// Reports the failure of a release that has worked earlier, as after a wake.
    async fn check_pods(&mut self, client: &Client, deployment: &Value) -> Result<(), Error> {
        if self.ready_replicas < self.replicas && self.failure.is_none() && self.pending_release.is_none() {
            let pods = crate::rollout::list_pods(client, &self.name).await?;
            self.failure = pod_failure(deployment, &pods);
        }
        Ok(())
    }

    fn new(cluster: &Cluster, deployment: &Value, ingress: &Value, health: Health) -> Self {
        let name = text(&deployment["metadata"]["name"]);
        let template = &deployment["spec"]["template"];
        let container = find_container(&template["spec"]["containers"]);
        let address = if has_url(template) { Address::of_app(cluster, name, ingress) } else { None };
        let stopped_replicas = pause::stopped_replicas(deployment).map(u64::from);
        Self {
            cluster: name_of(cluster).to_owned(),
            name: name.to_owned(),
            image: text(&container["image"]).to_owned(),
            url: address.map(|address| address.url),
            project: deployment["metadata"]["labels"][PROJECT_LABEL].as_str().map(str::to_owned),
            internal: !has_url(template),
            has_private_url: crate::private_urls::is_private(ingress),
            runs_once: command::runs_once(template),
            replicas: stopped_replicas.or(deployment["spec"]["replicas"].as_u64()).unwrap_or(1),
            ready_replicas: deployment["status"]["readyReplicas"].as_u64().unwrap_or(0),
            asleep: cluster.is_asleep(),
            failure: health.failure,
            failed_release: health.failed_release,
            pending_release: health.pending_release,
        }
    }
}

impl AppList {
    /// Adds the apps of a cluster, or the reason that they are unknown.
    pub fn add(&mut self, cluster: &Cluster, apps: Result<Vec<App>, impl std::fmt::Display>) {
        match apps {
            Ok(apps) => self.apps.extend(apps),
            Err(_) if !cluster.is_running() => {
                self.warnings.push(format!("cluster {:?} is stopped, so its apps are not listed", name_of(cluster)));
            }
            Err(error) => self.warnings.push(format!("cannot list the apps of {}: {error}", name_of(cluster))),
        }
    }
}

impl AppDetails {
    /// Reads the app `name` in `cluster`, to which `client` must be connected.
    pub async fn read(client: &Client, cluster: &Cluster, name: &str) -> Result<Self, Error> {
        let deployment = read_deployment(client, name).await?;
        let ingress = client.dynamic(Kind::Ingress.api_kind()).get(NAMESPACE, name).await?.unwrap_or_default();
        let pod = &deployment["spec"]["template"]["spec"];
        let container = find_container(&pod["containers"]);
        let (references, literals): (Vec<&Value>, Vec<&Value>) =
            elements(&container["env"]).iter().partition(|variable| variable["valueFrom"].is_object());
        let name_of = |variable: &Value| text(&variable["name"]).to_owned();
        let entry_of = |variable: &Value| (name_of(variable), unescape(&variable["value"]));
        let volumes: BTreeMap<String, String> =
            persistent_mounts(pod).map(|(path, claim)| (path.to_owned(), claim.to_owned())).collect();
        let claims =
            client.dynamic(Kind::PersistentVolumeClaim.api_kind()).list_summaries("", &ListOptions::default()).await?;
        let history = History::read(client, &deployment).await?;
        let current = history.current().number;
        let mut app = App::new(cluster, &deployment, &ingress, history.health());
        app.check_pods(client, &deployment).await?;
        let selector = format!("{},{NAME_LABEL}={name}", managed_selector());
        let list: Value = client.get_json(&list_path("/api/v1", "pods", &selector)).await?;
        let pods = elements(&list["items"]);
        let is_current = |pod: &&Value| template_deployed_at(pod) == deployed_at(&deployment);
        let current_pods: Vec<&Value> = pods.iter().filter(is_current).collect();
        Ok(Self {
            app,
            container: ContainerSettings::of(container),
            own_volumes: OwnVolume::list(client, name).await?,
            crash: Crash::read(client, cluster, &current_pods).await,
            short_name: short_names::requested(cluster, &ingress).next().map(str::to_owned),
            ready_pods: ready_pods(pods),
            port: main_port(container),
            depends_on: names(annotation(&deployment["spec"]["template"], START_AFTER_ANNOTATION))
                .map(str::to_owned)
                .collect(),
            release_command: arguments::abbreviate(command::release_command(&deployment["spec"]["template"])),
            env: literals.into_iter().map(entry_of).collect(),
            secrets: references
                .into_iter()
                .map(name_of)
                .filter(|name| !name.starts_with(ARGUMENT_VARIABLE_PREFIX))
                .collect(),
            other_volumes: claims.len().saturating_sub(volumes.len()),
            volumes,
            domains: crate::hosts::served_hosts(cluster, &ingress),
            releases: history.records.iter().map(|record| Release::of(record, record.number == current)).collect(),
        })
    }

    /// Adds the arguments of the commands, if `client` may read the Secret that has them.
    pub async fn reveal_arguments(&mut self, client: &Client) -> Result<(), Error> {
        let mut template = read_deployment(client, &self.app.name).await?["spec"]["template"].take();
        let Some(secret) = arguments::secret_of(&template) else { return Ok(()) };
        let values = match crate::secrets::read_values(client, &self.app.name, secret).await {
            Err(error) if error.api().is_some_and(|error| error.code == 403) => return Ok(()),
            result => result?.unwrap_or_default(),
        };
        arguments::reveal(&mut template, &values);
        self.container = ContainerSettings::of(find_container(&template["spec"]["containers"]));
        self.release_command = arguments::abbreviate(command::release_command(&template));
        Ok(())
    }
}

/// Returns the first failure among the Pods of the Deployment's run.
fn pod_failure(deployment: &Value, pods: &[Value]) -> Option<String> {
    let mut current = pods.iter().filter(|pod| template_deployed_at(pod) == deployed_at(deployment));
    current.find_map(container_failure).map(|failure| failure.message)
}

fn ready_pods(pods: &[Value]) -> Vec<String> {
    let is_ready = |pod: &&Value| pod["metadata"]["deletionTimestamp"].is_null() && crate::rollout::is_ready(pod);
    let mut pods: Vec<&Value> = pods.iter().filter(is_ready).collect();
    pods.sort_by_key(|pod| std::cmp::Reverse(text(&pod["metadata"]["creationTimestamp"])));
    pods.iter().map(|pod| text(&pod["metadata"]["name"]).to_owned()).collect()
}

/// Reads the Deployment of an app.
pub(crate) async fn read_deployment(client: &Client, name: &str) -> Result<Value, Error> {
    check_name(name)?;
    let deployment = client.dynamic(Kind::Deployment.api_kind()).get(NAMESPACE, name).await?;
    deployment.filter(is_managed).ok_or_else(|| Error::NoApp(name.to_owned()))
}

/// Begins to delete the objects of an app. Its claims are kept, unless `delete_volumes` is set and no other app
/// mounts them. Without `delete_volumes`, an app with claims also keeps the secret values that open their data.
pub async fn delete_app(client: &Client, name: &str, delete_volumes: bool) -> Result<DeletedApp, Error> {
    check_name(name)?;
    let keeps_secrets = !delete_volumes && crate::remains::record(client, name).await?;
    delete_objects(client, name, delete_volumes, keeps_secrets).await
}

pub(crate) async fn delete_objects(
    client: &Client,
    name: &str,
    delete_volumes: bool,
    keeps_secrets: bool,
) -> Result<DeletedApp, Error> {
    let selector = ListOptions::labels(format!("{},{NAME_LABEL}={name}", managed_selector()));
    let mut result = DeletedApp::default();
    let mut shared_claims = BTreeSet::new();
    if delete_volumes {
        shared_claims = crate::remains::claims_of_other_apps(client, name).await?;
    }
    for kind in [Kind::Ingress, Kind::Service, Kind::Deployment, Kind::Secret, Kind::PersistentVolumeClaim] {
        let api = client.dynamic(kind.api_kind());
        for object in api.list(NAMESPACE, &selector).await? {
            let object_name = text(&object["metadata"]["name"]);
            if kind == Kind::Secret && keeps_secrets && object_name == crate::secrets::shared_name(name) {
                result.kept_secret = Some(object_name.to_owned());
                continue;
            }
            if kind == Kind::PersistentVolumeClaim && (!delete_volumes || shared_claims.contains(object_name)) {
                result.kept_claims.push(object_name.to_owned());
                continue;
            }
            let mut options = DeleteOptions::of_uid(text(&object["metadata"]["uid"]));
            if kind == Kind::Deployment {
                // It stays until its Pods are gone, so that a new release cannot write to a volume together with them.
                options = options.with_propagation(Propagation::Foreground);
            }
            match api.delete(NAMESPACE, object_name, &options).await {
                Err(error) if !error.is_not_found() => return Err(error.into()),
                _ => result.deleted.push(format!("{}/{object_name}", format!("{kind:?}").to_lowercase())),
            }
        }
    }
    if result.deleted.is_empty() && result.kept_claims.is_empty() {
        return Err(Error::NoApp(name.to_owned()));
    }
    Ok(result)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::DEPLOYED_AT_ANNOTATION;
    use serde_json::json;

    #[test]
    fn only_a_failing_pod_of_the_current_run_is_a_failure_of_the_app() {
        let metadata = |run: &str| json!({"annotations": {DEPLOYED_AT_ANNOTATION: run}});
        let pod = |run: &str, reason: &str| {
            let exit = json!({"terminated": {"exitCode": 3}});
            let container = json!({"name": "app", "state": {"waiting": {"reason": reason}}, "lastState": exit});
            json!({"metadata": metadata(run), "status": {"containerStatuses": [container]}})
        };
        let deployment = json!({"spec": {"template": {"metadata": metadata("1")}}});
        assert_eq!(pod_failure(&deployment, &[pod("1", "ContainerCreating"), pod("2", "CrashLoopBackOff")]), None);
        let failure = pod_failure(&deployment, &[pod("1", "CrashLoopBackOff")]);
        assert_eq!(failure.as_deref(), Some("container app exited with code 3"));
    }
}
