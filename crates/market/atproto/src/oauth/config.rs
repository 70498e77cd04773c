//! The identity of an OAuth client, and its metadata document.
//!
//! AT Protocol clients do not register with a server. The client ID is the URL of the metadata, or, for a client on the
//! user's machine, `http://localhost` with the metadata in its query.

use super::Error;
use crate::jwt::{self, Header};
use crate::{Curve, Secret, SigningKey};
use serde_json::{Value, json};
use url::Url;

const ASSERTION_LIFETIME_SECS: i64 = 60;

/// The ID, redirect URI, scope and key of a client.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    pub(super) client_id: String,
    /// An ID that earlier sessions have.
    former_client_id: Option<String>,
    pub(super) redirect_uri: Url,
    pub(super) scope: String,
    name: String,
    key: Option<SigningKey>,
}

impl ClientConfig {
    /// Configures a public client on the user's machine, which needs no hosted metadata.
    ///
    /// `scope` is a space-separated list that includes `atproto`.
    pub fn loopback(redirect_uri: Url, scope: &str) -> Result<Self, Error> {
        if redirect_uri.scheme() != "http" || !matches!(redirect_uri.host_str(), Some("127.0.0.1" | "[::1]")) {
            return Err(Error::Config("a loopback redirect URI must be on http://127.0.0.1 or http://[::1]"));
        }
        let query = url::form_urlencoded::Serializer::new(String::new())
            .append_pair("redirect_uri", redirect_uri.as_str())
            .append_pair("scope", scope)
            .finish();
        Ok(Self {
            client_id: format!("http://localhost?{query}"),
            former_client_id: None,
            redirect_uri,
            scope: checked_scope(scope)?,
            name: "Loopback client".into(),
            key: None,
        })
    }

    /// Configures a confidential client that authenticates with `private_key_jwt`.
    ///
    /// The caller serves [`Self::metadata`] at `client_id`. Sessions are bound to `key`, so it must be persistent.
    pub fn hosted(client_id: Url, redirect_uri: Url, scope: &str, name: &str, key: SigningKey) -> Result<Self, Error> {
        if client_id.scheme() != "https" || redirect_uri.scheme() != "https" {
            return Err(Error::Config("the client ID and the redirect URI must use https"));
        }
        if key.public_key().curve() != Curve::P256 {
            return Err(Error::Config("the client key must be a P-256 key"));
        }
        Ok(Self {
            client_id: client_id.into(),
            former_client_id: None,
            redirect_uri,
            scope: checked_scope(scope)?,
            name: name.into(),
            key: Some(key),
        })
    }

    /// Keeps refreshing the sessions that were created with an earlier ID and the same key. The caller still serves the
    /// metadata there, with that ID.
    pub fn with_former_client_id(self, client_id: Url) -> Self {
        Self { former_client_id: Some(client_id.into()), ..self }
    }

    /// Whether `client_id` is this client's present or former ID.
    pub(crate) fn has_client_id(&self, client_id: &str) -> bool {
        client_id == self.client_id || Some(client_id) == self.former_client_id.as_deref()
    }

    /// Returns the client ID.
    pub fn client_id(&self) -> &str {
        &self.client_id
    }

    /// Returns the client metadata document, which includes the public key.
    pub fn metadata(&self) -> Value {
        let mut metadata = json!({
            "client_id": self.client_id,
            "client_name": self.name,
            "application_type": "native",
            "redirect_uris": [self.redirect_uri],
            "scope": self.scope,
            "grant_types": ["authorization_code", "refresh_token"],
            "response_types": ["code"],
            "dpop_bound_access_tokens": true,
            "token_endpoint_auth_method": "none",
        });
        if let Some(key) = self.key.as_ref().map(SigningKey::public_key) {
            let mut jwk = json!(key.to_jwk());
            jwk["kid"] = key.thumbprint().into();
            jwk["alg"] = "ES256".into();
            jwk["use"] = "sig".into();
            metadata["jwks"] = json!({"keys": [jwk]});
            metadata["application_type"] = "web".into();
            metadata["token_endpoint_auth_method"] = "private_key_jwt".into();
            metadata["token_endpoint_auth_signing_alg"] = "ES256".into();
        }
        metadata
    }

    /// Signs a single-use client assertion (RFC 7523) if the client is confidential.
    pub(super) fn assertion(&self, client_id: &str, issuer: &str) -> Option<Secret> {
        let key = self.key.as_ref()?;
        let now = jwt::now();
        let claims = json!({
            "iss": client_id,
            "sub": client_id,
            "aud": issuer,
            "jti": crate::random_token(),
            "iat": now,
            "exp": now + ASSERTION_LIFETIME_SECS,
        });
        Some(jwt::sign(key, Header { kid: Some(key.public_key().thumbprint()), ..Header::default() }, &claims))
    }
}

fn checked_scope(scope: &str) -> Result<String, Error> {
    if super::scope::includes(scope, "atproto") {
        Ok(scope.into())
    } else {
        Err(Error::Config("the scope must include atproto"))
    }
}
