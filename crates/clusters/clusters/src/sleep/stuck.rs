//! Finds the Pods and Jobs that are *stuck*: they have never run, and wait for something that the user must supply.
//!
//! They do not keep a cluster awake. A sleep unbinds a stuck Pod from its node instead of deleting it, so a bare Pod is
//! kept and a Job counts no failure. The sleep's status has a [`Record`] of them, and a change to one ends the sleep.

mod jobs;
mod pods;
mod record;
#[cfg(test)]
mod tests;

use super::ValueKeeper;
use super::blockers::{is_running, join_bounded, qualified_name};
use super::snapshot::Delay;
use crate::observe::View;
use crate::references::{self, Kind, Resolver};
use api::Cluster;
use api::sleep::{CONDITION, SleepPhase, UNBIND_ANNOTATION};
use controller_runtime::{ApiResource, Client, ClientError, Informers, ObjectKey};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;
use record::Record;
use scheduling::meta::{controller_of, name, namespace, uid};
use scheduling::pods::{is_daemon, is_finished, is_terminating, node_of};
use serde_json::json;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

pub(super) use record::remove as remove_record;

/// Limits all dry runs of one search, because each can wait for admission webhooks.
const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why a Pod or Job cannot start.
#[derive(Clone, Debug, Default)]
struct Wait {
    /// For example, `Secret token`.
    cause: String,
    /// Changes when another attempt may succeed.
    version: u32,
    /// Whether only the Pod's node can detect the cause.
    is_from_node: bool,
}

/// The stuck objects of one cluster.
#[derive(Debug, Default)]
pub(super) struct Stuck {
    /// The Pods by UID.
    pods: BTreeMap<String, Wait>,
    /// The UIDs of the Jobs. Those whose Pod admission refuses have a [`Wait`].
    jobs: BTreeMap<String, Option<Wait>>,
    descriptions: Vec<String>,
    /// Identifies the objects that belong to no workload. `None` if there are none.
    pub(super) checksum: Option<u32>,
    /// Describes the change that ends the current sleep.
    pub(super) wake_reason: Option<String>,
}

impl Stuck {
    /// `pod` may be newer than the search, and may have started since.
    pub(super) fn has_pod(&self, pod: &Pod) -> bool {
        self.pods.contains_key(uid(&pod.metadata)) && pods::has_never_run(pod) && !is_terminating(pod)
    }

    pub(super) fn has_job(&self, job: &Job) -> bool {
        self.jobs.contains_key(uid(&job.metadata))
    }

    /// Whether the Pod outlasts its node. The scheduler would bind a Pod that tolerates the cordon to that node again.
    pub(super) fn can_unbind(&self, pod: &Pod) -> bool {
        self.has_pod(pod) && !pods::tolerates_cordon(pod)
    }

    /// Explains why a Pod is not ready, if its status is incomplete or outdated. All members see the text.
    pub(super) fn delay_of(&self, pod: &Pod) -> Option<Delay> {
        if self.has_pod(pod) {
            let message =
                "its Pod cannot start; the Pod's Events show the cause (CLI: `kubectl describe pod`)".to_owned();
            let has_reason = pods::reports_missing_reference(pod)
                || pods::image_failure(pod).is_some()
                || pods::configuration_failure(pod).is_some();
            return (!has_reason).then_some(Delay { message, is_permanent: true });
        }
        let is_outdated = !pods::is_accepted(pod) || pods::reports_missing_reference(pod);
        if pods::has_never_run(pod) && !node_of(pod).is_empty() && is_outdated {
            return Some(Delay { message: "its Pod is not ready".to_owned(), is_permanent: false });
        }
        None
    }

    /// Adds the objects to the `Asleep` condition, and to the record of a sleep. Call it once after each decision.
    pub(super) fn report(&self, cluster: &mut Cluster) {
        if self.descriptions.is_empty() {
            return;
        }
        // All members see the message of a wake.
        if cluster.sleep_phase().is_some_and(|phase| phase != SleepPhase::Asleep) {
            return;
        }
        for condition in cluster.status.conditions.iter_mut().filter(|condition| condition.type_ == CONDITION) {
            condition.message = format!("{}. {}", condition.message, join_bounded(self.descriptions.clone()));
        }
        let refused_jobs = self.jobs.iter().filter_map(|(uid, wait)| Some((uid.as_str(), wait.as_ref()?.version)));
        let stuck_pods = self.pods.iter().map(|(uid, wait)| (uid.as_str(), wait.version));
        record::write(cluster, refused_jobs.chain(stuck_pods));
    }

    /// Returns the stuck Pods on the machines of `view` to the scheduler. Fails if one has changed since `view`.
    pub(super) async fn unbind(&self, tenant: &Client, view: &View) -> Result<(), ClientError> {
        for pod in view.pods.all() {
            let node = node_of(pod);
            let is_released = !node.is_empty() && view.machines.iter().any(|machine| machine.claim.node == node);
            if !is_released || !self.can_unbind(pod) {
                continue;
            }
            let metadata = &pod.metadata;
            let binding = json!({
                "metadata": {"resourceVersion": metadata.resource_version, "annotations": {UNBIND_ANNOTATION: "true"}},
                "target": {"name": node},
            });
            tenant
                .resource::<Pod>()
                .create_subresource(namespace(metadata), name(metadata), "binding", &binding)
                .await?;
        }
        Ok(())
    }

    fn describe(&mut self, kind: &str, metadata: &ObjectMeta, wait: &Wait) {
        let Wait { cause, version, .. } = wait;
        self.descriptions.push(format!("{kind} {} waits for {cause:.512}", qualified_name(metadata)));
        if !belongs_to_workload(metadata) {
            // A new version restarts the idle timer, which gives the node time to try again.
            let checksum = crc32fast::hash(format!("{} {version}", uid(metadata)).as_bytes());
            self.checksum = Some(self.checksum.unwrap_or(0).wrapping_add(checksum));
        }
    }
}

pub(super) fn belongs_to_workload(metadata: &ObjectMeta) -> bool {
    controller_of(metadata)
        .is_some_and(|owner| matches!(&*owner.kind, "ReplicaSet" | "StatefulSet" | "ReplicationController"))
}

/// The result of the last search in each cluster. It has no entry for a cluster without stuck objects.
#[derive(Default)]
pub(super) struct Tracker {
    clusters: Mutex<BTreeMap<ObjectKey, Arc<Stuck>>>,
}

impl Tracker {
    pub(super) fn get(&self, key: &ObjectKey) -> Arc<Stuck> {
        self.clusters.lock().get(key).cloned().unwrap_or_default()
    }

    pub(super) fn forget(&self, key: &ObjectKey) {
        self.clusters.lock().remove(key);
    }

    /// Searches a cluster again. An object that cannot be checked is not stuck, so an error never prevents a wake.
    pub(super) async fn refresh(
        &self,
        informers: &Informers,
        tenant: &Client,
        value_keeper: Option<&dyn ValueKeeper>,
        key: &ObjectKey,
        cluster: &Cluster,
    ) {
        let has_request = super::request::is_pending(cluster);
        if !super::uses_sleep(cluster) && !has_request {
            return self.forget(key);
        }
        let record = Record::read(cluster);
        let is_complete = match cluster.sleep_phase() {
            Some(SleepPhase::Asleep) => !record.is_empty(),
            Some(SleepPhase::Waking) => has_request,
            _ => true,
        };
        let search = Search { informers, tenant, value_keeper, cluster, record, previous: self.get(key), is_complete };
        let all_pods = informers.of::<Pod>().store().in_cluster(tenant.cluster_name());
        let mut stuck = Stuck::default();
        search.add_pods(&all_pods, &mut stuck).await;
        search.add_jobs(&all_pods, &mut stuck).await;
        if stuck.descriptions.is_empty() && stuck.wake_reason.is_none() {
            self.forget(key);
        } else {
            self.clusters.lock().insert(key.clone(), Arc::new(stuck));
        }
    }
}

struct Search<'a> {
    informers: &'a Informers,
    tenant: &'a Client,
    value_keeper: Option<&'a dyn ValueKeeper>,
    cluster: &'a Cluster,
    record: Record,
    previous: Arc<Stuck>,
    /// Otherwise it checks only the Pods that report a missing reference, so that its requests do not delay a wake.
    is_complete: bool,
}

impl Search<'_> {
    async fn add_pods(&self, all_pods: &[Arc<Pod>], stuck: &mut Stuck) {
        let mut resolver = Resolver::new(self.tenant).with_copies(self.value_keeper);
        for pod in all_pods {
            let is_checked = self.is_complete || pods::reports_missing_reference(pod);
            if !is_checked || is_daemon(pod) || is_terminating(pod) {
                continue;
            }
            let wait = self.wait_of(&mut resolver, pod).await;
            let ends_sleep = match self.record.version_of(uid(&pod.metadata)) {
                Some(version) => wait.as_ref().is_none_or(|wait| wait.version != version),
                // An operator in the cluster may supply what a new Pod waits for.
                None => wait.is_some() && !belongs_to_workload(&pod.metadata) && self.is_newer_than_sleep(pod),
            };
            if ends_sleep {
                stuck.wake_reason = Some(format!("Pod {} is starting", qualified_name(&pod.metadata)));
            }
            if let Some(wait) = wait {
                stuck.describe("Pod", &pod.metadata, &wait);
                stuck.pods.insert(uid(&pod.metadata).to_owned(), wait);
            }
        }
    }

    fn is_newer_than_sleep(&self, pod: &Pod) -> bool {
        let Some(sleep) = &self.cluster.status.sleep else { return false };
        let created = pod.metadata.creation_timestamp.as_ref();
        self.cluster.is_asleep() && created.is_some_and(|created| created.0.as_second() >= sleep.since)
    }

    async fn wait_of(&self, resolver: &mut Resolver<'_>, pod: &Pod) -> Option<Wait> {
        if !pods::has_never_run(pod) {
            return None;
        }
        let spec = pod.spec.as_ref()?;
        let version = crc32fast::hash(&pod.metadata.generation.unwrap_or(0).to_le_bytes());
        if let Some(gate) = spec.scheduling_gates.as_deref().unwrap_or_default().first() {
            let cause = format!("the removal of its scheduling gate {}", gate.name);
            return Some(Wait { cause, version, is_from_node: false });
        }
        let revision = super::images::revision_of(pod);
        match resolver.first_missing(namespace(&pod.metadata), spec, revision.as_deref()).await {
            Ok(Some(reference)) => Some(Wait { cause: reference.to_string(), version, is_from_node: false }),
            Ok(None) => self.wait_from_node(pod),
            Err(error) => {
                tracing::debug!(%error, "cannot check the references of a Pod");
                None
            }
        }
    }

    fn wait_from_node(&self, pod: &Pod) -> Option<Wait> {
        // The status of an unbound Pod is from its previous node. Each wake tries again.
        if !pods::is_accepted(pod) && !self.cluster.is_asleep() {
            return None;
        }
        let version = self.version_of(pod);
        if let Some(cause) = pods::image_failure(pod).or_else(|| pods::configuration_failure(pod)) {
            return Some(Wait { cause, version, is_from_node: true });
        }
        // A node reports no failure during a retry, which must not restart the idle timer. A sleep that interrupts the
        // retry ends, because the retry might have succeeded.
        let previous = self.previous.pods.get(uid(&pod.metadata))?;
        let is_retrying = pods::is_accepted(pod) && self.cluster.suspension_step().is_none();
        (is_retrying && previous.is_from_node && previous.version == version).then(|| previous.clone())
    }

    /// A checksum of the Pod's spec, its pull secrets, and the Secrets and ConfigMaps that it requires.
    fn version_of(&self, pod: &Pod) -> u32 {
        let mut checksum = crc32fast::Hasher::new();
        checksum.update(&pod.metadata.generation.unwrap_or(0).to_le_bytes());
        for reference in pod.spec.iter().flat_map(|spec| spec.image_pull_secrets.iter().flatten()) {
            self.add_version::<Secret>(&mut checksum, pod, &reference.name);
        }
        for reference in pod.spec.iter().flat_map(references::required) {
            match reference.kind {
                Kind::ConfigMap => self.add_version::<ConfigMap>(&mut checksum, pod, &reference.name),
                Kind::Secret => self.add_version::<Secret>(&mut checksum, pod, &reference.name),
                Kind::PersistentVolumeClaim => {}
            }
        }
        checksum.finalize()
    }

    fn add_version<K: ApiResource>(&self, checksum: &mut crc32fast::Hasher, pod: &Pod, object_name: &str) {
        let key = ObjectKey::new(self.tenant.cluster_name().clone(), namespace(&pod.metadata), object_name);
        if let Some(object) = self.informers.of::<K>().store().get(&key) {
            checksum.update(object.metadata().resource_version.as_deref().unwrap_or_default().as_bytes());
        }
    }

    /// A Job is stuck if all of its unfinished Pods are, or if it has none and admission refuses the next one.
    async fn add_jobs(&self, all_pods: &[Arc<Pod>], stuck: &mut Stuck) {
        let mut has_only_stuck_pods: HashMap<&str, bool> = HashMap::new();
        for pod in all_pods.iter().filter(|pod| !is_finished(pod)) {
            if let Some(owner) = controller_of(&pod.metadata) {
                *has_only_stuck_pods.entry(owner.uid.as_str()).or_insert(true) &= stuck.has_pod(pod);
            }
        }
        let mut running_jobs = self.informers.of::<Job>().store().in_cluster(self.tenant.cluster_name());
        running_jobs.retain(|job| is_running(job));
        let deadline = Instant::now() + DRY_RUN_TIMEOUT;
        let mut checked_jobs = 0;
        for job in &running_jobs {
            let job_uid = uid(&job.metadata);
            match has_only_stuck_pods.get(job_uid) {
                Some(true) => {
                    stuck.jobs.insert(job_uid.to_owned(), None);
                }
                None if self.is_complete && checked_jobs < record::MAX_ENTRIES => {
                    checked_jobs += 1;
                    if let Some(wait) = self.wait_for_admission(job, deadline).await {
                        stuck.describe("Job", &job.metadata, &wait);
                        stuck.jobs.insert(job_uid.to_owned(), Some(wait));
                    }
                }
                _ => {}
            }
        }
    }

    async fn wait_for_admission(&self, job: &Job, deadline: Instant) -> Option<Wait> {
        let version = jobs::admission_version(self.informers, self.tenant.cluster_name(), job);
        let job_uid = uid(&job.metadata);
        let cause = if self.cluster.is_asleep() {
            // A dry run would show nothing, because the sleep itself frees quota and stops webhooks.
            if self.record.version_of(job_uid) != Some(version) {
                return None;
            }
            "admission to accept its Pod, which the next wake tries again".to_owned()
        } else if Instant::now() < deadline {
            let refusal = timeout_at(deadline, jobs::refusal(self.tenant, job)).await.ok()??;
            format!("admission to accept its Pod: {refusal:.512}")
        } else {
            return None;
        };
        // A webhook's message can differ each time, and each new status would start another search.
        match self.previous.jobs.get(job_uid) {
            Some(Some(previous)) if previous.version == version => Some(previous.clone()),
            _ => Some(Wait { cause, version, is_from_node: false }),
        }
    }
}
