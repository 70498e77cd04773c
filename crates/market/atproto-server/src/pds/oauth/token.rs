//! The token and revocation endpoints. A code or refresh token works only with the `ClientBinding` that it was issued
//! to.

use super::{Form, client};
use crate::error::{Error, Result};
use crate::pds::sessions::{ClientBinding, Grant, Tokens};
use crate::pds::{Pds, PdsState};
use crate::web::JsonResult;
use atproto::sha256_base64url;
use axum::Json;
use axum::http::request::Parts;
use serde_json::json;

fn invalid_grant(message: &str) -> Error {
    Error::bad_request("invalid_grant", message)
}

pub(super) async fn issue(pds: PdsState, parts: Parts, form: Form) -> JsonResult {
    let (_, client) = client::authenticate(&pds, &parts, &form).await?;
    let tokens = match form.required("grant_type")? {
        "authorization_code" => exchange_code(&pds, client, &form).await?,
        "refresh_token" => pds
            .refresh_session(form.required("refresh_token")?, Some(&client))
            .await?
            .ok_or_else(|| invalid_grant("the refresh token is invalid, expired or revoked"))?,
        _ => return Err(Error::bad_request("unsupported_grant_type", "use authorization_code or refresh_token")),
    };
    Ok(Json(json!({
        "token_type": "DPoP",
        "access_token": tokens.access,
        "refresh_token": tokens.refresh,
        "expires_in": pds.options.access_token_lifetime.as_secs(),
        "scope": tokens.grant.scope,
        "sub": tokens.grant.did,
    })))
}

async fn exchange_code(pds: &Pds, client: ClientBinding, form: &Form) -> Result<Tokens> {
    let code = form.required("code")?;
    // Deriving the ID from the code lets a replayed code revoke its session (RFC 6749, section 4.1.2).
    let session_id = sha256_base64url(code);
    let Some((request, did)) = pds.authorizations.redeem(code).await else {
        pds.delete_session(&session_id).await?;
        return Err(invalid_grant("the code is invalid, expired or already used"));
    };
    if request.client != client || form.required("redirect_uri")?.parse() != Ok(request.redirect_uri) {
        return Err(invalid_grant("the code was issued for another client, key or redirect_uri"));
    }
    if sha256_base64url(form.required("code_verifier")?) != request.code_challenge {
        return Err(invalid_grant("code_verifier does not match code_challenge"));
    }
    pds.create_session(&session_id, Grant { did, scope: request.scope, client: Some(client) }).await
}

/// Needs no client authentication, so that a leaked token can be revoked without its keys.
pub(super) async fn revoke(pds: PdsState, form: Form) -> JsonResult {
    pds.revoke_token(form.required("token")?).await?;
    Ok(Json(json!({})))
}
