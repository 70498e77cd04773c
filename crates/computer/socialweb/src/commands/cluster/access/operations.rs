//! Calls the methods that change the access settings of a cluster.

use crate::commands::cluster::Backend;
use crate::remote::gateway_nsid;
use anyhow::Result;
use api::Cluster;
use atproto::xrpc::Call;
use deploy::access::{Change, CreatedCredential, NewCredential, Summary};
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// A value for the header [`api::access::SECRET_HEADER`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct VisitToken {
    pub(crate) token: String,
    expires_at: Option<Timestamp>,
}

pub(super) async fn update(backend: &Backend, cluster: &Cluster, change: &Change) -> Result<Summary> {
    procedure(backend, "updateClusterAccess", cluster, json!(change)).await
}

pub(super) async fn create_credential(
    backend: &Backend,
    cluster: &Cluster,
    new: &NewCredential,
) -> Result<CreatedCredential> {
    procedure(backend, "createAccessCredential", cluster, json!(new)).await
}

pub(super) async fn revoke_credential(backend: &Backend, cluster: &Cluster, id: &str) -> Result<()> {
    procedure::<Value>(backend, "revokeAccessCredential", cluster, json!({"id": id})).await.map(drop)
}

pub(crate) async fn visit_token(backend: &Backend, cluster: &Cluster) -> Result<VisitToken> {
    procedure(backend, "createVisitToken", cluster, json!({})).await
}

async fn procedure<T: DeserializeOwned>(
    backend: &Backend,
    method: &str,
    cluster: &Cluster,
    mut input: Value,
) -> Result<T> {
    input["cluster"] = json!(cluster.metadata.name);
    backend.session.call(&Call::procedure(&gateway_nsid(method)).json(&input)).await
}
