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
pub(crate) const CONFIGURATION: &str = "/.well-known/openid-configuration";
/// The path of the JSON Web Key Set.
pub(crate) const KEYS: &str = "/openid/v1/jwks";

/// Serves the two discovery documents, and returns `None` for any other request. `prefix` is the request's
/// `/clusters/<name>`, or empty.
pub(crate) fn describe(
    keys: &ServerKeys,
    cluster: &str,
    prefix: &str,
    info: &RequestInfo,
    request: &Request<Body>,
) -> Option<Response<Body>> {
    let (media_type, document) = match info.path.as_str() {
        _ if info.verb != "get" => return None,
        CONFIGURATION => ("application/json", configuration(cluster, &format!("{}{prefix}{KEYS}", server(request)))),
        KEYS => ("application/jwk-set+json", json!({"keys": [public(keys.signing())]})),
        _ => return None,
    };
    let mut response = respond::with_content_type(StatusCode::OK, media_type, document.to_string());
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("public, max-age=3600"));
    Some(response)
}

/// The server URL that the client used.
fn server(request: &Request<Body>) -> String {
    let named = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    match request.uri().authority().map(http::uri::Authority::as_str).or(named) {
        Some(host) => format!("https://{host}"),
        None => AUDIENCE.to_owned(),
    }
}

fn configuration(cluster: &str, keys: &str) -> Value {
    json!({
        "issuer": issuer(cluster),
        "jwks_uri": keys,
        "response_types_supported": ["id_token"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": ["ES256"],
    })
}

/// The public key as a JSON Web Key (RFC 7517).
fn public(key: &SigningKey) -> Value {
    // An uncompressed point is a tag byte followed by x and y.
    let point = key.pair.public_key().as_ref();
    let (x, y) = point.get(1..).unwrap_or_default().split_at(point.len() / 2);
    let encode = |number: &[u8]| URL_SAFE_NO_PAD.encode(number);
    json!({"use": "sig", "kty": "EC", "kid": key.id, "crv": "P-256", "alg": "ES256", "x": encode(x), "y": encode(y)})
}
