//! The OAuth authorization server: routes, metadata and form parsing.
//!
//! The scope `atproto` only identifies the user, and `transition:generic` also allows record writes, uploads and calls
//! to other services.

mod authorize;
mod client;
mod dpop;
mod page;
mod token;

pub(super) use authorize::Authorizations;
pub(super) use dpop::{DpopVerifier, add_dpop_nonce};

use super::{Pds, PdsState};
use crate::error::{Error, Result};
use axum::extract::{FromRequest, Request};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::Arc;

const MAX_FORM_BYTES: usize = 64 << 10;

pub(super) fn router() -> Router<Arc<Pds>> {
    Router::new()
        .route("/.well-known/oauth-protected-resource", get(resource_metadata))
        .route("/.well-known/oauth-authorization-server", get(server_metadata))
        .route("/oauth/par", post(authorize::push))
        .route("/oauth/authorize", get(authorize::show_form).post(authorize::submit_form))
        .route("/oauth/token", post(token::issue))
        .route("/oauth/revoke", post(token::revoke))
        .route(page::STYLESHEET_PATH, get(page::stylesheet))
}

async fn resource_metadata(pds: PdsState) -> Json<Value> {
    let origin = pds.origin();
    Json(json!({"resource": origin, "authorization_servers": [origin], "bearer_methods_supported": ["header"]}))
}

async fn server_metadata(pds: PdsState) -> Json<Value> {
    let issuer = pds.origin();
    Json(json!({
        "issuer": issuer,
        "protected_resources": [issuer],
        "authorization_endpoint": format!("{issuer}/oauth/authorize"),
        "pushed_authorization_request_endpoint": format!("{issuer}/oauth/par"),
        "token_endpoint": format!("{issuer}/oauth/token"),
        "revocation_endpoint": format!("{issuer}/oauth/revoke"),
        "scopes_supported": ["atproto", "transition:generic"],
        "response_types_supported": ["code"],
        "response_modes_supported": ["query", "fragment"],
        "grant_types_supported": ["authorization_code", "refresh_token"],
        "code_challenge_methods_supported": ["S256"],
        "token_endpoint_auth_methods_supported": ["none", "private_key_jwt"],
        "token_endpoint_auth_signing_alg_values_supported": ["ES256", "ES256K"],
        "dpop_signing_alg_values_supported": ["ES256", "ES256K"],
        "require_pushed_authorization_requests": true,
        "authorization_response_iss_parameter_supported": true,
        "client_id_metadata_document_supported": true,
    }))
}

fn invalid_request(message: impl ToString) -> Error {
    Error::bad_request("invalid_request", message)
}

/// A URL-encoded request body.
struct Form(HashMap<String, String>);

impl Form {
    fn optional(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    fn required(&self, name: &str) -> Result<&str> {
        self.optional(name).ok_or_else(|| invalid_request(format!("{name} is required")))
    }
}

impl<S: Sync> FromRequest<S> for Form {
    type Rejection = Error;

    async fn from_request(request: Request, _: &S) -> Result<Self> {
        let body = axum::body::to_bytes(request.into_body(), MAX_FORM_BYTES).await.map_err(invalid_request)?;
        serde_urlencoded::from_bytes(&body).map(Self).map_err(invalid_request)
    }
}
