//! Reads and writes one AtprotoRecord, AtprotoRecordWatch or EventSource.

use super::Key;
use super::types::{Spec, Status};
use crate::status::{Problem, set_condition};
use controller_runtime::{ApiKind, BoxError, Client, ClientError, Patch};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{ClusterResourceScope, Metadata, Resource};
use serde::{Deserialize, Serialize};
use serde_json::json;

const FINALIZER: &str = "socialweb.computer/record";

/// An object without its status, as the informers cache it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Cached<S> {
    metadata: ObjectMeta,
    pub(super) spec: S,
}

impl<S: Spec> Cached<S> {
    pub(super) fn key(&self, account: &str) -> Key {
        Key { account: account.into(), kind: S::KIND, name: self.metadata.name.as_deref().unwrap_or_default().into() }
    }

    /// Returns the metadata that a reconcile depends on.
    pub(super) fn inputs(&self) -> impl PartialEq {
        let ObjectMeta { uid, generation, finalizers, deletion_timestamp, .. } = &self.metadata;
        (uid, generation, finalizers, deletion_timestamp)
    }
}

impl<S: Spec> Resource for Cached<S> {
    const API_VERSION: &'static str = api::API_VERSION;
    const GROUP: &'static str = api::GROUP;
    const KIND: &'static str = S::KIND;
    const VERSION: &'static str = api::VERSION;
    const URL_PATH_SEGMENT: &'static str = S::PLURAL;
    type Scope = ClusterResourceScope;
}

impl<S: Spec> Metadata for Cached<S> {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

/// An object from the API server, with the status that a reconcile is computing.
pub(super) struct Object<S: Spec> {
    client: Client,
    pub(super) key: Key,
    pub(super) metadata: ObjectMeta,
    pub(super) spec: S,
    pub(super) status: Status<S::Observed>,
    stored_status: Status<S::Observed>,
}

impl<S: Spec> Object<S> {
    fn kind() -> ApiKind {
        ApiKind::of::<Cached<S>>()
    }

    pub(super) async fn get(client: &Client, key: &Key) -> Result<Option<Self>, BoxError> {
        let client = client.cluster(key.account.clone());
        let Some(object) = client.dynamic(Self::kind()).get("", &key.name).await? else { return Ok(None) };
        let Cached { metadata, spec } = Cached::<S>::deserialize(&object)?;
        let status = Option::<Status<S::Observed>>::deserialize(&object["status"])?.unwrap_or_default();
        Ok(Some(Self { client, key: key.clone(), metadata, spec, stored_status: status.clone(), status }))
    }

    /// Stores the status, with a Ready condition that is true unless there is a `problem`.
    pub(super) async fn report(&mut self, problem: Option<&Problem>) -> Result<(), ClientError> {
        self.status.observed_generation = self.metadata.generation;
        self.status.message = problem.map(|problem| problem.message.clone());
        set_condition(&mut self.status.conditions, "Ready", problem, Timestamp::now());
        // `kubectl wait` then ignores the condition of an earlier spec.
        for condition in &mut self.status.conditions {
            condition.observed_generation = self.metadata.generation;
        }
        self.save_status().await
    }

    /// Stores the status if it has changed. Fails on another object of the same name.
    pub(super) async fn save_status(&mut self) -> Result<(), ClientError> {
        if self.status == self.stored_status {
            return Ok(());
        }
        let operations = [
            json!({"op": "test", "path": "/metadata/uid", "value": self.metadata.uid}),
            json!({"op": "add", "path": "/status", "value": self.status}),
        ];
        let patch = Patch::Json(operations.into_iter().collect());
        self.client.dynamic(Self::kind()).patch_subresource("", &self.key.name, "status", &patch).await?;
        self.stored_status = self.status.clone();
        Ok(())
    }

    pub(super) fn has_finalizer(&self) -> bool {
        self.metadata.finalizers.iter().flatten().any(|name| name == FINALIZER)
    }

    pub(super) async fn add_finalizer(&self) -> Result<(), ClientError> {
        if self.has_finalizer() {
            return Ok(());
        }
        self.set_finalizers(self.other_finalizers().chain([FINALIZER]).collect()).await
    }

    pub(super) async fn remove_finalizer(&self) -> Result<(), ClientError> {
        self.set_finalizers(self.other_finalizers().collect()).await
    }

    fn other_finalizers(&self) -> impl Iterator<Item = &str> {
        self.metadata.finalizers.iter().flatten().map(String::as_str).filter(|name| *name != FINALIZER)
    }

    /// Fails if the object has changed since it was read.
    async fn set_finalizers(&self, finalizers: Vec<&str>) -> Result<(), ClientError> {
        let patch = json!({"metadata": {"resourceVersion": self.metadata.resource_version, "finalizers": finalizers}});
        self.client.dynamic(Self::kind()).patch("", &self.key.name, &Patch::Merge(patch)).await.map(drop)
    }
}
