//! Finds the authorization server of an account.
//!
//! The PDS's metadata names the OAuth issuer, whose own metadata lists the endpoints. The user controls these URLs, so
//! each step is validated.

use super::Error;
use crate::http::{Request, append_path, origin};
use crate::{DidDocument, HttpClient};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use url::Url;

const MAX_METADATA_BYTES: usize = 16 << 10;

/// Authorization server metadata (RFC 8414).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ServerMetadata {
    pub(super) issuer: String,
    pub(super) authorization_endpoint: Url,
    pub(super) pushed_authorization_request_endpoint: Url,
    pub(super) token_endpoint: Url,
    pub(super) revocation_endpoint: Option<Url>,
}

/// Protected resource metadata (RFC 9728).
#[derive(Deserialize)]
struct ResourceMetadata {
    resource: Url,
    authorization_servers: [Url; 1],
}

/// Returns the account's PDS and the authorization server that the PDS names.
pub(super) async fn discover(http: &HttpClient, document: &DidDocument) -> Result<(Url, ServerMetadata), Error> {
    let pds = document.pds().ok_or(Error::Protocol("the DID document names no PDS"))?;
    let ResourceMetadata { resource, authorization_servers: [issuer] } =
        fetch(http, &pds, "/.well-known/oauth-protected-resource").await?;
    if resource.origin() != pds.origin() {
        return Err(Error::Protocol("the resource metadata describes another server"));
    }
    // With a path, a file that a user uploaded to the server could pose as the server's metadata.
    if issuer.path() != "/" {
        return Err(Error::Protocol("the issuer URL has a path"));
    }
    let server: ServerMetadata = fetch(http, &issuer, "/.well-known/oauth-authorization-server").await?;
    if server.issuer != origin(&issuer) {
        return Err(Error::Protocol("the server metadata names another issuer"));
    }
    // The browser opens this URL, so `HttpClient`, which refuses unsafe URLs, never checks it.
    if !["https", issuer.scheme()].contains(&server.authorization_endpoint.scheme()) {
        return Err(Error::Protocol("the authorization endpoint does not use https"));
    }
    Ok((pds, server))
}

async fn fetch<T: DeserializeOwned>(http: &HttpClient, server: &Url, path: &str) -> Result<T, Error> {
    let response = http.send(Request::get(append_path(server, path)).max_response_bytes(MAX_METADATA_BYTES)).await?;
    match response.json() {
        Some(metadata) if response.status == http::StatusCode::OK => Ok(metadata),
        _ => Err(Error::Protocol("it did not return valid OAuth metadata")),
    }
}
