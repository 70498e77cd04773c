//! The methods that create, list and revoke registry tokens.

use crate::auth::Caller;
use crate::members::rights::{self, Reach};
use crate::methods::{Call, datetime, omit_nulls};
use crate::sessions::Session;
use crate::sessions::registry_tokens::{Scope, SharedRegistry};
use crate::{CliHint as _, Error, ErrorKind, Result};
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use serde_json::{Value, json};

const MIN_TTL_SECS: i64 = 60;
const MAX_TTL_SECS: i64 = 366 * 86_400;
const DEFAULT_TTL_SECS: i64 = 90 * 86_400;
/// Any application that the user has authorized may be able to obtain service tokens, which are valid only briefly.
const MAX_TTL_WITHOUT_SESSION_SECS: i64 = 86_400;
const MAX_NAME_BYTES: usize = 64;
/// The length of the prefix of a token's hash that identifies it to its owner.
const ID_DIGITS: usize = 16;

/// `createRegistryToken`.
pub(crate) async fn create(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Request {
        name: String,
        #[serde(default)]
        pull_only: bool,
        ttl_seconds: Option<i64>,
        #[serde(default)]
        ends_with_session: bool,
    }
    let Request { name, pull_only, ttl_seconds, ends_with_session } = input.parse()?;
    check_name(&name)?;
    let mut expires_at = expiry(&caller, ttl_seconds)?;
    let mut scope = Scope { name, pull_only, session_id: None, shared: shared_registry(&caller).await? };
    if ends_with_session {
        let session = caller.session.as_ref();
        let session = session.ok_or_else(|| Error::invalid("endsWithSession needs a session, not a service token"))?;
        expires_at = expires_at.min(session.expires_at);
        scope.session_id = Some(session.id().to_owned());
    } else if !pull_only {
        caller.gateway.check_token_is_confined(&caller.account.did)?;
    }
    let (gateway, account) = (&caller.gateway, &caller.account);
    let _lock = gateway.lock_account(&account.did).await;
    // A sign-out may have finished while this call waited.
    caller.revalidate().await?;
    let limit = gateway.options.limits.registry_tokens_per_account;
    let (secret, token) = gateway.sessions.create_registry_token(account, scope, expires_at, limit).await?;
    tracing::info!(did = %account.did, id = public_id(&token), "created a registry token");
    let mut output = describe(&token);
    output["token"] = secret.expose().into();
    output["registry"] = gateway.registry_host().into();
    Ok(output)
}

/// Returns the registry of another account, if the request has selected one.
async fn shared_registry(caller: &Caller) -> Result<Option<SharedRegistry>> {
    let Some(owner) = caller.selected.clone() else { return Ok(None) };
    let (_, membership) = caller.gateway.membership(&owner, &caller.account.did).await?;
    rights::check_route(&membership, Reach::Registry)?;
    Ok(Some(SharedRegistry { owner, membership_id: membership.id }))
}

pub(crate) fn check_name(name: &str) -> Result<()> {
    if !(1..=MAX_NAME_BYTES).contains(&name.len()) || name.contains(char::is_control) {
        return Err(Error::invalid(format!("name must have 1 to {MAX_NAME_BYTES} bytes and no control characters")));
    }
    Ok(())
}

/// Returns the expiry of a new token.
pub(crate) fn expiry(caller: &Caller, ttl_seconds: Option<i64>) -> Result<Timestamp> {
    let (max_ttl_seconds, explanation) = match caller.session {
        Some(_) => (MAX_TTL_SECS, "366 days"),
        None => (MAX_TTL_WITHOUT_SESSION_SECS, "a day; a longer lifetime needs a session, not a service token"),
    };
    let ttl_seconds = ttl_seconds.unwrap_or(DEFAULT_TTL_SECS.min(max_ttl_seconds));
    if !(MIN_TTL_SECS..=max_ttl_seconds).contains(&ttl_seconds) {
        let error = Error::invalid(format!("the lifetime must be from {MIN_TTL_SECS} seconds to {explanation}"));
        return Err(error.with_cli_hint(format!(" (ttlSeconds must be from {MIN_TTL_SECS} to {max_ttl_seconds})")));
    }
    Ok(Timestamp::now() + SignedDuration::from_secs(ttl_seconds))
}

/// `listRegistryTokens`.
pub(crate) async fn list(Call { caller, .. }: Call) -> Result<Value> {
    let sessions = &caller.gateway.sessions;
    let memberships = sessions.memberships_of(&caller.account.did).await?;
    let is_member = |shared: &SharedRegistry| memberships.iter().any(|current| current.id == shared.membership_id);
    let mut tokens = sessions.registry_tokens(&caller.account.did).await?;
    tokens.retain(|token| {
        let shared = token.registry.as_ref().and_then(|scope| scope.shared.as_ref());
        token.is_valid_for(&caller.account) && shared.is_none_or(is_member)
    });
    tokens.sort_by_key(|token| token.created_at);
    Ok(json!({"tokens": tokens.iter().map(describe).collect::<Value>()}))
}

/// `revokeRegistryToken`: deletes a token, and ends its transfers.
pub(crate) async fn revoke(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Revocation {
        id: String,
    }
    let Revocation { id } = input.parse()?;
    let (gateway, did) = (&caller.gateway, &caller.account.did);
    let tokens = gateway.sessions.registry_tokens(did).await?;
    let token = tokens.iter().find(|token| public_id(token) == id);
    let token = token.ok_or_else(|| ErrorKind::NotFound.with("this account has no registry token with this ID"))?;
    gateway.sessions.delete(token).await?;
    gateway.sign_outs.acquire(did.clone()).value().notify_waiters();
    tracing::info!(%did, id, "revoked a registry token");
    Ok(json!({}))
}

/// Deletes the account's tokens, except those that end with the caller's session, and ends their transfers. Returns how
/// many were valid. The account's lock must be held.
pub(crate) async fn revoke_others(caller: &Caller) -> Result<usize> {
    let Caller { gateway, account, session, .. } = caller;
    let own_session = session.as_ref().map(Session::id);
    let mut revoked = 0;
    for token in gateway.sessions.registry_tokens(&account.did).await? {
        let token_session = token.registry.as_ref().and_then(|scope| scope.session_id.as_deref());
        if own_session.is_some() && token_session == own_session {
            continue;
        }
        gateway.sessions.delete(&token).await?;
        revoked += usize::from(token.is_valid_for(account));
    }
    gateway.sign_outs.acquire(account.did.clone()).value().notify_waiters();
    tracing::info!(did = %account.did, revoked, "revoked the registry tokens");
    Ok(revoked)
}

pub(crate) fn public_id(token: &Session) -> &str {
    token.id().get(..ID_DIGITS).unwrap_or_default()
}

fn describe(token: &Session) -> Value {
    let scope = token.registry.clone().unwrap_or_default();
    omit_nulls(json!({
        "id": public_id(token),
        "name": scope.name,
        "pullOnly": scope.pull_only,
        "endsWithSession": scope.session_id.is_some(),
        "createdAt": datetime(token.created_at),
        "expiresAt": datetime(token.expires_at),
        "account": scope.shared.map(|shared| shared.owner),
    }))
}
