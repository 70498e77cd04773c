//! Estimates the memory and disk that a Pod uses, which may be far more than it requests.
//!
//! The scheduler keeps a Pod off a node that has no room for its [`Estimate`], so that the node autoscaler starts a
//! node that has. This applies only to nodes with the [`CEILING_LABELS`], and not to a Pod that is nominated for the
//! node. An estimate therefore never keeps a Pod from running.

use crate::demand::Demand;
use crate::meta::{annotation, controller_of, labels, name, namespace};
use crate::resources::{Resources, enforced_limit};
use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

/// For each estimated resource, the node label with the allocatable amount of the largest node that the cluster can get.
pub const CEILING_LABELS: [(&str, &str); 2] =
    [("memory", "socialweb.computer/max-memory"), ("ephemeral-storage", "socialweb.computer/max-ephemeral-storage")];
/// Namespace annotation that holds its [`UsageRecords`].
pub const USAGE_ANNOTATION: &str = "socialweb.computer/observed-usage";

/// The memory that a Pod without a memory request is assumed to use. Ten such Pods fill the smallest default node.
const ASSUMED_MEMORY_BYTES: i64 = 40 << 20;
/// Maximum number of workloads with a record in one namespace.
const MAX_RECORDS: usize = 64;
/// A record is not replaced before this age, so that workloads cannot replace each other's records in a loop.
const MIN_RECORD_AGE_SECONDS: i64 = 3600;
/// A longer annotation is ignored. The records of [`MAX_RECORDS`] workloads are shorter.
const MAX_ANNOTATION_BYTES: usize = 32 << 10;
/// Maximum length of the name under which a workload is recorded.
const MAX_WORKLOAD_CHARS: usize = 160;
/// The name of a CronJob's Job ends with the minutes since 1970, which have at least this many digits.
const MIN_SCHEDULE_DIGITS: usize = 8;

/// The usage of a workload whose Pods have exhausted a node. Amounts are by resource name, and only grow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
struct UsageRecord {
    /// The most that one Pod has used.
    #[serde(rename = "usedMiB")]
    used_mib: BTreeMap<String, u32>,
    /// The allocatable amount of the largest node that a Pod has exhausted.
    #[serde(rename = "exhaustedMiB")]
    exhausted_mib: BTreeMap<String, u32>,
    /// The Unix time at which `exhausted_mib` last grew.
    time: i64,
}

/// The observed usage of the workloads of one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UsageRecords(BTreeMap<String, UsageRecord>);

impl UsageRecords {
    /// Reads a namespace's [`USAGE_ANNOTATION`]. An invalid value counts as empty.
    pub fn of(namespace: &Namespace) -> Self {
        let text = annotation(&namespace.metadata, USAGE_ANNOTATION).filter(|text| text.len() <= MAX_ANNOTATION_BYTES);
        let records: BTreeMap<String, UsageRecord> =
            text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        Self(records.into_iter().take(MAX_RECORDS).collect())
    }

    /// Formats the value of the annotation.
    pub fn to_annotation(&self) -> String {
        serde_json::json!(self.0).to_string()
    }

    /// Whether no workload has a record.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The Unix time at which the Pod's workload was last found to need a larger node.
    pub fn recorded_at(&self, pod: &Pod) -> Option<i64> {
        self.0.get(&workload(pod)).map(|record| record.time)
    }

    /// Records that the Pod has used `used_mib` of a resource, and has exhausted a node with `allocatable_mib`. The
    /// node reports the usage, so it counts only up to that amount and the Pod's limit.
    ///
    /// If the namespace has its maximum of records, this replaces the oldest one, or does nothing if that is less than
    /// an hour old.
    pub fn record(&mut self, pod: &Pod, resource: &str, used_mib: u32, allocatable_mib: u32, now: i64) {
        let workload = workload(pod);
        if !self.0.contains_key(&workload) && self.0.len() >= MAX_RECORDS {
            let replaceable = self.0.iter().filter(|(_, record)| record.time < now - MIN_RECORD_AGE_SECONDS);
            let Some(oldest) = replaceable.min_by_key(|(_, record)| record.time).map(|(key, _)| key.clone()) else {
                return;
            };
            self.0.remove(&oldest);
        }
        let record = self.0.entry(workload).or_default();
        let used = record.used_mib.entry(resource.to_owned()).or_default();
        let limit_bytes = pod.spec.as_ref().and_then(|spec| enforced_limit(spec, resource));
        let limit_mib = limit_bytes.and_then(|bytes| u32::try_from(bytes.unsigned_abs().div_ceil(1 << 20)).ok());
        *used = used_mib.min(allocatable_mib).min(limit_mib.unwrap_or(u32::MAX)).max(*used);
        let exhausted = record.exhausted_mib.entry(resource.to_owned()).or_default();
        if allocatable_mib > *exhausted {
            *exhausted = allocatable_mib;
            record.time = now;
        }
    }
}

/// The usage records of all namespaces of a cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterUsage {
    by_namespace: HashMap<String, UsageRecords>,
    fingerprint: u64,
}

impl ClusterUsage {
    pub(crate) fn add(&mut self, namespace: &Namespace) {
        static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        let records = UsageRecords::of(namespace);
        if !records.is_empty() {
            let name = name(&namespace.metadata);
            self.fingerprint = HASHER.hash_one((self.fingerprint, name, &records.0));
            self.by_namespace.insert(name.to_owned(), records);
        }
    }

    /// The records of the Pod's namespace.
    pub(crate) fn records_for(&self, pod: &Pod) -> Option<&UsageRecords> {
        self.by_namespace.get(namespace(&pod.metadata))
    }

    /// A keyed hash of all records. Estimates remain valid while it is unchanged.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.fingerprint
    }
}

/// Names the Pod's workload, such as `Deployment/web`. The name is the same for the Pod's replacements, for the
/// revisions of a Deployment, and for the runs of a CronJob.
pub fn workload(pod: &Pod) -> String {
    let (kind, name) = match controller_of(&pod.metadata) {
        Some(owner) => top_owner(pod, &owner.kind, &owner.name).unwrap_or((&owner.kind, &owner.name)),
        None => ("Pod", pod.metadata.generate_name.as_deref().unwrap_or(name(&pod.metadata))),
    };
    // Owner references are not validated, and other characters are longer in JSON.
    let is_plain = |character: &char| character.is_ascii_alphanumeric() || "/-.".contains(*character);
    kind.chars().chain(['/']).chain(name.chars()).take(MAX_WORKLOAD_CHARS).filter(is_plain).collect()
}

/// Derives the Deployment or CronJob from the name that it has given to the Pod's controller.
fn top_owner<'a>(pod: &Pod, kind: &str, name: &'a str) -> Option<(&'a str, &'a str)> {
    let (prefix, suffix) = name.rsplit_once('-')?;
    match kind {
        "ReplicaSet" if labels(&pod.metadata).get("pod-template-hash")? == suffix => Some(("Deployment", prefix)),
        "Job" if suffix.len() >= MIN_SCHEDULE_DIGITS && suffix.bytes().all(|byte| byte.is_ascii_digit()) => {
            Some(("CronJob", prefix))
        }
        _ => None,
    }
}

/// A Pod's expected use of each resource of [`CEILING_LABELS`], in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Estimate {
    /// The amount that other Pods cannot use: the largest of the request, the assumed amount and the observed usage.
    reserved: [i64; 2],
    /// The allocatable amount that the node needs: the limit, or more than any node that the workload has exhausted.
    /// Like limits in Kubernetes, this is not summed over the Pods of a node.
    min_allocatable: [i64; 2],
}

impl Estimate {
    pub(crate) fn of(pod: &Pod, demand: &Demand, records: Option<&UsageRecords>) -> Self {
        if pod.spec.is_none() {
            return Self::default();
        }
        let record = records.and_then(|records| records.0.get(&workload(pod)));
        let to_bytes = |mib: Option<&u32>| mib.map_or(0, |mib| i64::from(*mib) << 20);
        Self {
            reserved: CEILING_LABELS.map(|(resource, _)| {
                let assumed = if resource == "memory" { ASSUMED_MEMORY_BYTES } else { 0 };
                let requested = demand.requests.0.get(resource).copied().unwrap_or(assumed);
                requested.max(to_bytes(record.and_then(|record| record.used_mib.get(resource))))
            }),
            min_allocatable: CEILING_LABELS.map(|(resource, _)| {
                let exhausted = to_bytes(record.and_then(|record| record.exhausted_mib.get(resource)));
                demand.limits.get(resource).max(exhausted + 1)
            }),
        }
    }
}

/// The values of a node's [`CEILING_LABELS`], in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ceiling([i64; 2]);

impl Ceiling {
    /// Returns `None` if the node lacks a label.
    pub(crate) fn of(node: &Node) -> Option<Self> {
        let quantity = |(resource, label): (&str, &str)| {
            Some((resource.to_owned(), Quantity(labels(&node.metadata).get(label)?.clone())))
        };
        let ceiling =
            Resources::of(Some(&CEILING_LABELS.into_iter().map(quantity).collect::<Option<BTreeMap<_, _>>>()?));
        Some(Self(CEILING_LABELS.map(|(resource, _)| ceiling.get(resource))))
    }
}

/// The estimated load of a node.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Load {
    /// The sum of the Pods' reservations, and the allocatable amount that the node's DaemonSet Pods need.
    total: Estimate,
    has_workload: bool,
}

impl Load {
    pub(crate) fn add(&mut self, pod: &Pod, estimate: Estimate) {
        let is_daemon = crate::pods::is_daemon(pod);
        self.has_workload |= !is_daemon;
        for index in 0..CEILING_LABELS.len() {
            self.total.reserved[index] = self.total.reserved[index].saturating_add(estimate.reserved[index]);
            if is_daemon {
                self.total.min_allocatable[index] =
                    self.total.min_allocatable[index].max(estimate.min_allocatable[index]);
            }
        }
    }

    /// Returns a resource of which the node has too little for one more Pod. An unused node of the largest size has
    /// room for any Pod.
    pub(crate) fn shortage(
        &self,
        ceiling: Ceiling,
        allocatable: &Resources,
        estimate: Estimate,
    ) -> Option<&'static str> {
        CEILING_LABELS.iter().enumerate().find_map(|(index, (resource, _))| {
            let allocatable = allocatable.get(resource);
            let is_largest = allocatable >= ceiling.0[index];
            let min_allocatable = estimate.min_allocatable[index].max(self.total.min_allocatable[index]);
            let reserved = self.total.reserved[index].saturating_add(estimate.reserved[index]);
            let is_full = estimate.reserved[index] > 0 && reserved > allocatable;
            let is_short =
                if is_largest { is_full && self.has_workload } else { is_full || min_allocatable > allocatable };
            is_short.then_some(*resource)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Snapshot;
    use crate::preemption::preempt;
    use crate::tests::{node, placement, pod};
    use serde_json::{Value, json};
    use std::sync::Arc;

    fn owned_by(kind: &str, name: &str) -> Arc<Pod> {
        let owner = json!({"kind": kind, "name": name, "controller": true});
        pod("p", json!({"metadata": {"ownerReferences": [owner], "labels": {"pod-template-hash": "5d4f"}}}))
    }

    fn with_resources(name: &str, resources: Value) -> Arc<Pod> {
        pod(name, json!({"spec": {"containers": [{"name": "c", "resources": resources}]}}))
    }

    /// One node with 4Gi, in a cluster whose largest node has `ceiling`.
    fn snapshot(ceiling: &str) -> Snapshot {
        let labels = json!({CEILING_LABELS[0].1: ceiling, CEILING_LABELS[1].1: "0"});
        Snapshot::new([node("a", json!({"metadata": {"labels": labels}}))])
    }

    #[test]
    fn a_workload_keeps_its_name_across_revisions_and_runs() {
        for (pod, expected) in [
            (owned_by("ReplicaSet", "web-5d4f"), "Deployment/web"),
            (owned_by("ReplicaSet", "web-a"), "ReplicaSet/web-a"),
            (owned_by("Job", "backup-29970000"), "CronJob/backup"),
            (owned_by("Job", "build-7"), "Job/build-7"),
            (pod("once", json!({})), "Pod/once"),
            (pod("run-x7", json!({"metadata": {"generateName": "run-"}})), "Pod/run-"),
        ] {
            assert_eq!(workload(&pod), expected);
        }
    }

    #[test]
    fn a_limit_counts_only_if_a_larger_node_is_possible() {
        let limited = with_resources("p", json!({"requests": {"memory": "1Mi"}, "limits": {"memory": "16Gi"}}));
        assert_eq!(
            placement(&snapshot("8Gi"), &limited),
            "0/1 nodes are available: 1 node(s) had too little memory for the pod's limit or expected usage."
        );
        assert_eq!(placement(&snapshot("4Gi"), &limited), "a");
        assert_eq!(placement(&Snapshot::new([node("a", json!({}))]), &limited), "a", "the node has no ceiling");
        let mut nominated = Pod::clone(&limited);
        nominated.status.get_or_insert_default().nominated_node_name = Some("a".to_owned());
        assert_eq!(placement(&snapshot("8Gi"), &nominated), "a");
    }

    #[test]
    fn an_estimate_is_no_reason_to_preempt() {
        let mut snapshot = snapshot("8Gi");
        for (name, cpu) in [("large", "2"), ("small", "0")] {
            let containers = json!([{"name": "c", "resources": {"requests": {"cpu": cpu}}}]);
            snapshot.place(pod(name, json!({"spec": {"nodeName": "a", "containers": containers}})), "a");
        }
        let resources = json!({"requests": {"cpu": "1", "memory": "1Mi"}, "limits": {"memory": "6Gi"}});
        let mut urgent = Pod::clone(&with_resources("urgent", resources));
        urgent.spec.as_mut().unwrap().priority = Some(9);
        let victims = preempt(&mut snapshot, &Arc::new(urgent), &[]).unwrap().victims;
        assert_eq!(victims.iter().map(|victim| name(&victim.metadata)).collect::<Vec<_>>(), ["large"]);
    }

    #[test]
    fn records_are_bounded_and_survive_the_annotation() {
        let mut records = UsageRecords::default();
        let long_named = |index: usize| owned_by("Job", &format!("{index}\"{}", "x".repeat(999)));
        for index in 0..=MAX_RECORDS {
            for (resource, _) in CEILING_LABELS {
                records.record(&long_named(index), resource, u32::MAX, u32::MAX, 1000);
            }
        }
        assert_eq!((records.0.len(), records.recorded_at(&long_named(MAX_RECORDS))), (MAX_RECORDS, None));
        records.record(&long_named(MAX_RECORDS), "memory", u32::MAX, 421, 9000);
        assert_eq!(records.0.len(), MAX_RECORDS);
        assert_eq!(records.0[&workload(&long_named(MAX_RECORDS))].used_mib["memory"], 421);

        let read = |text: &str| {
            let namespace = json!({"metadata": {"annotations": {USAGE_ANNOTATION: text}}});
            UsageRecords::of(&test_support::from_value(namespace).unwrap())
        };
        assert_eq!(read(&records.to_annotation()), records);
        assert!(read("{\"Pod/p\": 7}").is_empty());
    }

    #[test]
    fn recorded_usage_stays_within_the_node_and_the_limit() {
        let limited = json!({"name": "a", "resources": {"limits": {"memory": "100Mi"}}});
        let requesting = json!({"name": "b", "resources": {"requests": {"memory": "10Mi"}}});
        for (spec, expected_mib) in [
            (json!({"containers": [requesting]}), 400),
            (json!({"containers": [limited]}), 100),
            (json!({"containers": [limited, limited]}), 200),
            (json!({"containers": [limited, requesting]}), 400),
            (json!({"containers": [requesting], "resources": {"limits": {"memory": "50Mi"}}}), 50),
        ] {
            let mut records = UsageRecords::default();
            records.record(&pod("p", json!({"spec": spec})), "memory", u32::MAX, 400, 0);
            assert_eq!(records.0["Pod/p"].used_mib["memory"], expected_mib, "{spec}");
        }
    }
}
