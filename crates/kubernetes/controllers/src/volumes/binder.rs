//! The reconciler that binds claims and volumes, updates their status, and removes protection finalizers.

use super::claim::{self, Observation};
use super::matching::{class_of, volume_of};
use super::protection::{CLAIM_FINALIZER, VOLUME_FINALIZER, is_in_use, uses_claim, without_finalizer};
use super::{PODS_BY_CLAIM, volume};
use crate::meta::{annotation, name, uid};
use crate::pod_control::{patch_if_unchanged, write_status};
use crate::pods::{is_finished, node};
use async_trait::async_trait;
use controller_runtime::{
    Action, ApiResource, BoxError, Client, ClientError, EventRecorder, ListOptions, ObjectKey, Reconciler, Store,
};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::json;
use std::sync::Arc;

/// The annotation that marks the default StorageClass, and its beta form.
const DEFAULT_CLASS_ANNOTATIONS: [&str; 2] =
    ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];

/// Reconciles both kinds: a key with a namespace is a claim, and one without is a volume.
pub(super) struct Binder {
    pub(super) client: Client,
    pub(super) claims: Store<PersistentVolumeClaim>,
    pub(super) volumes: Store<PersistentVolume>,
    pub(super) classes: Store<StorageClass>,
    pub(super) pods: Store<Pod>,
    pub(super) recorder: EventRecorder,
}

#[async_trait]
impl Reconciler for Binder {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let client = self.client.cluster(key.cluster.clone());
        if key.namespace.is_empty() {
            if let Some(volume) = self.volumes.get(key) {
                self.sync_volume(&client, key, volume).await?;
            }
        } else if let Some(claim) = self.claims.get(key) {
            if claim.metadata.deletion_timestamp.is_some() {
                self.finalize_claim(&client, key, &claim).await?;
            } else {
                self.sync_claim(&client, key, claim).await?;
            }
        }
        Ok(Action::Done)
    }
}

impl Binder {
    fn volume(&self, key: &ObjectKey, name: &str) -> Option<Arc<PersistentVolume>> {
        self.volumes.get(&ObjectKey::new(key.cluster.clone(), "", name))
    }

    fn observe(&self, key: &ObjectKey, claim: &PersistentVolumeClaim) -> Observation {
        let volume_name = volume_of(claim);
        let volumes = match volume_name {
            "" => self.volumes.in_cluster(&key.cluster),
            volume_name => self.volume(key, volume_name).into_iter().collect(),
        };
        let class = class_of(claim);
        let mut unscheduled_pods: Vec<String> = self
            .pods
            .indexed(PODS_BY_CLAIM, &key.cluster, &format!("{}/{}", key.namespace, key.name))
            .into_iter()
            .filter(|(_, pod)| node(pod).is_empty() && !is_finished(pod))
            .map(|(key, _)| key.name.to_string())
            .collect();
        unscheduled_pods.sort();
        Observation {
            volumes,
            class: self.classes.get(&ObjectKey::new(key.cluster.clone(), "", class)),
            default_class: default_class(&self.classes.in_cluster(&key.cluster)),
            unscheduled_pods,
        }
    }

    async fn sync_claim(
        &self,
        client: &Client,
        key: &ObjectKey,
        mut claim: Arc<PersistentVolumeClaim>,
    ) -> Result<(), ClientError> {
        let mut observed = self.observe(key, &claim);
        if observed.class.is_none() && volume_of(&claim).is_empty() {
            // The built-in StorageClass is served without being stored, so informers do not see it. List from the API.
            let classes: Vec<StorageClass> = client.list_without_managed_fields("", &ListOptions::default()).await?;
            let classes: Vec<_> = classes.into_iter().map(Arc::new).collect();
            observed.default_class = observed.default_class.or_else(|| default_class(&classes));
            observed.class = classes.into_iter().find(|class| name(&class.metadata) == class_of(&claim));
        }
        let plan = claim::plan(&claim, &observed);
        // Write the volume first, so that no other claim can bind it.
        if let Some(volume) = &plan.volume_to_bind
            && let Some(patch) = volume::bind_patch(volume, &claim)
            && patch_if_unchanged(client, &self.volumes, &**volume, patch).await?.is_none()
        {
            return Ok(());
        }
        if let Some(patch) = claim::patch(&claim, &plan) {
            let Some(patched) = patch_if_unchanged(client, &self.claims, &*claim, patch).await? else { return Ok(()) };
            claim = Arc::new(patched);
        }
        let status = claim::status(&claim, &plan);
        let status_changed = claim.status.as_ref() != Some(&status);
        if status_changed {
            let updated = PersistentVolumeClaim { status: Some(status), ..PersistentVolumeClaim::clone(&claim) };
            if !write_status(client, &self.claims, &updated).await? {
                return Ok(());
            }
        }
        // Report a lost claim once, but a pending claim on every reconcile.
        if let Some(event) = plan.event.filter(|_| status_changed || !plan.is_lost) {
            event.record(&self.recorder, &key.cluster, &*claim);
        }
        Ok(())
    }

    async fn sync_volume(
        &self,
        client: &Client,
        key: &ObjectKey,
        mut volume: Arc<PersistentVolume>,
    ) -> Result<(), ClientError> {
        let claim = self.bound_claim(client, key, &volume).await?;
        let plan = volume::plan(&volume, claim.as_deref());
        if let Some(patch) = volume::patch(&volume, &plan) {
            let Some(patched) = patch_if_unchanged(client, &self.volumes, &*volume, patch).await? else {
                return Ok(());
            };
            volume = Arc::new(patched);
        }
        let status = volume::status(&volume, &plan, jiff::Timestamp::now());
        if volume.status.as_ref() != Some(&status) {
            let updated = PersistentVolume { status: Some(status), ..PersistentVolume::clone(&volume) };
            if !write_status(client, &self.volumes, &updated).await? {
                return Ok(());
            }
            if let Some(event) = plan.event {
                event.record(&self.recorder, &key.cluster, &*volume);
            }
            // The status update triggers another reconcile.
            return Ok(());
        }
        if !is_in_use(&volume)
            && let Some(finalizers) = without_finalizer(&volume.metadata, VOLUME_FINALIZER)
        {
            set_finalizers(client, &self.volumes, &*volume, finalizers).await?;
        }
        Ok(())
    }

    /// The claim that a volume is bound to, if it exists.
    async fn bound_claim(
        &self,
        client: &Client,
        key: &ObjectKey,
        volume: &PersistentVolume,
    ) -> Result<Option<Arc<PersistentVolumeClaim>>, ClientError> {
        let bound_uid = volume::claim_uid(volume);
        let Some(claim) = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) else { return Ok(None) };
        let (namespace, claim) = (claim.namespace.as_deref().unwrap_or_default(), claim.name.as_deref());
        let Some(claim) = claim.filter(|_| !bound_uid.is_empty()) else { return Ok(None) };
        let uid_matches = |claim: &PersistentVolumeClaim| uid(&claim.metadata) == bound_uid;
        let cached = self.claims.get(&ObjectKey::new(key.cluster.clone(), namespace, claim));
        if let Some(cached) = cached.filter(|cached| uid_matches(cached)) {
            return Ok(Some(cached));
        }
        let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
        if matches!(phase, Some("Released" | "Failed")) {
            return Ok(None);
        }
        // Confirm the cache miss. The claim may be newer than the cache, and releasing its volume could lose data.
        let live: Option<PersistentVolumeClaim> = client.get(namespace, claim).await?;
        Ok(live.filter(uid_matches).map(Arc::new))
    }

    /// Removes the finalizer of a terminating claim once no Pod uses it.
    async fn finalize_claim(
        &self,
        client: &Client,
        key: &ObjectKey,
        claim: &PersistentVolumeClaim,
    ) -> Result<(), ClientError> {
        let Some(finalizers) = without_finalizer(&claim.metadata, CLAIM_FINALIZER) else { return Ok(()) };
        let cached = self.pods.indexed(PODS_BY_CLAIM, &key.cluster, &format!("{}/{}", key.namespace, key.name));
        if cached.iter().any(|(_, pod)| uses_claim(pod, &key.name)) {
            return Ok(());
        }
        // Confirm with a live list, because a Pod may just have been scheduled.
        let live: Vec<Pod> = client.list_without_managed_fields(&key.namespace, &ListOptions::default()).await?;
        if live.iter().any(|pod| uses_claim(pod, &key.name)) {
            return Ok(());
        }
        set_finalizers(client, &self.claims, claim, finalizers).await
    }
}

async fn set_finalizers<K: ApiResource>(
    client: &Client,
    store: &Store<K>,
    object: &K,
    finalizers: Vec<String>,
) -> Result<(), ClientError> {
    patch_if_unchanged(client, store, object, json!({"metadata": {"finalizers": finalizers}})).await.map(drop)
}

/// The newest default class. Ties are broken by name.
fn default_class(classes: &[Arc<StorageClass>]) -> Option<String> {
    let defaults = classes
        .iter()
        .filter(|class| DEFAULT_CLASS_ANNOTATIONS.iter().any(|key| annotation(&class.metadata, key) == Some("true")));
    let newest = defaults.min_by_key(|class| {
        let created = class.metadata.creation_timestamp.as_ref().map(|time| time.0);
        (std::cmp::Reverse(created), name(&class.metadata).to_owned())
    });
    newest.and_then(|class| class.metadata.name.clone())
}
