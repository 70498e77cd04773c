//! Loads the metadata of OAuth clients and authenticates them.
//!
//! Clients do not register. A client's ID is the HTTPS URL of its metadata, or `http://localhost` for a *loopback
//! client* on the user's machine. The resulting `ClientBinding` holds the ID and keys that later requests of the same
//! session must present.

use super::Form;
use crate::error::{Error, Result};
use crate::pds::Pds;
use crate::pds::sessions::ClientBinding;
use atproto::http::Request;
use atproto::jwt::{self, Unverified};
use atproto::keys::Jwk;
use atproto::{PublicKey, Url};
use axum::http::request::Parts;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

const MAX_METADATA_BYTES: usize = 64 << 10;
const ASSERTION_TYPE: &str = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";

#[derive(Deserialize)]
pub(super) struct Metadata {
    client_id: String,
    redirect_uris: Vec<Url>,
    pub(super) scope: String,
    token_endpoint_auth_method: Option<String>,
    jwks: Option<KeySet>,
    jwks_uri: Option<Url>,
}

#[derive(Clone, Deserialize)]
struct KeySet {
    /// Untyped, because the set may contain key types that this server does not support.
    keys: Vec<Value>,
}

#[derive(Deserialize)]
struct Assertion {
    iss: String,
    sub: String,
    aud: String,
    jti: String,
    iat: i64,
    exp: Option<i64>,
}

fn invalid_client(message: impl ToString) -> Error {
    Error::bad_request("invalid_client", message)
}

fn is_loopback(url: &Url) -> bool {
    url.scheme() == "http" && matches!(url.host_str(), Some("127.0.0.1" | "[::1]"))
}

impl Metadata {
    /// Derives the metadata of a loopback client from the query of its ID.
    fn for_loopback(client_id: &str, url: &Url) -> Result<Self> {
        let values = |name: &str| -> Vec<String> {
            url.query_pairs().filter(|(key, _)| key == name).map(|(_, value)| value.into()).collect()
        };
        let mut uris = values("redirect_uri");
        if uris.is_empty() {
            uris = vec!["http://127.0.0.1/".into(), "http://[::1]/".into()];
        }
        let redirect_uris: Option<_> = uris.iter().map(|uri| uri.parse().ok().filter(is_loopback)).collect();
        Ok(Self {
            client_id: client_id.into(),
            redirect_uris: redirect_uris
                .ok_or_else(|| invalid_client("a loopback client must redirect to 127.0.0.1 or [::1]"))?,
            scope: values("scope").pop().unwrap_or_else(|| "atproto".into()),
            token_endpoint_auth_method: None,
            jwks: None,
            jwks_uri: None,
        })
    }

    /// The port of a loopback URI may differ from the registered one (RFC 8252).
    pub(super) fn allows_redirect(&self, uri: &Url) -> bool {
        if is_loopback(uri) {
            return self
                .redirect_uris
                .iter()
                .cloned()
                .any(|mut allowed| allowed.set_port(uri.port()).is_ok() && allowed == *uri);
        }
        // Native apps use a reversed domain name as their scheme.
        (uri.scheme() == "https" || uri.scheme().contains('.')) && self.redirect_uris.contains(uri)
    }
}

/// Verifies the DPoP proof and, for a confidential client, the assertion.
pub(super) async fn authenticate(pds: &Pds, request: &Parts, form: &Form) -> Result<(Metadata, ClientBinding)> {
    let dpop_key = pds.dpop.verify(request, None)?;
    let client_id = form.required("client_id")?;
    let metadata = match Url::parse(client_id) {
        Ok(url) if url.scheme() == "https" => fetch(pds, url).await?,
        Ok(url) if url.as_str().split('?').next() == Some("http://localhost/") => {
            Metadata::for_loopback(client_id, &url)?
        }
        _ => return Err(invalid_client("client_id must be an https URL, or http://localhost without a port or path")),
    };
    if metadata.client_id != client_id {
        return Err(invalid_client("the client metadata has a different client_id"));
    }
    let client_key = match metadata.token_endpoint_auth_method.as_deref() {
        None | Some("none") => None,
        Some("private_key_jwt") => Some(verify_assertion(pds, &metadata, form).await?),
        Some(_) => return Err(invalid_client("token_endpoint_auth_method must be none or private_key_jwt")),
    };
    Ok((metadata, ClientBinding { client_id: client_id.into(), dpop_key, client_key }))
}

async fn verify_assertion(pds: &Pds, metadata: &Metadata, form: &Form) -> Result<PublicKey> {
    let has_known_type = form.optional("client_assertion_type") == Some(ASSERTION_TYPE);
    let assertion = match form.optional("client_assertion").and_then(Unverified::<Assertion>::parse) {
        Some(assertion) if has_known_type => assertion,
        _ => return Err(invalid_client("the client assertion is missing or malformed")),
    };
    let key_set = match (&metadata.jwks, &metadata.jwks_uri) {
        (Some(key_set), None) => key_set.clone(),
        (None, Some(url)) => fetch(pds, url.clone()).await?,
        _ => return Err(invalid_client("the client metadata needs either jwks or jwks_uri")),
    };
    let key = key_set
        .keys
        .iter()
        .find(|key| key["kid"].as_str() == assertion.header.kid.as_deref())
        .and_then(|key| Jwk::deserialize(key).ok()?.public_key().ok())
        .filter(|key| assertion.is_signed_by(key))
        .ok_or_else(|| invalid_client("the client assertion is not signed by a key of the client"))?;
    let claims = assertion.claims;
    if claims.iss != metadata.client_id || claims.sub != metadata.client_id || claims.aud != pds.origin() {
        return Err(invalid_client("the client assertion is for another client or server"));
    }
    if claims.exp.is_some_and(|exp| exp < jwt::now()) || !pds.dpop.accept_once(&claims.jti, claims.iat)? {
        return Err(invalid_client("the client assertion is stale or was used before"));
    }
    Ok(key)
}

async fn fetch<T: DeserializeOwned>(pds: &Pds, url: Url) -> Result<T> {
    let response = pds
        .http
        .send(Request::get(url.clone()).max_response_bytes(MAX_METADATA_BYTES))
        .await
        .map_err(invalid_client)?;
    match response.json() {
        Some(metadata) if response.status.is_success() => Ok(metadata),
        _ => Err(invalid_client(format!("{url} did not return valid client metadata"))),
    }
}
