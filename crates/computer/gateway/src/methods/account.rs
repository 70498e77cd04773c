//! The methods that describe the caller's account and sign it out.
//!
//! Each function handles one method of the gateway's HTTP API. An account is identified by its owner's DID (AT Protocol
//! user ID).

use super::{Call, datetime, kubeconfigs, omit_nulls};
use crate::cluster::{ClusterName, name_of};
use crate::{ErrorKind, Result};
use api::account::{Denial, Resources};
use atproto::Did;
use serde::Deserialize;
use serde_json::{Value, json};

/// `getSession`.
pub(crate) async fn get_session(Call { caller, .. }: Call) -> Result<Value> {
    let quota = caller.gateway.control_plane.usage(&caller.account).await?;
    Ok(omit_nulls(json!({
        "did": caller.account.did,
        "handle": caller.account.handle,
        "expiresAt": caller.session.map(|session| datetime(session.expires_at)),
        "limits": resources(quota.limits),
        "usage": resources(quota.usage),
    })))
}

fn resources(amounts: Resources) -> Value {
    json!({"clusters": amounts.clusters, "nodes": amounts.nodes, "volumeBytes": amounts.volume_bytes, "apiBytes": amounts.stored_bytes})
}

/// `deleteSession`: signs out, and revokes the kubeconfigs that this session requested. The session is deleted last, so
/// that the client can retry after a failure.
pub(crate) async fn delete_session(Call { caller, .. }: Call) -> Result<Value> {
    let (gateway, did) = (&caller.gateway, &caller.account.did);
    let _lock = gateway.lock_account(did).await;
    let mut revoked = 0;
    if let Some(session) = &caller.session {
        for cluster in caller.clusters().await? {
            revoked += kubeconfigs::revoke_all(&caller, &cluster, Some(session)).await?;
        }
        gateway.sessions.delete(session).await?;
        gateway.finish_sign_out(did).await?;
        tracing::info!(%did, revoked, "signed out");
    }
    Ok(json!({"revokedKubeconfigs": revoked}))
}

/// `revokeIdentity`: revokes all of the caller's sessions and kubeconfigs, and blocks the account until they sign in
/// again in a browser. `name` only selects the cluster that the response lists.
pub(crate) async fn revoke_identity(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Revocation {
        did: Option<Did>,
        name: Option<ClusterName>,
    }
    let Revocation { did, name } = input.parse()?;
    if did.is_some_and(|did| did != caller.account.did) {
        return Err(ErrorKind::Forbidden.with("an account can revoke only its own identity"));
    }
    // Revoke before looking up the cluster, so that a wrong `name` cannot leave the credentials valid.
    caller.gateway.revoke_account(&caller.account.did, Denial::User).await?;
    let clusters = match name {
        Some(name) => vec![caller.cluster(&name).await?],
        None => caller.clusters().await?,
    };
    let revoked: Value = clusters.iter().map(|cluster| json!({"name": name_of(cluster), "state": "Revoked"})).collect();
    Ok(json!({"revoked": revoked}))
}
