//! The methods that describe the caller's account and sign it out.
//!
//! Each function handles one method of the gateway's HTTP API. An account is identified by its owner's DID (AT Protocol
//! user ID).

use super::{Call, datetime, kubeconfigs, omit_nulls};
use crate::auth::Caller;
use crate::cluster::{ClusterName, name_of};
use crate::registry::tokens;
use crate::sessions::Session;
use crate::{ErrorKind, Result};
use api::account::{AccountUsage, Denial, MemoryUsage, Month, Resources};
use atproto::Did;
use serde::Deserialize;
use serde_json::{Value, json};

/// `getSession`.
pub(crate) async fn get_session(Call { caller, .. }: Call) -> Result<Value> {
    let (limits, usage) = read_amounts(&caller).await?;
    let is_operator = caller.session.as_ref().is_some_and(Session::is_sign_in)
        && caller.gateway.is_operator(&caller.account.did, caller.account.handle.as_ref()).await;
    let market = caller.gateway.describe_renting(&caller.account.did).await;
    let has_backups = caller.gateway.options.transfers.as_ref().is_some_and(|transfers| transfers.has_backups());
    let mut deleted_clusters = 0;
    if let Some(transfers) = &caller.gateway.options.transfers {
        // A failing disk must not prevent a sign-in.
        deleted_clusters = transfers.list_deleted(&caller.account, None).await.map_or(0, |listed| listed.len());
    }
    let expires_at = caller.session_end().await?;
    let ssh = if caller.account.did.is_atproto_account() { caller.gateway.options.ssh.as_ref() } else { None };
    Ok(omit_nulls(json!({
        "did": caller.account.did,
        "handle": caller.account.handle,
        "name": caller.name,
        "expiresAt": expires_at.map(datetime),
        "market": market,
        "ssh": ssh.map(|ssh| ssh.describe()),
        "backups": has_backups.then_some(true),
        "deletedClusters": (deleted_clusters > 0).then_some(deleted_clusters),
        "operator": is_operator.then_some(true),
        "limits": limits,
        "usage": usage,
    })))
}

/// `getUsage`.
pub(crate) async fn get_usage(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Query {
        month: Option<Month>,
    }
    let current_month = Month::of(jiff::Timestamp::now());
    let month = input.parse::<Query>()?.month.unwrap_or(current_month);
    let control_plane = &caller.gateway.control_plane;
    let usage = control_plane.monthly_usage(&caller.account, month).await?;
    let mut output = json!({"month": month, "nodes": usage.nodes, "clusters": usage.clusters});
    if month == current_month {
        output["limits"] = json!(control_plane.monthly_limits(&caller.account).await?);
    }
    // `getSession` describes only the caller's own account.
    if caller.member.is_some() {
        let (limits, usage) = read_amounts(&caller).await?;
        output["quota"] = json!({"limits": limits, "usage": usage});
    }
    Ok(output)
}

async fn read_amounts(caller: &Caller) -> Result<(Value, Value)> {
    let control_plane = &caller.gateway.control_plane;
    let quota = control_plane.usage(&caller.account).await?;
    if caller.account.did.is_operator() {
        let Resources { clusters, nodes, volume_bytes, .. } = quota.usage;
        return Ok((json!({}), json!({"clusters": clusters, "nodes": nodes, "volumeBytes": volume_bytes})));
    }
    Ok(amounts(quota, control_plane.memory(&caller.account).await?))
}

/// Returns an account's limits and its usage.
pub(super) fn amounts(quota: AccountUsage, memory: Option<MemoryUsage>) -> (Value, Value) {
    let (mut limits, mut usage) = (resources(quota.limits), resources(quota.usage));
    if let Some(memory) = memory {
        (limits["memoryBytes"], usage["memoryBytes"]) = (memory.limit.into(), memory.used.into());
    }
    (limits, usage)
}

fn resources(amounts: Resources) -> Value {
    json!({"clusters": amounts.clusters, "nodes": amounts.nodes, "volumeBytes": amounts.volume_bytes, "apiBytes": amounts.stored_bytes})
}

/// `deleteSession`: signs the caller out.
pub(crate) async fn delete_session(Call { caller, .. }: Call) -> Result<Value> {
    if caller.uses_socket() {
        return Err(ErrorKind::Forbidden.with("the server's own host needs no sign-in, so it cannot be signed out"));
    }
    let _lock = caller.gateway.lock_account(&caller.account.did).await;
    end_sessions(&caller, caller.session.as_slice()).await
}

/// `deleteOtherSessions`: signs out the account's other browsers and CLIs, for example on a lost device.
pub(crate) async fn delete_other_sessions(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Request {
        #[serde(default)]
        revoke_registry_tokens: bool,
    }
    let Request { revoke_registry_tokens } = input.parse()?;
    let _lock = caller.gateway.lock_account(&caller.account.did).await;
    // The tokens are first, so that the count includes those that would end with their sessions.
    let revoked_tokens = if revoke_registry_tokens { Some(tokens::revoke_others(&caller).await?) } else { None };
    let mut sessions = caller.gateway.sessions.list(&caller.account.did).await?;
    sessions.retain(|session| caller.session.as_ref().is_none_or(|own| own.id() != session.id()));
    let mut output = end_sessions(&caller, &sessions).await?;
    if let Some(count) = revoked_tokens {
        output["revokedRegistryTokens"] = count.into();
    }
    Ok(output)
}

/// Revokes the kubeconfigs that the sessions requested. Each session is deleted afterwards, so that the client can
/// retry after a failure. The account's lock must be held.
async fn end_sessions(caller: &Caller, sessions: &[Session]) -> Result<Value> {
    let (gateway, did) = (&caller.gateway, &caller.account.did);
    let mut revoked = 0;
    for session in sessions {
        for cluster in caller.clusters().await? {
            revoked += kubeconfigs::revoke_all(caller, &cluster, Some(session)).await?;
        }
        revoked += gateway.control_plane.revoke_workspace_kubeconfigs(&caller.account, session.id()).await?;
        revoked += gateway.revoke_shared_kubeconfigs(did, Some(session.id())).await?;
        gateway.sessions.delete(session).await?;
        gateway.finish_sign_out(did).await?;
    }
    tracing::info!(%did, sessions = sessions.len(), revoked, "signed out");
    Ok(json!({"revokedKubeconfigs": revoked}))
}

/// `revokeIdentity`: revokes all of the caller's sessions and kubeconfigs, and blocks the account until they sign in
/// again in a browser. Its members and tokens then work again. `name` only selects the cluster that the response
/// lists. The operator account is not blocked.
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
