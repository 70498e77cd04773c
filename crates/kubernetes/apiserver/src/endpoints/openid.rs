//! OpenID Connect discovery, which lets external services verify a cluster's ServiceAccount tokens.

use crate::auth::authentication::tokens::{AUDIENCE, issuer};
use crate::http_util::respond;
use crate::pki::{ServerKeys, SigningKey};
use crate::request::RequestInfo;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use controller_runtime::Body;
use http::{HeaderValue, Request, Response, StatusCode, header};
use ring::signature::KeyPair as _;
use serde_json::{Value, json};

/// The path of the provider configuration.
pub(crate) const CONFIGURATION_PATH: &str = "/.well-known/openid-configuration";
/// The path of the JSON Web Key Set.
pub(crate) const JWKS_PATH: &str = "/openid/v1/jwks";

/// Serves the two discovery documents, and returns `None` for any other request. `prefix` is the request's
/// `/clusters/<name>`, or empty.
pub(crate) fn serve(
    keys: &ServerKeys,
    cluster: &str,
    prefix: &str,
    info: &RequestInfo,
    request: &Request<Body>,
) -> Option<Response<Body>> {
    let (media_type, document) = match info.path.as_str() {
        _ if info.verb != "get" => return None,
        CONFIGURATION_PATH => {
            ("application/json", configuration(cluster, &format!("{}{prefix}{JWKS_PATH}", server_url(request))))
        }
        JWKS_PATH => {
            let keys: Vec<Value> = keys.current().verifying_keys().map(public_jwk).collect();
            ("application/jwk-set+json", json!({"keys": keys}))
        }
        _ => return None,
    };
    let mut response = respond::with_content_type(StatusCode::OK, media_type, document.to_string());
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("public, max-age=3600"));
    Some(response)
}

/// The server URL that the client used.
fn server_url(request: &Request<Body>) -> String {
    let host_header = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    match request.uri().authority().map(http::uri::Authority::as_str).or(host_header) {
        Some(host) => format!("https://{host}"),
        None => AUDIENCE.to_owned(),
    }
}

fn configuration(cluster: &str, jwks_uri: &str) -> Value {
    json!({
        "issuer": issuer(cluster),
        "jwks_uri": jwks_uri,
        "response_types_supported": ["id_token"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": ["ES256"],
    })
}

/// The public key as a JSON Web Key (RFC 7517).
fn public_jwk(key: &SigningKey) -> Value {
    // An uncompressed point is a tag byte followed by x and y.
    let point = key.pair.public_key().as_ref();
    let (x, y) = point.get(1..).unwrap_or_default().split_at(point.len() / 2);
    let encode = |coordinate: &[u8]| URL_SAFE_NO_PAD.encode(coordinate);
    json!({"use": "sig", "kty": "EC", "kid": key.id, "crv": "P-256", "alg": "ES256", "x": encode(x), "y": encode(y)})
}
