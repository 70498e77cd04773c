//! Changes the access settings of a cluster, through the local server's API or a gateway.

use crate::commands::cluster::Backend;
use crate::remote::{Session, gateway_nsid};
use anyhow::{Result, ensure};
use api::Cluster;
use api::access::{Credential, CredentialKind};
use atproto::xrpc::Call;
use deploy::access::{Change, CreatedCredential, NewCredential, Summary};
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// A gateway's visit tokens have this lifetime too.
pub(super) const VISIT_TOKEN_LIFETIME_SECS: u32 = 6 * 3600;

/// A value for the header [`api::access::SECRET_HEADER`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct VisitToken {
    pub(crate) token: String,
    expires_at: Option<Timestamp>,
    /// The ID of the header secret that replaces a visit token on the local server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<String>,
}

pub(super) async fn update(backend: &Backend, cluster: &Cluster, change: &Change) -> Result<Summary> {
    match backend {
        Backend::Local(root) => Ok(Summary::of(&deploy::access::update(root, cluster, change).await?)?),
        Backend::Gateway(session) => procedure(session, "updateClusterAccess", cluster, json!(change)).await,
    }
}

pub(super) async fn create_credential(
    backend: &Backend,
    cluster: &Cluster,
    new: &NewCredential,
) -> Result<CreatedCredential> {
    match backend {
        Backend::Local(root) => {
            let mut new = new.clone();
            if !cluster.is_private() && cluster.is_running() {
                let client = backend.open_local(cluster.metadata.name.as_deref().unwrap_or_default(), cluster).await?;
                new.has_private_routes = deploy::has_private_routes(&client).await?;
            }
            Ok(deploy::access::create_credential(root, cluster, &new).await?)
        }
        Backend::Gateway(session) => procedure(session, "createAccessCredential", cluster, json!(new)).await,
    }
}

pub(crate) async fn revoke_credential(backend: &Backend, cluster: &Cluster, id: &str) -> Result<()> {
    match backend {
        Backend::Local(root) => {
            let has_id = |credential: &Credential| credential.id == id;
            let count = deploy::access::revoke_credentials(root, cluster, &has_id).await?;
            ensure!(count > 0, "the cluster has no share link or header secret with this ID");
            Ok(())
        }
        Backend::Gateway(session) => {
            procedure::<Value>(session, "revokeAccessCredential", cluster, json!({"id": id})).await.map(drop)
        }
    }
}

/// Only a gateway signs visit tokens. The local server gets a header secret that expires after `local_lifetime_secs`.
pub(crate) async fn visit_token(backend: &Backend, cluster: &Cluster, local_lifetime_secs: u32) -> Result<VisitToken> {
    if let Backend::Gateway(session) = backend {
        return procedure(session, "createVisitToken", cluster, json!({})).await;
    }
    let new = super::new_credential(CredentialKind::Secret, "visit token".to_owned(), Some(local_lifetime_secs));
    let CreatedCredential { credential, token, .. } = create_credential(backend, cluster, &new).await?;
    Ok(VisitToken { token, expires_at: credential.expires_at, id: Some(credential.id) })
}

async fn procedure<T: DeserializeOwned>(
    session: &Session,
    method: &str,
    cluster: &Cluster,
    mut input: Value,
) -> Result<T> {
    input["cluster"] = json!(cluster.metadata.name);
    session.call(&Call::procedure(&gateway_nsid(method)).json(&input)).await
}
