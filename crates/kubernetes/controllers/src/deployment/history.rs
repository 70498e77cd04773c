//! Revisions of a Deployment: their numbers, annotations, new ReplicaSets and the history's limit.

use super::rollout::{desired_replicas, replicas, rollout_limits, status_replicas};
use crate::meta::{annotation, controller_reference, name, uid};
use crate::template::{self, HASH_LABEL};
use k8s_openapi::api::apps::v1::{Deployment, DeploymentSpec, ReplicaSet, ReplicaSetSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) const REVISION: &str = "deployment.kubernetes.io/revision";
pub(super) const DESIRED_REPLICAS: &str = "deployment.kubernetes.io/desired-replicas";
pub(super) const MAX_REPLICAS: &str = "deployment.kubernetes.io/max-replicas";
const REVISION_HISTORY: &str = "deployment.kubernetes.io/revision-history";
/// Maximum length of the revision history annotation.
const MAX_REVISION_HISTORY_BYTES: usize = 2000;
/// Deployment annotations that are not copied to ReplicaSets.
const SKIPPED_ANNOTATIONS: &[&str] = &[
    "kubectl.kubernetes.io/last-applied-configuration",
    REVISION,
    REVISION_HISTORY,
    DESIRED_REPLICAS,
    MAX_REPLICAS,
    "deprecated.deployment.rollback.to",
];

pub(super) fn revision_of(metadata: &ObjectMeta) -> i64 {
    annotation(metadata, REVISION).and_then(|revision| revision.parse().ok()).unwrap_or(0)
}

pub(super) fn revision(set: &ReplicaSet) -> i64 {
    revision_of(&set.metadata)
}

/// Whether a rollback has given the ReplicaSet a new revision.
pub(super) fn is_reused(set: &ReplicaSet) -> bool {
    annotation(&set.metadata, REVISION_HISTORY).is_some()
}

/// The Deployment's `spec.replicas` when it last scaled the ReplicaSet.
pub(super) fn recorded_replicas(set: &ReplicaSet) -> Option<i32> {
    annotation(&set.metadata, DESIRED_REPLICAS)?.parse().ok()
}

/// One more than the highest revision of the old ReplicaSets.
pub(super) fn next_revision(sets: &[Arc<ReplicaSet>], current: Option<&Arc<ReplicaSet>>) -> i64 {
    let old_sets = sets.iter().filter(|set| current.is_none_or(|current| uid(&current.metadata) != uid(&set.metadata)));
    old_sets.map(|set| revision(set)).max().unwrap_or(0).saturating_add(1)
}

fn inherited_annotations(deployment: &Deployment) -> BTreeMap<String, String> {
    let mut annotations = deployment.metadata.annotations.clone().unwrap_or_default();
    annotations.retain(|key, _| !SKIPPED_ANNOTATIONS.contains(&key.as_str()));
    annotations
}

/// The annotations to set on the current ReplicaSet, or `None` if it is up to date.
pub(super) fn updated_annotations(
    deployment: &Deployment,
    current: &ReplicaSet,
    new_revision: i64,
    spec: &DeploymentSpec,
) -> Option<BTreeMap<String, String>> {
    let mut desired = inherited_annotations(deployment);
    let current_revision = revision(current);
    if current_revision < new_revision {
        desired.insert(REVISION.to_owned(), new_revision.to_string());
        if current_revision > 0 {
            let mut history = annotation(&current.metadata, REVISION_HISTORY).unwrap_or_default().to_owned();
            if !history.is_empty() {
                history.push(',');
            }
            history.push_str(&current_revision.to_string());
            // Drop the oldest entries, so that repeated rollbacks cannot grow the annotation without limit.
            let mut recent = history.as_str();
            while recent.len() > MAX_REVISION_HISTORY_BYTES {
                let Some((_, rest)) = recent.split_once(',') else { break };
                recent = rest;
            }
            desired.insert(REVISION_HISTORY.to_owned(), recent.to_owned());
        }
    }
    let min_ready_seconds = current.spec.as_ref().and_then(|spec| spec.min_ready_seconds).unwrap_or(0);
    let is_up_to_date = desired.iter().all(|(key, value)| annotation(&current.metadata, key) == Some(value))
        && min_ready_seconds == spec.min_ready_seconds.unwrap_or(0);
    (!is_up_to_date).then_some(desired)
}

/// Builds a ReplicaSet for the Deployment's template.
pub(super) fn new_replica_set(
    deployment: &Deployment,
    spec: &DeploymentSpec,
    replicas: i32,
    revision: i64,
) -> ReplicaSet {
    let collisions = deployment.status.as_ref().and_then(|status| status.collision_count).unwrap_or(0);
    let hash = template::hash(&spec.template, collisions);
    let mut template = spec.template.clone();
    let labels = template.metadata.get_or_insert_default().labels.get_or_insert_default();
    labels.insert(HASH_LABEL.to_owned(), hash.clone());
    let labels = labels.clone();
    let mut selector = spec.selector.clone();
    selector.match_labels.get_or_insert_default().insert(HASH_LABEL.to_owned(), hash.clone());
    let mut annotations = inherited_annotations(deployment);
    // The desired replicas plus `maxSurge`.
    let max_replicas = desired_replicas(spec).saturating_add(rollout_limits(spec).0);
    annotations.insert(REVISION.to_owned(), revision.to_string());
    annotations.insert(DESIRED_REPLICAS.to_owned(), desired_replicas(spec).to_string());
    annotations.insert(MAX_REPLICAS.to_owned(), max_replicas.to_string());
    ReplicaSet {
        metadata: ObjectMeta {
            name: Some(format!("{}-{hash}", name(&deployment.metadata))),
            namespace: deployment.metadata.namespace.clone(),
            labels: Some(labels),
            annotations: Some(annotations),
            owner_references: Some(vec![controller_reference(deployment)]),
            ..ObjectMeta::default()
        },
        spec: Some(ReplicaSetSpec {
            replicas: Some(replicas),
            min_ready_seconds: spec.min_ready_seconds,
            selector,
            template: Some(template),
        }),
        status: None,
    }
}

/// The oldest empty ReplicaSets beyond the history's limit.
pub(super) fn excess_history<'a>(spec: &DeploymentSpec, sets: &'a [Arc<ReplicaSet>]) -> Vec<&'a Arc<ReplicaSet>> {
    let limit = usize::try_from(spec.revision_history_limit.unwrap_or(10)).unwrap_or(0);
    let current = super::rollout::current_set(spec, sets);
    let mut old: Vec<&Arc<ReplicaSet>> = sets
        .iter()
        .filter(|set| current.is_none_or(|current| uid(&current.metadata) != uid(&set.metadata)))
        .filter(|set| replicas(set) == 0 && status_replicas(set) == 0)
        .filter(|set| {
            let observed = set.status.as_ref().and_then(|status| status.observed_generation);
            observed >= set.metadata.generation
        })
        .collect();
    old.sort_by_key(|set| revision(set));
    let excess = old.len().saturating_sub(limit);
    old.truncate(excess);
    old
}
