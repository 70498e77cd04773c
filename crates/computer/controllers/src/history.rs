//! The history of a workload's template, as ControllerRevisions, which `kubectl rollout` reads.

use crate::meta::{controller_reference, is_controlled_by, labels, name, uid};
use crate::template;
use controller_runtime::{ApiResource, Client, ClientError, DeleteOptions, ObjectKey, Patch, Store};
use k8s_openapi::api::apps::v1::ControllerRevision;
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::runtime::RawExtension;
use serde_json::{Value, json};
use std::sync::Arc;

/// The label that names the revision of a Pod's template.
pub(crate) const HASH_LABEL: &str = "controller-revision-hash";
/// The label with which a StatefulSet's revisions say their hash; a DaemonSet's have that of its Pods.
pub(crate) const REVISION_HASH_LABEL: &str = "controller.kubernetes.io/hash";

/// The revisions of workloads and the Pods that were made of them.
pub(crate) struct History {
    pub(crate) revisions: Store<ControllerRevision>,
    pub(crate) pods: Store<Pod>,
}

/// A workload whose template has a history.
pub(crate) struct Versioned<'a, K> {
    pub(crate) owner: &'a K,
    pub(crate) template: &'a PodTemplateSpec,
    /// The label with which its revisions say their hash.
    pub(crate) hash_label: &'static str,
    /// How many revisions are kept besides those in use.
    pub(crate) limit: Option<i32>,
    /// How many templates of other contents had the hash.
    pub(crate) collisions: Option<i32>,
    /// Names of revisions that are in use without a Pod that has them.
    pub(crate) in_use: Vec<&'a str>,
}

/// The revision of a template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Revision {
    pub(crate) name: String,
    pub(crate) hash: String,
}

/// What a revision holds: a strategic merge patch that brings the template back.
fn data(template: &PodTemplateSpec) -> Value {
    // By way of text, as everywhere: another way would build the code for all fields of a Pod anew.
    let text = serde_json::to_vec(template).unwrap_or_default();
    let mut template: Value = serde_json::from_slice(&text).unwrap_or_default();
    template["$patch"] = "replace".into();
    json!({"spec": {"template": template}})
}

/// The template that a revision holds.
pub(crate) fn template_of(revision: &ControllerRevision) -> Option<PodTemplateSpec> {
    let mut template = revision.data.as_ref()?.0.get("spec")?.get("template")?.clone();
    template.as_object_mut()?.remove("$patch");
    serde_json::from_slice(&serde_json::to_vec(&template).ok()?).ok()
}

/// The hash of a revision. Those of StatefulSets that were made by earlier versions have it in the other label.
fn hash_of(revision: &ControllerRevision) -> Option<&String> {
    let labels = labels(&revision.metadata);
    labels.get(REVISION_HASH_LABEL).or_else(|| labels.get(HASH_LABEL))
}

/// The revision numbers to change: the current one becomes the newest.
fn newest(revisions: &[Arc<ControllerRevision>], current: &str) -> Option<i64> {
    let others = revisions.iter().filter(|revision| name(&revision.metadata) != current);
    let newest = others.map(|revision| revision.revision).max().unwrap_or(0) + 1;
    let own = revisions.iter().find(|revision| name(&revision.metadata) == current).map_or(0, |own| own.revision);
    (own < newest).then_some(newest)
}

impl History {
    /// Makes sure that the template has the newest revision, and forgets the oldest ones.
    pub(crate) async fn ensure<K: ApiResource>(
        &self,
        client: &Client,
        key: &ObjectKey,
        of: &Versioned<'_, K>,
    ) -> Result<Revision, ClientError> {
        let owned = self.owned(key, of);
        let wanted = data(of.template);
        let same = owned.iter().find(|known| known.data.as_ref().is_some_and(|data| data.0 == wanted));
        if let Some((known, hash)) = same.and_then(|known| Some((known, hash_of(known)?))) {
            if let Some(number) = newest(&owned, name(&known.metadata)) {
                let patch = Patch::Merge(json!({"revision": number}));
                let patched = client.patch(&key.namespace, name(&known.metadata), &patch).await?;
                self.revisions.observe(&key.cluster, &patched);
            }
            let revision = Revision { name: name(&known.metadata).to_owned(), hash: hash.clone() };
            self.clean(client, key, of, &owned, &revision).await?;
            return Ok(revision);
        }
        let mut collisions = of.collisions.unwrap_or(0);
        loop {
            let revision = revision(of, &template::hash(of.template, collisions), &wanted, newest(&owned, ""));
            let made = |revision: &ControllerRevision| Revision {
                name: name(&revision.metadata).to_owned(),
                hash: hash_of(revision).cloned().unwrap_or_default(),
            };
            match client.create(&revision).await {
                Ok(created) => {
                    self.revisions.observe(&key.cluster, &created);
                    return Ok(made(&revision));
                }
                Err(error) if error.is_already_exists() => {
                    let taken: Option<ControllerRevision> =
                        client.get(&key.namespace, name(&revision.metadata)).await?;
                    match taken {
                        Some(taken) if taken.data.as_ref().is_some_and(|data| data.0 == wanted) => {
                            return Ok(made(&revision));
                        }
                        // Another template of the same hash: a few more are tried.
                        Some(_) if collisions < 100 => collisions += 1,
                        _ => return Err(error),
                    }
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn owned<K: ApiResource>(&self, key: &ObjectKey, of: &Versioned<'_, K>) -> Vec<Arc<ControllerRevision>> {
        let owner = uid(of.owner.metadata());
        let owned = self.revisions.owned_by(&key.cluster, owner).into_iter().map(|(_, revision)| revision);
        owned.filter(|revision| is_controlled_by(&revision.metadata, owner)).collect()
    }

    /// Deletes the oldest revisions beyond the limit, except those that are in use.
    async fn clean<K: ApiResource>(
        &self,
        client: &Client,
        key: &ObjectKey,
        of: &Versioned<'_, K>,
        owned: &[Arc<ControllerRevision>],
        current: &Revision,
    ) -> Result<(), ClientError> {
        let limit = usize::try_from(of.limit.unwrap_or(10)).unwrap_or(0);
        let pods = self.pods.owned_by(&key.cluster, uid(of.owner.metadata()));
        let of_pods: Vec<&String> = pods.iter().filter_map(|(_, pod)| labels(&pod.metadata).get(HASH_LABEL)).collect();
        let in_use = |revision: &ControllerRevision| {
            let (name, hash) = (name(&revision.metadata), hash_of(revision));
            // Some workloads label their Pods with the hash, some with the name.
            name == current.name
                || of.in_use.contains(&name)
                || of_pods.iter().any(|label| *label == name || Some(*label) == hash)
        };
        let mut old: Vec<&Arc<ControllerRevision>> = owned.iter().filter(|revision| !in_use(revision)).collect();
        old.sort_by_key(|revision| revision.revision);
        let excess = old.len().saturating_sub(limit);
        for revision in old.into_iter().take(excess) {
            let options = DeleteOptions::of_uid(uid(&revision.metadata));
            match client.delete::<ControllerRevision>(&key.namespace, name(&revision.metadata), &options).await {
                Err(error) if !error.is_not_found() => return Err(error),
                _ => self.revisions.doom(&key.sibling(name(&revision.metadata)), uid(&revision.metadata)),
            }
        }
        Ok(())
    }
}

/// The revision of a template with that hash.
fn revision<K: ApiResource>(
    of: &Versioned<'_, K>,
    hash: &str,
    wanted: &Value,
    number: Option<i64>,
) -> ControllerRevision {
    let owner = of.owner.metadata();
    let mut labels = of.template.metadata.clone().and_then(|metadata| metadata.labels).unwrap_or_default();
    labels.insert(of.hash_label.to_owned(), hash.to_owned());
    ControllerRevision {
        metadata: ObjectMeta {
            name: Some(format!("{}-{hash}", name(owner))),
            namespace: owner.namespace.clone(),
            labels: Some(labels),
            annotations: owner.annotations.clone(),
            owner_references: Some(vec![controller_reference(of.owner)]),
            ..ObjectMeta::default()
        },
        data: Some(RawExtension(wanted.clone())),
        revision: number.unwrap_or(1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::apps::v1::{DaemonSet, StatefulSet};

    fn made<K: ApiResource>(hash_label: &'static str) -> ControllerRevision {
        let owner: K = test_support::from_value(json!({
            "metadata": {"name": "web", "uid": "u", "annotations": {"a": "b"}},
        }))
        .unwrap();
        let template = test_support::from_value(json!({"metadata": {"labels": {"app": "web"}}})).unwrap();
        let of =
            Versioned { owner: &owner, template: &template, hash_label, limit: None, collisions: None, in_use: vec![] };
        revision(&of, "x7", &data(&template), Some(2))
    }

    #[test]
    fn a_revision_says_its_hash_where_upstream_does() {
        for (revision, label) in [
            (made::<StatefulSet>(REVISION_HASH_LABEL), "controller.kubernetes.io/hash"),
            // So had those of StatefulSets once.
            (made::<DaemonSet>(HASH_LABEL), "controller-revision-hash"),
        ] {
            assert_eq!(serde_json::to_value(labels(&revision.metadata)).unwrap(), json!({"app": "web", label: "x7"}));
            assert_eq!(hash_of(&revision).map(String::as_str), Some("x7"));
            assert_eq!((name(&revision.metadata), revision.revision), ("web-x7", 2));
            assert_eq!(revision.metadata.annotations.unwrap()["a"], "b");
        }
    }
}
