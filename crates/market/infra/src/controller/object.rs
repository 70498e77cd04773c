//! Reads and writes one Infra, EphemeralInfra or ComputeContract.
//!
//! A reconcile reads the object from the API server, because a stale status could make it rent a second VM.

use super::watched::Summary;
use crate::IMPORTED_ANNOTATION;
use crate::compute_contract::{ComputeContractSpec, ComputeContractStatus};
use crate::declaration::Declaration;
use crate::kinds::Kind;
use crate::nodes::ClusterRef;
use crate::secrets::ContractSecrets;
use crate::status::Status;
use crate::sync::Mode;
use controller_runtime::{BoxError, Client, ClientError, DeleteOptions, ListOptions, Patch};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const FINALIZER: &str = "socialweb.computer/infra";

/// An Infra or EphemeralInfra, as the API serves it.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Manifest {
    #[serde(default)]
    api_version: String,
    #[serde(default)]
    kind: String,
    metadata: ObjectMeta,
    spec: Spec,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<Status>,
}

#[derive(Serialize, Deserialize)]
struct Spec {
    #[serde(flatten)]
    declaration: Declaration,
    #[serde(skip_serializing_if = "Option::is_none")]
    sync: Option<Mode>,
    #[serde(skip_serializing_if = "Option::is_none")]
    secrets: Option<Vec<ContractSecrets>>,
}

impl Manifest {
    fn of_compute_contract(object: &Value, name: &str) -> Result<Self, BoxError> {
        let spec = ComputeContractSpec::deserialize(&object["spec"])?;
        let status = Option::<ComputeContractStatus>::deserialize(&object["status"])?;
        Ok(Self {
            api_version: api::API_VERSION.into(),
            kind: Kind::ComputeContract.to_string(),
            metadata: ObjectMeta::deserialize(&object["metadata"])?,
            spec: Spec { declaration: spec.declaration(name), sync: None, secrets: Some(spec.secrets(name)) },
            status: status.map(|status| status.into_status(name)),
        })
    }
}

/// An object, with the status that a reconcile is computing.
pub(super) struct Object {
    client: Client,
    pub(super) kind: Kind,
    pub(super) metadata: ObjectMeta,
    pub(super) mode: Mode,
    pub(super) declaration: Declaration,
    pub(super) secrets: Vec<ContractSecrets>,
    pub(super) cluster_ref: Option<ClusterRef>,
    pub(super) status: Status,
    stored_status: Value,
}

/// Lists the objects of a kind in the client's workspace. A deleted workspace has none.
pub(super) async fn list(client: &Client, kind: Kind) -> Result<Vec<Summary>, ClientError> {
    match client.dynamic(kind.api_kind()).list("", &ListOptions::default()).await {
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        result => result?.iter().map(|object| Summary::deserialize(object).map_err(ClientError::Encode)).collect(),
    }
}

/// Returns the manifest of a new object for the record with the key `rkey`.
pub(super) fn imported(kind: Kind, name: String, rkey: &str, declaration: Declaration) -> Value {
    let annotations = [(IMPORTED_ANNOTATION.into(), rkey.into())].into();
    json!(Manifest {
        api_version: api::API_VERSION.into(),
        kind: kind.to_string(),
        metadata: ObjectMeta { name: Some(name), annotations: Some(annotations), ..ObjectMeta::default() },
        spec: Spec { declaration, sync: None, secrets: None },
        status: None,
    })
}

impl Object {
    pub(super) async fn get(client: Client, kind: Kind, name: &str) -> Result<Option<Self>, BoxError> {
        let Some(object) = client.dynamic(kind.api_kind()).get("", name).await? else { return Ok(None) };
        let Manifest { metadata, spec, status, .. } = match kind {
            Kind::ComputeContract => Manifest::of_compute_contract(&object, name)?,
            Kind::Infra | Kind::EphemeralInfra => Manifest::deserialize(&object)?,
        };
        let secrets = spec.secrets.unwrap_or_default();
        let cluster_ref = Option::<ClusterRef>::deserialize(&object["spec"]["clusterRef"])?;
        // An application that may write the record could otherwise choose the bidder, or add its own SSH key.
        let may_follow_record = secrets.is_empty() && cluster_ref.is_none();
        let mode = if may_follow_record { spec.sync.unwrap_or_default() } else { Mode::Publish };
        Ok(Some(Self {
            client,
            kind,
            metadata,
            mode,
            secrets,
            cluster_ref,
            declaration: spec.declaration,
            status: status.unwrap_or_default(),
            stored_status: object["status"].clone(),
        }))
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    pub(super) fn name(&self) -> &str {
        self.metadata.name.as_deref().unwrap_or_default()
    }

    pub(super) fn uid(&self) -> &str {
        self.metadata.uid.as_deref().unwrap_or_default()
    }

    pub(super) fn annotation(&self, key: &str) -> Option<&str> {
        self.metadata.annotations.as_ref()?.get(key).map(String::as_str)
    }

    /// Returns the key of the record from which the object was created, if it was.
    pub(super) fn imported_from(&self) -> Option<&str> {
        self.annotation(IMPORTED_ANNOTATION)
    }

    pub(super) fn created_at(&self) -> Timestamp {
        self.metadata.creation_timestamp.as_ref().map_or_else(Timestamp::now, |time| time.0)
    }

    pub(super) fn deleted_at(&self) -> Option<Timestamp> {
        self.metadata.deletion_timestamp.as_ref().map(|time| time.0)
    }

    /// Stores the status if it has changed. Only the controller writes it, so a concurrent edit of the spec is no
    /// conflict.
    pub(super) async fn save_status(&mut self) -> Result<(), ClientError> {
        let status = match self.kind {
            Kind::ComputeContract => json!(ComputeContractStatus::of(&self.status)),
            Kind::Infra | Kind::EphemeralInfra => json!(self.status),
        };
        if self.stored_status != status {
            let patch = self.json_patch([json!({"op": "add", "path": "/status", "value": status})]);
            self.client.dynamic(self.kind.api_kind()).patch_subresource("", self.name(), "status", &patch).await?;
            self.stored_status = status;
        }
        Ok(())
    }

    /// Replaces the spec of an object without secrets. Fails if the spec has changed since it was read.
    pub(super) async fn set_declaration(&mut self, declaration: Declaration) -> Result<(), ClientError> {
        let spec = Spec { declaration, sync: Some(self.mode), secrets: None };
        let is_unchanged = json!({"op": "test", "path": "/metadata/generation", "value": self.metadata.generation});
        let updated = self.patch([is_unchanged, json!({"op": "replace", "path": "/spec", "value": spec})]).await?;
        self.declaration = spec.declaration;
        self.metadata.generation = updated["metadata"]["generation"].as_i64();
        Ok(())
    }

    pub(super) async fn remove_annotation(&self, key: &str) -> Result<(), ClientError> {
        let path = format!("/metadata/annotations/{}", key.replace('/', "~1"));
        self.patch([json!({"op": "remove", "path": path})]).await.map(drop)
    }

    pub(super) async fn add_finalizer(&mut self) -> Result<(), ClientError> {
        let mut finalizers = self.metadata.finalizers.clone().unwrap_or_default();
        if !finalizers.iter().any(|name| name == FINALIZER) {
            finalizers.push(FINALIZER.into());
            // The precondition protects the finalizers that others add concurrently.
            let metadata = json!({"resourceVersion": self.metadata.resource_version, "finalizers": finalizers});
            let patch = Patch::Merge(json!({"metadata": metadata}));
            self.client.dynamic(self.kind.api_kind()).patch("", self.name(), &patch).await?;
            self.metadata.finalizers = Some(finalizers);
        }
        Ok(())
    }

    pub(super) async fn remove_finalizer(&self) -> Result<(), ClientError> {
        let Some(index) = self.metadata.finalizers.iter().flatten().position(|name| name == FINALIZER) else {
            return Ok(());
        };
        let path = format!("/metadata/finalizers/{index}");
        let operations =
            [json!({"op": "test", "path": path, "value": FINALIZER}), json!({"op": "remove", "path": path})];
        self.patch(operations).await.map(drop)
    }

    pub(super) async fn delete(&self) -> Result<(), ClientError> {
        self.client.dynamic(self.kind.api_kind()).delete("", self.name(), &DeleteOptions::of_uid(self.uid())).await
    }

    async fn patch(&self, operations: impl IntoIterator<Item = Value>) -> Result<Value, ClientError> {
        self.client.dynamic(self.kind.api_kind()).patch("", self.name(), &self.json_patch(operations)).await
    }

    /// Returns a patch that fails on another object of the same name.
    fn json_patch(&self, operations: impl IntoIterator<Item = Value>) -> Patch {
        let is_same_object = json!({"op": "test", "path": "/metadata/uid", "value": self.uid()});
        Patch::Json(std::iter::once(is_same_object).chain(operations).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_ignores_unknown_fields_and_writes_only_those_that_are_set() {
        let spec = json!({"ttlSeconds": 60, "contracts": [{"name": "web", "state": "staged", "cpus": 2}]});
        let mut stored = json!({"metadata": {}, "spec": spec, "status": null, "unknown": 1});
        stored["spec"]["sync"] = json!("Publish");
        stored["spec"]["unknown"] = json!(1);
        let read = Manifest::deserialize(&stored).unwrap();
        assert_eq!((read.spec.sync, read.status), (Some(Mode::Publish), None));

        let metadata = json!({"name": "job", "annotations": {IMPORTED_ANNOTATION: "key"}});
        assert_eq!(
            imported(Kind::EphemeralInfra, "job".into(), "key", read.spec.declaration),
            json!({"apiVersion": api::API_VERSION, "kind": "EphemeralInfra", "metadata": metadata, "spec": spec})
        );
    }
}
