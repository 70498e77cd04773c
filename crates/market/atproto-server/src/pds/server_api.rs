//! The `com.atproto.server` and `com.atproto.identity` methods for registration, password sessions and handles.

use super::accounts::StoredAccount;
use super::auth::{self, Caller};
use super::rate_limits::Subject;
use super::sessions::{Grant, Tokens};
use super::{Pds, PdsState};
use crate::error::{Error, Result};
use crate::web::{Input, JsonResult, Params};
use atproto::oauth::scope::Permission;
use atproto::service_auth::Claims;
use atproto::{Did, Handle, Nsid, Secret, jwt};
use axum::Json;
use axum::extract::ConnectInfo;
use axum::http::{HeaderMap, StatusCode};
use serde::Deserialize;
use serde_json::json;
use std::net::SocketAddr;
use std::time::Duration;

/// Self-registered handles must be under this reserved domain, because the PDS does not verify domain ownership.
const USER_DOMAIN: &str = ".test";
/// The default lifetime of a JWT for another service. Also the maximum if the JWT is not limited to one method (`lxm`).
const DEFAULT_SERVICE_TOKEN_SECS: i64 = 60;
const MAX_SERVICE_TOKEN_SECS: i64 = 3600;

pub(super) async fn describe_server(pds: PdsState) -> JsonResult {
    let host = pds.url.authority().replace(':', "%3A").replace('[', "%5B").replace(']', "%5D");
    Ok(Json(json!({"did": format!("did:web:{host}"), "availableUserDomains": [USER_DOMAIN]})))
}

#[derive(Deserialize)]
pub(super) struct HandleParam {
    handle: Handle,
}

pub(super) async fn resolve_handle(pds: PdsState, Params(params): Params<HandleParam>) -> JsonResult {
    let account = StoredAccount::find(&pds.db, &params.handle.into()).await?;
    let account =
        account.ok_or_else(|| Error::bad_request("HandleNotFound", "no account on this server has that handle"))?;
    Ok(Json(json!({"did": account.did})))
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CreateAccount {
    handle: Handle,
    password: Secret,
    did: Option<String>,
    recovery_key: Option<String>,
}

pub(super) async fn create_account(pds: PdsState, Input(input): Input<CreateAccount>) -> JsonResult {
    if !pds.options.open_registration {
        return Err(Error::new(
            StatusCode::FORBIDDEN,
            "Forbidden",
            "registration is closed; ask the operator for an account",
        ));
    }
    if input.did.is_some() || input.recovery_key.is_some() {
        return Err(Error::invalid("this server does not support the did and recoveryKey fields"));
    }
    if !input.handle.as_str().ends_with(USER_DOMAIN) {
        return Err(Error::bad_request("UnsupportedDomain", format!("the handle must end in {USER_DOMAIN}")));
    }
    let did = pds.create_account(&input.handle, input.password).await?;
    start_session(&pds, did.ok_or_else(|| Error::bad_request("HandleNotAvailable", "the handle is taken"))?).await
}

#[derive(Deserialize)]
pub(super) struct CreateSession {
    identifier: String,
    password: Secret,
}

pub(super) async fn create_session(
    pds: PdsState,
    ConnectInfo(client): ConnectInfo<SocketAddr>,
    Input(input): Input<CreateSession>,
) -> JsonResult {
    pds.rate_limits.consume(Subject::sign_ins(&input.identifier, client), 1)?;
    start_session(&pds, pds.check_password(&input.identifier, input.password).await?.did).await
}

pub(super) async fn refresh_session(pds: PdsState, headers: HeaderMap) -> JsonResult {
    let tokens = pds.refresh_session(auth::token(&headers, "Bearer")?, None).await?;
    session_output(&pds, tokens.ok_or_else(auth::expired_token)?).await
}

pub(super) async fn delete_session(pds: PdsState, headers: HeaderMap) -> Result<()> {
    pds.revoke_token(auth::token(&headers, "Bearer")?).await
}

pub(super) async fn get_session(caller: Caller) -> JsonResult {
    Ok(Json(json!({"did": caller.did, "handle": caller.handle, "active": true})))
}

async fn start_session(pds: &Pds, did: Did) -> JsonResult {
    // `transition:generic` is the scope that grants every permission.
    let grant = Grant { did, scope: "atproto transition:generic".into(), client: None };
    session_output(pds, pds.create_session(&atproto::random_token(), grant).await?).await
}

async fn session_output(pds: &Pds, tokens: Tokens) -> JsonResult {
    let account = pds.account(&tokens.grant.did.into()).await?;
    Ok(Json(json!({
        "did": account.did,
        "handle": account.handle,
        "active": true,
        "accessJwt": tokens.access,
        "refreshJwt": tokens.refresh,
    })))
}

#[derive(Deserialize)]
pub(super) struct ServiceAuthParams {
    aud: String,
    lxm: Option<Nsid>,
    exp: Option<i64>,
}

/// Signs a JWT with the caller's key, with which they can call the method `lxm` of the service `aud`.
pub(super) async fn get_service_auth(
    pds: PdsState,
    caller: Caller,
    Params(params): Params<ServiceAuthParams>,
) -> JsonResult {
    params.aud.split('#').next().unwrap_or_default().parse::<Did>()?;
    let method = params.lxm.as_ref().map_or("*", Nsid::as_str);
    caller.require(Permission::Rpc { method, audience: &params.aud })?;
    let now = jwt::now();
    let exp = params.exp.unwrap_or(now + DEFAULT_SERVICE_TOKEN_SECS);
    let max_secs = if params.lxm.is_some() { MAX_SERVICE_TOKEN_SECS } else { DEFAULT_SERVICE_TOKEN_SECS };
    if !(now..=now + max_secs).contains(&exp) {
        return Err(Error::bad_request("BadExpiration", format!("exp must be within the next {max_secs} seconds")));
    }
    let key = pds.credentials(&caller.did).await?.signing_key;
    let claims = Claims::new(caller.did, &params.aud, method, Duration::ZERO);
    let token = Claims { exp, lxm: params.lxm.map(String::from), ..claims }.sign(&key);
    Ok(Json(json!({"token": token})))
}
