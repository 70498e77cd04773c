//! Authenticates XRPC requests and checks their scopes.
//!
//! Handlers take `Caller` as an axum extractor. A password session sends a `Bearer` token. An OAuth session sends a
//! `DPoP` token with a proof of the key that the token was issued for.

use super::Pds;
use super::accounts::StoredAccount;
use crate::error::{Error, Result};
use atproto::oauth::scope::Permission;
use atproto::{AtIdentifier, Did, Handle};
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use std::sync::Arc;

/// The authenticated account of a request.
pub(super) struct Caller {
    pub(super) did: Did,
    pub(super) handle: Handle,
    scope: String,
    uses_oauth: bool,
}

impl Caller {
    pub(super) fn require(&self, permission: Permission<'_>) -> Result<()> {
        if permission.is_granted_by(&self.scope) {
            return Ok(());
        }
        Err(Error::new(StatusCode::FORBIDDEN, "ScopeMissingError", format!("the session lacks the scope {permission}")))
    }

    pub(super) fn require_password_session(&self) -> Result<()> {
        if self.uses_oauth {
            return Err(Error::new(
                StatusCode::FORBIDDEN,
                "Forbidden",
                "this method needs a sign-in with the password",
            ));
        }
        Ok(())
    }

    pub(super) fn require_owner(&self, repo: &AtIdentifier) -> Result<()> {
        match repo {
            AtIdentifier::Did(did) if *did == self.did => Ok(()),
            AtIdentifier::Handle(handle) if *handle == self.handle => Ok(()),
            _ => Err(Error::new(StatusCode::FORBIDDEN, "Forbidden", "an account can write only to its own repository")),
        }
    }
}

/// Returns the token of the `Authorization` header if the header uses `scheme`.
pub(super) fn token<'a>(headers: &'a HeaderMap, scheme: &str) -> Result<&'a str> {
    match headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' ')) {
        Some((found, token)) if found.eq_ignore_ascii_case(scheme) => Ok(token),
        _ => Err(Error::new(StatusCode::UNAUTHORIZED, "AuthMissing", "this method needs an Authorization header")),
    }
}

/// Clients with a password session refresh it when they receive this error.
pub(super) fn expired_token() -> Error {
    Error::bad_request("ExpiredToken", "the token is invalid, expired or revoked")
}

impl FromRequestParts<Arc<Pds>> for Caller {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, pds: &Arc<Pds>) -> Result<Self> {
        let (token, dpop_key) = match token(&parts.headers, "DPoP") {
            Ok(token) => (token, Some(pds.dpop.verify(parts, Some(token))?)),
            Err(_) => (token(&parts.headers, "Bearer")?, None),
        };
        if let Some(session) = pds.find_session(token).await?
            && session.access.accepts(token)
            && session.grant.client.map(|client| client.dpop_key) == dpop_key
            && let Some(account) = StoredAccount::find(&pds.db, &session.grant.did.into()).await?
        {
            return Ok(Self {
                did: account.did,
                handle: account.handle,
                scope: session.grant.scope,
                uses_oauth: dpop_key.is_some(),
            });
        }
        Err(match dpop_key {
            Some(_) => Error::new(StatusCode::UNAUTHORIZED, "invalid_token", expired_token()),
            None => expired_token(),
        })
    }
}
