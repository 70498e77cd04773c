//! The controller that records and judges the releases of all apps, and returns from those that fail.
//!
//! - A run's Pods have a readiness gate until its release has worked. They get traffic, and replace the old Pods, only
//!   while the release answers the controller's requests.
//! - Each pass reads the app from the API, and follows from that alone. Its writes are ordered so that a pass after a crash
//!   finishes them. The timers in memory only delay a judgement.
//! - A release with a command, or of a project, is submitted paused. The controller resumes it when its turn has come.
//! - The informers only trigger passes. An app whose release is judged has no timer and no state here.

mod judge;
mod neighbours;
mod pass;
mod records;
mod recovery;
mod routes;
mod votes;

use crate::objects::{DEPLOYED_AT_ANNOTATION, MANAGED_BY_LABEL, MANAGER, NAME_LABEL, PROJECT_LABEL};
use crate::releases::{OUTCOME_LABEL, SUBMISSION_ANNOTATION};
use crate::{Error, NAMESPACE};
use api::Cluster;
use async_trait::async_trait;
use controller_runtime::{
    Action, BoxError, Change, Client, Controller, ControllerOptions, Informers, ObjectKey, Reconciler, Store,
};
use jiff::SignedDuration;
use judge::Progress;
use k8s_openapi::api::apps::v1::{ControllerRevision, Deployment};
use k8s_openapi::api::core::v1::{Pod, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;
use runtime::TaskSet;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use url::Url;

/// A release has worked once it has answered for this long.
pub(crate) const STABLE_PERIOD: SignedDuration = SignedDuration::from_secs(5);
/// The type of the Pod condition that the readiness gate names.
const GATE: &str = "socialweb.computer/answers";
/// Indexes the records of the releases that have worked by [`run_of`].
const WORKED_INDEX: &str = "deploy.worked";
/// The delay of the next pass after a write that has met another one.
const CONFLICT_DELAY: Duration = Duration::from_millis(50);

/// The result of a request to a Pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The status of its response.
    Status(u16),
    /// It has accepted the connection, and then closed it or sent something other than HTTP.
    NotHttp,
    /// It has accepted the connection, and sent no response in time.
    Silent,
    /// No connection was made.
    Unreachable,
}

/// The controller's access to clusters, which are named by `status.logicalCluster`.
#[async_trait]
pub trait Clusters: Send + Sync + 'static {
    /// Returns the current Cluster object.
    fn get(&self, cluster: &str) -> Option<Arc<Cluster>>;

    /// Returns a client for one pass, whose responses are charged to the cluster's account.
    async fn client(&self, cluster: &str) -> Result<Client, BoxError>;

    /// Requests `url` at `address`, within a time limit. The tenant controls `node` and `address`, so that node must make
    /// the connection. The request must not keep the cluster awake.
    async fn request(&self, cluster: &str, node: &str, address: SocketAddr, url: &Url) -> Answer;
}

/// Returns the function that selects the readiness gate of a new Pod. The Pods of a release that has worked get none, so
/// that a wake does not depend on this controller.
pub fn readiness_gate(
    informers: &Informers,
) -> impl Fn(&Arc<str>, &ObjectMeta) -> Option<&'static str> + Send + Sync + use<> {
    let records = informers.of::<ControllerRevision>().store().clone();
    records.add_index(WORKED_INDEX, |record| match label(&record.metadata, OUTCOME_LABEL) {
        Some("Worked") => run_of(&record.metadata).into_iter().collect(),
        _ => Vec::new(),
    });
    move |cluster: &Arc<str>, pod: &ObjectMeta| {
        let run = run_of(pod)?;
        let is_submitted = pod.annotations.as_ref()?.contains_key(SUBMISSION_ANNOTATION);
        (is_submitted && records.indexed(WORKED_INDEX, cluster, &run).is_empty()).then_some(GATE)
    }
}

/// Starts the controller. The caller starts the informers afterwards.
pub fn start(clusters: Arc<dyn Clusters>, informers: &Informers, tasks: &mut TaskSet) {
    let deployments = informers.of::<Deployment>();
    let apps = deployments.store().clone();
    let apps_after_sleep = move |change: &Change<Cluster>| {
        let Some(cluster) = &change.after else { return Vec::new() };
        let is_unchanged = change.before.as_deref().is_some_and(|before| activity(before) == activity(cluster));
        match &cluster.status.logical_cluster {
            Some(name) if !is_unchanged => {
                let is_app = |deployment: &Deployment| app_of(&deployment.metadata).is_some();
                apps.select_keys(&Arc::from(name.as_str()), &Arc::from(NAMESPACE), is_app)
            }
            _ => Vec::new(),
        }
    };
    let apps = deployments.store().clone();
    let apps_after_judgement = move |change: &Change<ControllerRevision>| {
        if app_of(&change.object().metadata).is_none() {
            return Vec::new();
        }
        apps.select_keys(&change.key.cluster, &change.key.namespace, follows_other_apps)
    };
    Controller::<ObjectKey>::new("releases", ControllerOptions::default())
        .watch(&deployments, |change| match app_of(&change.object().metadata) {
            Some(_) => vec![change.key.clone()],
            None => Vec::new(),
        })
        .expand_wildcards(deployments.store())
        // The status of the Deployment reports the changes of the other Pods.
        .watch(&informers.of::<Pod>(), |change| {
            let pod = change.object();
            let mut gates = pod.spec.iter().flat_map(|spec| spec.readiness_gates.iter().flatten());
            let needs_pass = gates.any(|gate| gate.condition_type == GATE) || lacks_volumes(pod);
            if needs_pass { keys_of(&change.key, &pod.metadata) } else { Vec::new() }
        })
        .watch(&informers.of::<Secret>(), |change| {
            let app = change.key.name.strip_suffix("-env").filter(|_| &*change.key.namespace == NAMESPACE);
            app.map(|app| change.key.sibling(app)).into_iter().collect()
        })
        .watch(&informers.of::<ControllerRevision>(), apps_after_judgement)
        .watch(&informers.of::<Cluster>(), apps_after_sleep)
        .spawn(tasks, Arc::new(Releases { clusters, progress: Mutex::default() }));
}

/// Saves the logs of the apps in a cluster that is about to sleep. A failure loses only that log.
pub async fn save_logs(clusters: &dyn Clusters, deployments: &Store<Deployment>, cluster: &str) {
    let is_app = |deployment: &Deployment| app_of(&deployment.metadata).is_some();
    let apps = deployments.select_keys(&Arc::from(cluster), &Arc::from(NAMESPACE), is_app);
    if !apps.is_empty()
        && let Ok(client) = clusters.client(cluster).await
    {
        for app in apps {
            let _ = crate::logs::saved::save(&client, &app.name).await;
        }
    }
}

/// Whether an app waits for the votes of its project, or has variables with the URLs of other apps.
fn follows_other_apps(deployment: &Deployment) -> bool {
    let template = deployment.spec.as_ref().and_then(|spec| spec.template.metadata.as_ref());
    let annotations = template.and_then(|metadata| metadata.annotations.as_ref());
    let has_url_variables =
        annotations.is_some_and(|annotations| annotations.contains_key(crate::urls::SOURCES_ANNOTATION));
    has_url_variables || label(&deployment.metadata, PROJECT_LABEL).is_some()
}

/// Whether a Pod waits for the volumes of its image. A tag can move to such an image after its release has worked.
fn lacks_volumes(pod: &Pod) -> bool {
    let containers = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    let mut reasons = containers.filter_map(|container| container.state.as_ref()?.waiting.as_ref()?.reason.as_deref());
    reasons.any(|reason| reason == node_api::image_volumes::MISSING_REASON)
}

fn activity(cluster: &Cluster) -> (bool, bool, Option<&str>) {
    (cluster.is_running(), cluster.is_asleep(), cluster.status.logical_cluster.as_deref())
}

fn label<'a>(metadata: &'a ObjectMeta, key: &str) -> Option<&'a str> {
    metadata.labels.as_ref()?.get(key).map(String::as_str)
}

/// Returns the name of the app to which an object belongs.
fn app_of(metadata: &ObjectMeta) -> Option<&str> {
    if label(metadata, MANAGED_BY_LABEL) != Some(MANAGER) || metadata.namespace.as_deref() != Some(NAMESPACE) {
        return None;
    }
    label(metadata, NAME_LABEL)
}

fn keys_of(key: &ObjectKey, metadata: &ObjectMeta) -> Vec<ObjectKey> {
    app_of(metadata).map(|app| key.sibling(app)).into_iter().collect()
}

/// Identifies the app and the run of a Pod or a record.
fn run_of(metadata: &ObjectMeta) -> Option<String> {
    let app = app_of(metadata)?;
    Some(format!("{app}/{}", metadata.annotations.as_ref()?.get(DEPLOYED_AT_ANNOTATION)?))
}

struct Releases {
    clusters: Arc<dyn Clusters>,
    /// Has an entry only for an app whose next pass is scheduled.
    progress: Mutex<BTreeMap<ObjectKey, Progress>>,
}

#[async_trait]
impl Reconciler for Releases {
    fn forget(&self, key: &ObjectKey) {
        self.progress.lock().remove(key);
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        // A restore in place stops its cluster until it has written all objects.
        let is_running = |cluster: &Arc<Cluster>| cluster.is_running() && cluster.metadata.deletion_timestamp.is_none();
        let Some(cluster) = self.clusters.get(&key.cluster).filter(is_running) else {
            self.forget(key);
            return Ok(Action::Done);
        };
        let client = self.clusters.client(&key.cluster).await?;
        let mut progress = self.progress.lock().remove(key);
        let result = pass::run(&*self.clusters, &client, &cluster, &key.name, &mut progress).await;
        let result = match result {
            Err(Error::Client(error)) if error.is_conflict() => Ok(Action::After(CONFLICT_DELAY)),
            Err(Error::Client(error)) if error.is_namespace_terminating() => Ok(Action::Done),
            result => result,
        };
        if let Some(progress) = progress
            && !matches!(result, Ok(Action::Done))
        {
            self.progress.lock().insert(key.clone(), progress);
        }
        Ok(result?)
    }
}
