//! The XRPC procedures by which a peer delivers a message. The caller authenticates with a service token.

use super::inbox::Delivery;
use super::{Driver, Role};
use crate::{Error, ErrorKind, unavailable};
use atproto::jwt::Unverified;
use atproto::service_auth::{self, Claims, Verifier, VerifierOptions};
use atproto::{Did, ResolveError};
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use market_protocol::{MAX_BODY_BYTES, Message, MessageKind};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::timeout;

const BODY_TIMEOUT: Duration = Duration::from_secs(10);
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest lifetime with which PDSes issue service tokens.
const MAX_TOKEN_LIFETIME: Duration = Duration::from_secs(3600);
/// A token's audience is a DID, optionally followed by the protocol's name for the market or the event service.
const AUDIENCE_SUFFIXES: [&str; 3] = ["#pdr_temp_market", "#pdr_temp_compute_event", ""];

/// An HTTP status and a JSON body.
struct Reply(u16, Value);

impl From<Error> for Reply {
    fn from(error: Error) -> Self {
        Self(error.kind.status(), json!(error))
    }
}

impl From<service_auth::Error> for Reply {
    fn from(error: service_auth::Error) -> Self {
        match error {
            service_auth::Error::Resolve(ResolveError::Unavailable { .. }) => unavailable(error).into(),
            _ => Self(401, json!({"error": "Unauthorized", "message": error.to_string()})),
        }
    }
}

impl IntoResponse for Reply {
    fn into_response(self) -> Response {
        (StatusCode::from_u16(self.0).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), Json(self.1)).into_response()
    }
}

impl<R: Role> Driver<R> {
    /// Returns the routes of the role's `submit` methods.
    pub fn router(&self) -> Router {
        let mut router = Router::new();
        for kind in R::MESSAGES {
            let Some(method) = kind.method() else { continue };
            let driver = self.clone();
            let handler = move |request: Request| driver.submit(kind, method, request);
            router = router.route(&format!("/xrpc/{method}"), post(handler));
        }
        router
    }

    async fn submit(self, kind: MessageKind, method: &'static str, request: Request) -> Result<Reply, Reply> {
        let (parts, body) = request.into_parts();
        let (caller, recipient) = self.authenticate(&parts.headers, method).await?;
        let Ok(Ok(body)) = timeout(BODY_TIMEOUT, axum::body::to_bytes(body, MAX_BODY_BYTES)).await else {
            let reason = format!("the body is incomplete or larger than {MAX_BODY_BYTES} bytes");
            return Err(ErrorKind::InvalidRequest.error(reason).into());
        };
        let message = Message::from_call(kind, &caller, &body)?;
        let result = self.enqueue(Delivery::new(message.clone(), recipient))?.await;
        if let (MessageKind::Rfp | MessageKind::Accept, Ok(Some(name))) = (kind, &result) {
            // An RFP results in a bid, and an accept in a receipt. The caller polls for that record after this reply,
            // and should find it at the first attempt.
            let _ = timeout(PUBLISH_TIMEOUT, self.wait_for_writes(name)).await;
        }
        let (status, body) = message.response(result.err().as_ref());
        Ok(Reply(status, body))
    }

    /// Returns the caller, and the account that its token is addressed to unless it is addressed to this server.
    async fn authenticate(&self, headers: &HeaderMap, method: &str) -> Result<(Did, Option<Did>), service_auth::Error> {
        let token = bearer_token(headers).unwrap_or_default();
        let claims = Unverified::<Claims>::parse(token).ok_or(service_auth::Error::Malformed)?.claims;
        let addressee: Option<Did> = claims.aud.split('#').next().and_then(|did| did.parse().ok());
        let server = self.server_did();
        // For a role with many accounts, the inbox compares the addressee with the account of the contract.
        let account = self.role().single_account().or(addressee.as_ref());
        let audiences =
            account.into_iter().chain(&server).flat_map(|did| AUDIENCE_SUFFIXES.map(|suffix| format!("{did}{suffix}")));
        let options = VerifierOptions { max_lifetime: MAX_TOKEN_LIFETIME, ..VerifierOptions::new(audiences.collect()) };
        let verified = Verifier::new(self.network().resolver().clone(), options).verify(token, method).await?;
        let recipient = if addressee == server { None } else { addressee };
        Ok((verified.iss, recipient))
    }

    /// Returns this server's own DID, which is `did:web:` followed by its public host name and port.
    fn server_did(&self) -> Option<Did> {
        let url = self.0.options.public_url.as_ref()?;
        // A `did:web` cannot contain an IP address, and only a server on loopback has one in its URL.
        let host = url.domain().unwrap_or("localhost");
        let port = url.port().map(|port| format!("%3A{port}")).unwrap_or_default();
        format!("did:web:{host}{port}").parse().ok()
    }

    /// Waits until a state has published its pending records, or has been deleted.
    async fn wait_for_writes(&self, name: &str) {
        if let Some(mut watcher) = self.watch(name) {
            let _ = watcher.wait_for(|object| R::outbox(&object.state).pending_write().is_none()).await;
        }
    }
}

fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token.trim())
}
