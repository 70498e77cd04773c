//! The history of a workload's template, as ControllerRevisions, which `kubectl rollout` reads.
//!
//! `observe` puts the result of a write into the informer cache before the watch delivers it. `assume_deleting` does
//! the same for a deletion.

use crate::compact::data_of;
use crate::meta::{controller_reference, is_controlled_by, labels, name, uid};
use crate::template;
use controller_runtime::{ApiResource, Client, ClientError, DeleteOptions, ObjectKey, Patch, Store};
use k8s_openapi::api::apps::v1::ControllerRevision;
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::runtime::RawExtension;
use serde_json::{Value, json};
use std::collections::HashSet;
use std::sync::Arc;

/// The label that names the revision of a Pod's template.
pub(crate) const HASH_LABEL: &str = "controller-revision-hash";
/// The hash label of StatefulSet revisions. DaemonSet revisions use [`HASH_LABEL`].
pub(crate) const REVISION_HASH_LABEL: &str = "controller.kubernetes.io/hash";
/// The collision count at which the search for a free revision name gives up.
const MAX_HASH_COLLISIONS: i32 = 100;

/// Creates and prunes ControllerRevisions.
pub(crate) struct History {
    pub(crate) revisions: Store<ControllerRevision>,
    pub(crate) pods: Store<Pod>,
}

/// A workload whose template has a history.
pub(crate) struct VersionedWorkload<'a, K> {
    pub(crate) owner: &'a K,
    pub(crate) template: &'a PodTemplateSpec,
    /// The label that holds the hash on its revisions.
    pub(crate) hash_label: &'static str,
    /// `revisionHistoryLimit`. Revisions in use do not count.
    pub(crate) history_limit: Option<i32>,
    /// `status.collisionCount`.
    pub(crate) collision_count: Option<i32>,
    /// Revisions to keep even if no Pod uses them.
    pub(crate) in_use: Vec<&'a str>,
}

/// The revision of a template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Revision {
    pub(crate) name: String,
    pub(crate) hash: String,
}

/// The data of a revision: a strategic merge patch that restores the template.
fn revision_data(template: &PodTemplateSpec) -> Value {
    // Go through bytes, because `to_value` would instantiate the large Pod serializer again.
    let json_bytes = serde_json::to_vec(template).unwrap_or_default();
    let mut template: Value = serde_json::from_slice(&json_bytes).unwrap_or_default();
    template["$patch"] = "replace".into();
    json!({"spec": {"template": template}})
}

/// The template that a revision holds.
pub(crate) fn template_of(revision: &ControllerRevision) -> Option<PodTemplateSpec> {
    let mut template = data_of(revision)?.get("spec")?.get("template")?.clone();
    template.as_object_mut()?.remove("$patch");
    serde_json::from_slice(&serde_json::to_vec(&template).ok()?).ok()
}

/// The hash of a revision. StatefulSet revisions from earlier releases have it in [`HASH_LABEL`].
fn hash_of(revision: &ControllerRevision) -> Option<&String> {
    let labels = labels(&revision.metadata);
    labels.get(REVISION_HASH_LABEL).or_else(|| labels.get(HASH_LABEL))
}

/// The number that would make `current` the newest revision, or `None` if it already is.
fn next_number(revisions: &[Arc<ControllerRevision>], current: &str) -> Option<i64> {
    let others = revisions.iter().filter(|revision| name(&revision.metadata) != current);
    let newest = others.map(|revision| revision.revision).max().unwrap_or(0).saturating_add(1);
    let current_number =
        revisions.iter().find(|revision| name(&revision.metadata) == current).map_or(0, |revision| revision.revision);
    (current_number < newest).then_some(newest)
}

impl History {
    /// Ensures that the template has the newest revision, and prunes old revisions.
    pub(crate) async fn ensure_revision<K: ApiResource>(
        &self,
        client: &Client,
        key: &ObjectKey,
        workload: &VersionedWorkload<'_, K>,
    ) -> Result<Revision, ClientError> {
        let owned = self.owned_revisions(key, workload);
        let desired_data = revision_data(workload.template);
        let matching = owned.iter().find(|existing| data_of(existing).is_some_and(|data| *data == desired_data));
        if let Some((existing, hash)) = matching.and_then(|existing| Some((existing, hash_of(existing)?))) {
            if let Some(number) = next_number(&owned, name(&existing.metadata)) {
                let patch = Patch::Merge(json!({"revision": number}));
                let patched = client.patch(&key.namespace, name(&existing.metadata), &patch).await?;
                self.revisions.observe(&key.cluster, &patched);
            }
            let revision = Revision { name: name(&existing.metadata).to_owned(), hash: hash.clone() };
            self.prune(client, key, workload, &owned, &revision).await?;
            return Ok(revision);
        }
        let mut collision_count = workload.collision_count.unwrap_or(0).max(0);
        loop {
            let revision = build_revision(
                workload,
                &template::hash(workload.template, collision_count),
                &desired_data,
                next_number(&owned, ""),
            );
            let summarize = |revision: &ControllerRevision| Revision {
                name: name(&revision.metadata).to_owned(),
                hash: hash_of(revision).cloned().unwrap_or_default(),
            };
            match client.create(&revision).await {
                Ok(created) => {
                    self.revisions.observe(&key.cluster, &created);
                    return Ok(summarize(&revision));
                }
                Err(error) if error.is_already_exists() => {
                    let conflicting: Option<ControllerRevision> =
                        client.get(&key.namespace, name(&revision.metadata)).await?;
                    match conflicting {
                        Some(conflicting) if conflicting.data.as_ref().is_some_and(|data| data.0 == desired_data) => {
                            return Ok(summarize(&revision));
                        }
                        // Hash collision: retry with the next collision count.
                        Some(_) if collision_count < MAX_HASH_COLLISIONS => collision_count += 1,
                        _ => return Err(error),
                    }
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn owned_revisions<K: ApiResource>(
        &self,
        key: &ObjectKey,
        workload: &VersionedWorkload<'_, K>,
    ) -> Vec<Arc<ControllerRevision>> {
        let owner = uid(workload.owner.metadata());
        let owned = self.revisions.owned_by(&key.cluster, owner).into_iter().map(|(_, revision)| revision);
        owned.filter(|revision| is_controlled_by(&revision.metadata, owner)).collect()
    }

    /// Deletes the oldest revisions beyond the limit, except those that are in use.
    async fn prune<K: ApiResource>(
        &self,
        client: &Client,
        key: &ObjectKey,
        workload: &VersionedWorkload<'_, K>,
        owned: &[Arc<ControllerRevision>],
        current: &Revision,
    ) -> Result<(), ClientError> {
        let history_limit = usize::try_from(workload.history_limit.unwrap_or(10)).unwrap_or(0);
        let pods = self.pods.owned_by(&key.cluster, uid(workload.owner.metadata()));
        let pod_hashes: HashSet<&str> =
            pods.iter().filter_map(|(_, pod)| labels(&pod.metadata).get(HASH_LABEL)).map(String::as_str).collect();
        let in_use = |revision: &ControllerRevision| {
            let (name, hash) = (name(&revision.metadata), hash_of(revision));
            // Some workloads label their Pods with the hash, some with the name.
            name == current.name
                || workload.in_use.contains(&name)
                || pod_hashes.contains(name)
                || hash.is_some_and(|hash| pod_hashes.contains(hash.as_str()))
        };
        let mut unused: Vec<&Arc<ControllerRevision>> = owned.iter().filter(|revision| !in_use(revision)).collect();
        unused.sort_by_key(|revision| revision.revision);
        let excess = unused.len().saturating_sub(history_limit);
        for revision in unused.into_iter().take(excess) {
            let options = DeleteOptions::of_uid(uid(&revision.metadata));
            match client.delete::<ControllerRevision>(&key.namespace, name(&revision.metadata), &options).await {
                Err(error) if !error.is_not_found() => return Err(error),
                _ => self.revisions.assume_deleting(&key.sibling(name(&revision.metadata)), uid(&revision.metadata)),
            }
        }
        Ok(())
    }
}

/// Builds a ControllerRevision.
fn build_revision<K: ApiResource>(
    workload: &VersionedWorkload<'_, K>,
    hash: &str,
    desired_data: &Value,
    number: Option<i64>,
) -> ControllerRevision {
    let owner = workload.owner.metadata();
    let mut labels = workload.template.metadata.clone().and_then(|metadata| metadata.labels).unwrap_or_default();
    labels.insert(workload.hash_label.to_owned(), hash.to_owned());
    ControllerRevision {
        metadata: ObjectMeta {
            name: Some(format!("{}-{hash}", name(owner))),
            namespace: owner.namespace.clone(),
            labels: Some(labels),
            annotations: owner.annotations.clone(),
            owner_references: Some(vec![controller_reference(workload.owner)]),
            ..ObjectMeta::default()
        },
        data: Some(RawExtension(desired_data.clone())),
        revision: number.unwrap_or(1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::apps::v1::{DaemonSet, StatefulSet};

    fn revision_for<K: ApiResource>(hash_label: &'static str) -> ControllerRevision {
        let owner: K = test_support::from_value(json!({
            "metadata": {"name": "web", "uid": "u", "annotations": {"a": "b"}},
        }))
        .unwrap();
        let template = test_support::from_value(json!({"metadata": {"labels": {"app": "web"}}})).unwrap();
        let workload = VersionedWorkload {
            owner: &owner,
            template: &template,
            hash_label,
            history_limit: None,
            collision_count: None,
            in_use: vec![],
        };
        build_revision(&workload, "x7", &revision_data(&template), Some(2))
    }

    #[test]
    fn hash_label_matches_upstream() {
        for (revision, label) in [
            (revision_for::<StatefulSet>(REVISION_HASH_LABEL), "controller.kubernetes.io/hash"),
            // Earlier releases used this label for StatefulSets too.
            (revision_for::<DaemonSet>(HASH_LABEL), "controller-revision-hash"),
        ] {
            assert_eq!(serde_json::to_value(labels(&revision.metadata)).unwrap(), json!({"app": "web", label: "x7"}));
            assert_eq!(hash_of(&revision).map(String::as_str), Some("x7"));
            assert_eq!((name(&revision.metadata), revision.revision), ("web-x7", 2));
            assert_eq!(revision.metadata.annotations.unwrap()["a"], "b");
        }
    }
}
