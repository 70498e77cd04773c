//! Binds claims and volumes, tells of both how they are, and lets go of what nobody uses.

use super::claim::{self, Seen};
use super::matching::{class_of, volume_of};
use super::protection::{CLAIM_FINALIZER, VOLUME_FINALIZER, is_kept, keeps_claim, without_finalizer};
use super::{USED_CLAIMS, volume};
use crate::meta::{annotation, name, uid};
use crate::pod_control::{change, write_status};
use crate::pods::{is_finished, node};
use async_trait::async_trait;
use controller_runtime::{
    Action, ApiResource, BoxError, Client, ClientError, EventRecorder, ListOptions, ObjectKey, Reconciler, Store,
};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::json;
use std::sync::Arc;

/// On the class of claims that name none; the second is its older name.
const DEFAULT_CLASS: [&str; 2] =
    ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];

/// Keys are claims, and volumes, which have no namespace.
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
                self.settle_volume(&client, key, volume).await?;
            }
        } else if let Some(claim) = self.claims.get(key) {
            if claim.metadata.deletion_timestamp.is_some() {
                self.let_claim_go(&client, key, &claim).await?;
            } else {
                self.settle_claim(&client, key, claim).await?;
            }
        }
        Ok(Action::Done)
    }
}

impl Binder {
    fn volume(&self, key: &ObjectKey, name: &str) -> Option<Arc<PersistentVolume>> {
        self.volumes.get(&ObjectKey::new(key.cluster.clone(), "", name))
    }

    fn seen(&self, key: &ObjectKey, claim: &PersistentVolumeClaim) -> Seen {
        let wanted = volume_of(claim);
        let volumes = match wanted {
            "" => self.volumes.in_cluster(&key.cluster),
            wanted => self.volume(key, wanted).into_iter().collect(),
        };
        let class = class_of(claim);
        let mut waiting: Vec<String> = self
            .pods
            .indexed(USED_CLAIMS, &key.cluster, &format!("{}/{}", key.namespace, key.name))
            .into_iter()
            .filter(|(_, pod)| node(pod).is_empty() && !is_finished(pod))
            .map(|(key, _)| key.name.to_string())
            .collect();
        waiting.sort();
        Seen {
            volumes,
            class: self.classes.get(&ObjectKey::new(key.cluster.clone(), "", class)),
            default_class: default_class(&self.classes.in_cluster(&key.cluster)),
            waiting,
        }
    }

    async fn settle_claim(
        &self,
        client: &Client,
        key: &ObjectKey,
        mut claim: Arc<PersistentVolumeClaim>,
    ) -> Result<(), ClientError> {
        let mut seen = self.seen(key, &claim);
        if seen.class.is_none() && volume_of(&claim).is_empty() {
            // The built-in class is in the base layer, which informers do not see.
            let classes: Vec<StorageClass> = client.list("", &ListOptions::default()).await?;
            let classes: Vec<_> = classes.into_iter().map(Arc::new).collect();
            seen.default_class = seen.default_class.or_else(|| default_class(&classes));
            seen.class = classes.into_iter().find(|class| name(&class.metadata) == class_of(&claim));
        }
        let plan = claim::plan(&claim, &seen);
        // The volume first: what is written there cannot be promised to another claim.
        if let Some(volume) = &plan.bind
            && let Some(patch) = volume::bind(volume, &claim)
            && change(client, &self.volumes, &**volume, patch).await?.is_none()
        {
            return Ok(());
        }
        if let Some(patch) = claim::patch(&claim, &plan) {
            let Some(changed) = change(client, &self.claims, &*claim, patch).await? else { return Ok(()) };
            claim = Arc::new(changed);
        }
        let status = claim::status(&claim, &plan);
        let news = claim.status.as_ref() != Some(&status);
        if news {
            let updated = PersistentVolumeClaim { status: Some(status), ..PersistentVolumeClaim::clone(&claim) };
            if !write_status(client, &self.claims, &updated).await? {
                return Ok(());
            }
        }
        // That a claim is lost is said once, why it waits whenever somebody has looked.
        if let Some(notice) = plan.notice.filter(|_| news || !plan.lost) {
            notice.tell(&self.recorder, &key.cluster, &*claim);
        }
        Ok(())
    }

    async fn settle_volume(
        &self,
        client: &Client,
        key: &ObjectKey,
        mut volume: Arc<PersistentVolume>,
    ) -> Result<(), ClientError> {
        let claim = self.claim_on(client, key, &volume).await?;
        let plan = volume::plan(&volume, claim.as_deref());
        if let Some(patch) = volume::patch(&volume, &plan) {
            let Some(changed) = change(client, &self.volumes, &*volume, patch).await? else { return Ok(()) };
            volume = Arc::new(changed);
        }
        let status = volume::status(&volume, &plan, jiff::Timestamp::now());
        if volume.status.as_ref() != Some(&status) {
            let updated = PersistentVolume { status: Some(status), ..PersistentVolume::clone(&volume) };
            if !write_status(client, &self.volumes, &updated).await? {
                return Ok(());
            }
            if let Some(notice) = plan.notice {
                notice.tell(&self.recorder, &key.cluster, &*volume);
            }
            // What was written brings the volume back.
            return Ok(());
        }
        if !is_kept(&volume)
            && let Some(finalizers) = without_finalizer(&volume.metadata, VOLUME_FINALIZER)
        {
            release(client, &self.volumes, &*volume, finalizers).await?;
        }
        Ok(())
    }

    /// The claim that a volume is bound to, if it exists.
    async fn claim_on(
        &self,
        client: &Client,
        key: &ObjectKey,
        volume: &PersistentVolume,
    ) -> Result<Option<Arc<PersistentVolumeClaim>>, ClientError> {
        let bound = volume::claimant(volume);
        let Some(claim) = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) else { return Ok(None) };
        let (namespace, claim) = (claim.namespace.as_deref().unwrap_or_default(), claim.name.as_deref());
        let Some(claim) = claim.filter(|_| !bound.is_empty()) else { return Ok(None) };
        let is_it = |claim: &PersistentVolumeClaim| uid(&claim.metadata) == bound;
        let known = self.claims.get(&ObjectKey::new(key.cluster.clone(), namespace, claim));
        if let Some(known) = known.filter(|known| is_it(known)) {
            return Ok(Some(known));
        }
        let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
        if matches!(phase, Some("Released" | "Failed")) {
            return Ok(None);
        }
        // Who made the volume may know of a claim that has not been told of yet; data depends on it.
        let live: Option<PersistentVolumeClaim> = client.get(namespace, claim).await?;
        Ok(live.filter(is_it).map(Arc::new))
    }

    /// Lets a claim go that is being deleted, once no Pod uses it.
    async fn let_claim_go(
        &self,
        client: &Client,
        key: &ObjectKey,
        claim: &PersistentVolumeClaim,
    ) -> Result<(), ClientError> {
        let Some(finalizers) = without_finalizer(&claim.metadata, CLAIM_FINALIZER) else { return Ok(()) };
        let known = self.pods.indexed(USED_CLAIMS, &key.cluster, &format!("{}/{}", key.namespace, key.name));
        if known.iter().any(|(_, pod)| keeps_claim(pod, &key.name)) {
            return Ok(());
        }
        // The scheduler may have found a node for a Pod just now.
        let live: Vec<Pod> = client.list(&key.namespace, &ListOptions::default()).await?;
        if live.iter().any(|pod| keeps_claim(pod, &key.name)) {
            return Ok(());
        }
        release(client, &self.claims, claim, finalizers).await
    }
}

async fn release<K: ApiResource>(
    client: &Client,
    store: &Store<K>,
    object: &K,
    finalizers: Vec<String>,
) -> Result<(), ClientError> {
    change(client, store, object, json!({"metadata": {"finalizers": finalizers}})).await.map(drop)
}

/// The newest of the classes that are marked, of equals the first by name.
fn default_class(classes: &[Arc<StorageClass>]) -> Option<String> {
    let marked = classes
        .iter()
        .filter(|class| DEFAULT_CLASS.iter().any(|mark| annotation(&class.metadata, mark) == Some("true")));
    let newest = marked.min_by_key(|class| {
        let created = class.metadata.creation_timestamp.as_ref().map(|time| time.0);
        (std::cmp::Reverse(created), name(&class.metadata).to_owned())
    });
    newest.and_then(|class| class.metadata.name.clone())
}
