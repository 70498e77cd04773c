//! Answers the challenges of [`gateway_protocol::proof`].

use crate::auth::{session_ended, token_ended};
use crate::methods::Input;
use crate::service::Gateway;
use crate::{Error, Result};
use axum::response::{IntoResponse, Response};
use gateway_protocol::proof::{self, Query};
use gateway_protocol::tokens::API_PREFIX;
use http::StatusCode;
use http::request::Parts;

pub(crate) fn is_route(gateway: &Gateway, path: &str) -> bool {
    path == proof::PATH && !gateway.site.is_https()
}

/// The request precedes each call of a client, so it does not count against the rate limit. Its client is on loopback.
pub(crate) async fn serve(gateway: &Gateway, parts: &Parts) -> Result<Response> {
    gateway.check_host(parts)?;
    gateway.site.check_origin(&parts.headers)?;
    let Query { account, id, nonce } = Input::query(parts).parse()?;
    if id.len() != proof::ID_DIGITS || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(Error::invalid(format!("id must have {} hexadecimal digits", proof::ID_DIGITS)));
    }
    let Some(hash) = gateway.sessions.find_hash(&account, &id).await? else {
        return Err(if account.starts_with(API_PREFIX) { token_ended() } else { session_ended() });
    };
    let proof = proof::compute(&gateway.site.origin, &nonce, &hash);
    Ok((StatusCode::NO_CONTENT, [(proof::HEADER, proof)]).into_response())
}
