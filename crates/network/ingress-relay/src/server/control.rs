//! The API on the relay's own host: nonces, registration, the DID document and a health check.

use super::respond::{self, Failure, Request, Response};
use super::{Relay, subscribers};
use crate::frame::Close;
use crate::registration::{GET_NONCE, NonceRequest, NonceResponse, Registration, SUBSCRIBE, Token};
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
        (Method::GET, SUBSCRIBE) => subscribe(relay.clone(), request).await,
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

fn unauthenticated(message: String) -> Failure {
    Failure::new(StatusCode::UNAUTHORIZED, "AuthenticationRequired", message)
}

async fn issue_nonce(relay: &Relay, request: Request) -> Result<Response, Failure> {
    let token_text = bearer_token(&request).unwrap_or_default().to_owned();
    let token = Token::parse(&token_text, &relay.url, GET_NONCE).map_err(unauthenticated)?;
    let body = respond::read_body(request.into_body(), MAX_NONCE_REQUEST_BYTES).await?;
    let Ok(NonceRequest { key, .. }) = serde_json::from_slice(&body) else {
        return Err(Failure::invalid("the body must be a JSON object whose key is a k256 or p256 did:key"));
    };
    if token.issuer_key().is_some_and(|issuer| issuer != key) {
        return Err(Failure::invalid("the key must be the token's issuer, unless an account issues the token"));
    }
    // A registration needs a nonce for its own key, so this check also covers the WebSocket.
    if !relay.allowed_keys.is_empty() && !relay.allowed_keys.contains(&key) {
        let message = format!("this relay does not accept {key}; ask its operator to add the key with --allow-key");
        return Err(Failure::new(StatusCode::FORBIDDEN, "Forbidden", message));
    }
    if let Err(error) = relay.issuers.verify(&token).await {
        if error.is_retryable() {
            return Err(Failure::new(StatusCode::SERVICE_UNAVAILABLE, "Unavailable", error.to_string()));
        }
        return Err(unauthenticated(error.to_string()));
    }
    let nonce = relay.nonces.lock().issue(&key, relay.started.elapsed());
    Ok(respond::json(StatusCode::OK, &json!(NonceResponse { nonce: BASE64.encode(&nonce) })))
}

/// Refuses a registration after the handshake, because a browser can read a close reason but not an HTTP error.
async fn subscribe(relay: Arc<Relay>, request: Request) -> Result<Response, Failure> {
    let websocket_key =
        respond::websocket_key(&request).ok_or_else(|| Failure::invalid("this method is a WebSocket"))?;
    let parameters = respond::query_parameters(&request);
    let token_text = bearer_token(&request).unwrap_or(parameter(&parameters, "service_auth")).to_owned();
    let verified = authenticate(&relay, &parameters, &token_text).await;
    let supports_streams = parameter(&parameters, "streams") == "1";
    Ok(respond::accept_websocket(
        request,
        &websocket_key,
        session::socket_config(Side::Relay),
        move |socket| async move {
            match verified {
                Ok(key) => subscribers::serve(&relay, socket, &key, supports_streams).await,
                Err(close) => websocket::close(socket, &close).await,
            }
        },
    ))
}

fn parameter<'a>(parameters: &'a BTreeMap<String, String>, name: &str) -> &'a str {
    parameters.get(name).map_or("", String::as_str)
}

/// Returns the key to register. The issuer is checked last, because that can need a lookup.
async fn authenticate(
    relay: &Relay,
    parameters: &BTreeMap<String, String>,
    token_text: &str,
) -> Result<PublicKey, Close> {
    let refuse = |reason: String| Close::new(Close::POLICY_VIOLATION, &reason);
    let token = Token::parse(token_text, &relay.url, SUBSCRIBE).map_err(refuse)?;
    let key = verify_registration(relay, parameters, &token).map_err(refuse)?;
    match relay.issuers.verify(&token).await {
        Ok(()) => Ok(key),
        Err(error) if error.is_retryable() => Err(Close::new(Close::TRY_AGAIN_LATER, &error.to_string())),
        Err(error) => Err(refuse(error.to_string())),
    }
}

fn verify_registration(
    relay: &Relay,
    parameters: &BTreeMap<String, String>,
    token: &Token<'_>,
) -> Result<PublicKey, String> {
    let registration: Registration =
        serde_json::from_str(parameter(parameters, "registration")).map_err(|_| "the registration is malformed")?;
    let key = token.issuer_key().unwrap_or_else(|| registration.key.clone());
    let key_did = key.to_string();
    let did = parameter(parameters, "did");
    if did != key_did && did != token.issuer().as_str() {
        return Err("did must be the registered key or the token's issuer".into());
    }
    let nonce = registration.verify(&key)?;
    relay.nonces.lock().consume(&nonce, &key, relay.started.elapsed())?;
    Ok(key)
}
