//! The API on the relay's own host: nonces, registration, the DID document and a health check.

use super::respond::{self, Failure, Request, Response};
use super::{Relay, subscribers};
use crate::frame::Close;
use crate::registration::{GET_NONCE, NonceRequest, NonceResponse, Registration, SUBSCRIBE, verify_token};
use crate::session::{self, Side};
use crate::websocket;
use atproto::PublicKey;
use data_encoding::BASE64;
use http::{HeaderValue, Method, StatusCode, header};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;

const MAX_NONCE_REQUEST_BYTES: usize = 16 << 10;

pub(super) async fn handle(relay: &Arc<Relay>, request: Request) -> Response {
    let path = request.uri().path();
    let result = match (request.method().clone(), path.strip_prefix("/xrpc/").unwrap_or(path)) {
        (Method::POST, GET_NONCE) => issue_nonce(relay, request).await,
        (Method::GET, SUBSCRIBE) => subscribe(relay.clone(), request),
        (Method::GET, "_health") => Ok(respond::json(StatusCode::OK, &json!({"version": env!("CARGO_PKG_VERSION")}))),
        (Method::GET, "/.well-known/did.json") => Ok(did_document(relay)),
        (Method::OPTIONS, _) => Ok(respond::bytes(StatusCode::NO_CONTENT, "")),
        _ => Err(Failure::not_found("this is an ingress relay; each subscriber has a subdomain of this host")),
    };
    let mut response = result.unwrap_or_else(Failure::into_response);
    // A web page can be a subscriber. The API uses no cookies, so any origin may call it.
    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static("authorization, content-type"));
    response
}

fn did_document(relay: &Relay) -> Response {
    let service = json!({"id": "#xrpc_relay", "type": "XrpcRelay", "serviceEndpoint": relay.url});
    let document = json!({"@context": ["https://www.w3.org/ns/did/v1"], "id": relay.url.did(), "service": [service]});
    respond::json(StatusCode::OK, &document)
}

fn bearer_token(request: &Request) -> Option<&str> {
    request.headers().get(header::AUTHORIZATION)?.to_str().ok()?.strip_prefix("Bearer ")
}

async fn issue_nonce(relay: &Relay, request: Request) -> Result<Response, Failure> {
    let key = verify_token(bearer_token(&request).unwrap_or_default(), &relay.url, GET_NONCE)
        .map_err(|message| Failure::new(StatusCode::UNAUTHORIZED, "AuthenticationRequired", message))?;
    let body = respond::read_body(request.into_body(), MAX_NONCE_REQUEST_BYTES).await?;
    if !serde_json::from_slice::<NonceRequest>(&body).is_ok_and(|input| input.key == key) {
        return Err(Failure::invalid("the body must be a JSON object whose key is the token's issuer"));
    }
    // A registration needs a nonce for its own key, so this check also covers the WebSocket.
    if !relay.allowed_keys.is_empty() && !relay.allowed_keys.contains(&key) {
        let message = format!("this relay does not accept {key}; ask its operator to add the key with --allow-key");
        return Err(Failure::new(StatusCode::FORBIDDEN, "Forbidden", message));
    }
    let nonce = relay.nonces.lock().issue(&key, relay.started.elapsed());
    Ok(respond::json(StatusCode::OK, &json!(NonceResponse { nonce: BASE64.encode(&nonce) })))
}

/// Refuses a registration after the handshake, because a browser can read a close reason but not an HTTP error.
fn subscribe(relay: Arc<Relay>, request: Request) -> Result<Response, Failure> {
    let websocket_key =
        respond::websocket_key(&request).ok_or_else(|| Failure::invalid("this method is a WebSocket"))?;
    let parameters = respond::query_parameters(&request);
    let verified = verify_registration(&relay, &parameters, bearer_token(&request));
    let supports_streams = parameters.get("streams").is_some_and(|version| version == "1");
    Ok(respond::accept_websocket(
        request,
        &websocket_key,
        session::socket_config(Side::Relay),
        move |socket| async move {
            match verified {
                Ok(key) => subscribers::serve(&relay, socket, &key, supports_streams).await,
                Err(reason) => websocket::close(socket, &Close::new(Close::POLICY_VIOLATION, &reason)).await,
            }
        },
    ))
}

fn verify_registration(
    relay: &Relay,
    parameters: &BTreeMap<String, String>,
    bearer_token: Option<&str>,
) -> Result<PublicKey, String> {
    let parameter = |name: &str| parameters.get(name).map_or("", String::as_str);
    let key = verify_token(bearer_token.unwrap_or(parameter("service_auth")), &relay.url, SUBSCRIBE)?;
    if parameter("did") != key.to_string() {
        return Err("did must be the token's issuer".into());
    }
    let registration: Registration =
        serde_json::from_str(parameter("registration")).map_err(|_| "the registration is malformed")?;
    let nonce = registration.verify(&key)?;
    relay.nonces.lock().consume(&nonce, &key, relay.started.elapsed())?;
    Ok(key)
}
