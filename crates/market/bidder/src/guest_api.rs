//! The guest control plane: the HTTP API that a bidder serves to its guests.
//!
//! A guest logs in with an SSH key (see [`login`]), and then requests workload tokens for the audiences in the
//! requester's grant. One further audience is always allowed: this API's own `/v1/events`, at which the guest reports
//! its address and sends guest events. The same token admits it to the stream of the requester's events (see
//! [`subscription`]).

mod error;
mod login;
mod subscription;
mod udp_forward;

pub(crate) use subscription::Subscriptions;
pub(crate) use udp_forward::ForwardedPorts;

use crate::guests::{Guest, Session};
use crate::vms::Vms;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::routing::{get, post};
use axum::{Json, Router};
use data_encoding::HEXLOWER;
use error::ApiError;
use market::{Bids, TOKEN_KEYS_PATH, TokenIssuer};
use market_protocol::bidder::Phase;
use market_protocol::guest_events::SUBSCRIBE_PATH;
use market_protocol::records::{Grant, OnNetwork, WorkloadIdentity};
use market_protocol::{RecordType, RecordUri, rkey};
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::sync::MappedMutexGuard;

const MAX_BODY_BYTES: usize = 32 << 10;
/// The token audience of `/v1/events` is this prefix plus the guest's login name (`role`).
pub(crate) const EVENTS_AUDIENCE_PREFIX: &str = "api://guest-kcp?actx=";

type ApiState = State<Arc<GuestApi>>;
type JsonResult = Result<Json<Value>, ApiError>;

pub(crate) struct GuestApi {
    pub(crate) bids: Bids,
    pub(crate) vms: Arc<Vms>,
    pub(crate) issuer: TokenIssuer,
    pub(crate) subscriptions: Subscriptions,
    pub(crate) forwarded_ports: Option<ForwardedPorts>,
}

/// Returns the public OpenID Connect routes with which other parties verify workload tokens.
pub(crate) fn issuer_routes(issuer: &TokenIssuer, issuer_uri: &str) -> Router {
    let configuration = json!({
        "issuer": issuer_uri,
        "jwks_uri": format!("{issuer_uri}/.well-known/keys"),
        "response_types_supported": ["id_token"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": ["ES256"],
    });
    Router::new()
        .route(TOKEN_KEYS_PATH, get(Json(issuer.keys())))
        .route("/v1/identity/oidc/.well-known/openid-configuration", get(Json(configuration)))
}

impl GuestApi {
    pub(crate) fn into_router(self) -> Router {
        Router::new()
            .route("/v1/auth/sshsig/bind", post(login::bind))
            .route("/v1/auth/sshsig/challenge", post(login::challenge))
            .route("/v1/auth/sshsig/login", post(login::login))
            .route("/v1/identity/oidc/token/{name}", get(issue_token))
            .route("/v1/events", post(publish_event))
            .route(SUBSCRIBE_PATH, get(subscription::subscribe))
            .route(market_protocol::terminal::FORWARD_PATH, get(udp_forward::open))
            .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
            .with_state(Arc::new(self))
    }

    /// Locks the session of the guest whose login name is `role`. Counts one request against its rate limit.
    async fn session(&self, role: &str) -> Result<MappedMutexGuard<'_, Session>, ApiError> {
        let session = self.vms.guests.find(|guest| guest.role == role).await;
        let mut session = session.ok_or_else(|| ApiError::forbidden("no VM has this role"))?;
        if !session.admit_request() {
            return Err(ApiError::new(StatusCode::TOO_MANY_REQUESTS, "RateLimitExceeded", "too many requests"));
        }
        Ok(session)
    }

    /// Returns the guest whose login name is `role`, if `token` is its workload token for events.
    async fn authenticate_for_events(&self, token: &str, role: &str) -> Result<Guest, ApiError> {
        // The verifier's message is dropped, because it could reveal another guest's role.
        self.issuer.verify(token, &format!("{EVENTS_AUDIENCE_PREFIX}{role}")).map_err(|_| {
            let message = "the token has expired or is not for this VM's events";
            ApiError::new(StatusCode::UNAUTHORIZED, "InvalidToken", message)
        })?;
        Ok(self.session(role).await?.guest.clone())
    }

    /// Returns the guest that opens a WebSocket. The audience of its workload token identifies it.
    async fn authenticate_stream(&self, headers: &HeaderMap) -> Result<Guest, ApiError> {
        let token = bearer_token(headers)?;
        let claims = atproto::jwt::Unverified::<Value>::parse(token).map(|token| token.claims).unwrap_or_default();
        let role = claims["aud"].as_str().and_then(|audience| audience.strip_prefix(EVENTS_AUDIENCE_PREFIX));
        self.authenticate_for_events(token, role.unwrap_or_default()).await
    }

    /// Returns the issuer and the subject of a guest's tokens, from its bid's workload identity.
    fn issuer_and_subject(&self, guest: &Guest) -> Result<(String, String), ApiError> {
        let bid = self.bids.get(&guest.bid_name).filter(|bid| bid.state.phase == Phase::Running);
        let bid = &bid.ok_or_else(|| ApiError::forbidden("the VM's contract has ended"))?.state;
        let identity: WorkloadIdentity = bid.config.parse()?;
        let subject = identity.subject_for(&bid.rfp.uri.repo, &bid.vm.role);
        Ok((identity.issuer_uri, subject))
    }

    /// Reads the audiences that the requester allows. They are not cached, so a revocation applies immediately.
    async fn granted_audiences(&self, guest: &Guest, issuer: &str, subject: &str) -> Result<Vec<String>, ApiError> {
        let Some(key) = rkey::grant(&guest.accept.uri) else { return Ok(Vec::new()) };
        let uri = RecordUri::new::<Grant>(&guest.accept.uri.repo, key);
        let Some(record) = self.bids.network().record(&uri).await? else { return Ok(Vec::new()) };
        let grant: Grant = record.parse()?;
        let roles = record.value["roles"].as_object().into_iter().flatten();
        Ok(roles
            .filter_map(|(_, role)| role["definition"]["aud"].as_str())
            // A requester must not be able to grant access to this API in the name of another guest.
            .filter(|audience| audience.starts_with("api://") && !audience.starts_with(EVENTS_AUDIENCE_PREFIX))
            .filter(|audience| grant.allows(issuer, subject, audience))
            .map(String::from)
            .collect())
    }
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn bearer_token(headers: &HeaderMap) -> Result<&str, ApiError> {
    header(headers, "authorization").strip_prefix("Bearer ").ok_or_else(|| {
        ApiError::new(StatusCode::UNAUTHORIZED, "AuthenticationRequired", "a workload token is required")
    })
}

/// Issues a workload token. `name` is `guest-ROLE-HASH`, with the first 16 hex digits of the audience's SHA-256.
async fn issue_token(State(api): ApiState, Path(name): Path<String>, headers: HeaderMap) -> JsonResult {
    let parts = name.strip_prefix("guest-").and_then(|rest| rest.rsplit_once('-'));
    let (role, audience_hash) = parts.ok_or_else(|| ApiError::invalid("the token's name must be guest-ROLE-HASH"))?;
    let guest = {
        let session = api.session(role).await?;
        if !session.login_tokens.contains(header(&headers, "x-vault-token")) {
            return Err(ApiError::forbidden("the login token is invalid or has expired; log in again"));
        }
        session.guest.clone()
    };
    let (issuer, subject) = api.issuer_and_subject(&guest)?;
    let is_requested = |audience: &String| HEXLOWER.encode(&atproto::sha256(audience)[..8]) == audience_hash;
    let mut audience = format!("{EVENTS_AUDIENCE_PREFIX}{role}");
    if !is_requested(&audience) {
        let granted = api.granted_audiences(&guest, &issuer, &subject).await?.into_iter().find(is_requested);
        audience = granted.ok_or_else(|| ApiError::forbidden("the requester has not granted this audience"))?;
    }
    Ok(Json(json!({"data": {"token": api.issuer.sign(&issuer, &subject, &audience).expose()}})))
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct EventInput {
    /// With `accept_cid`, the accept that identifies the contract.
    accept_uri: RecordUri,
    accept_cid: String,
    record: Value,
}

/// Signs a guest's report of its address or another of its events, and queues it for publication.
async fn publish_event(State(api): ApiState, headers: HeaderMap, body: Bytes) -> JsonResult {
    let token = bearer_token(&headers)?;
    let input: EventInput = serde_json::from_slice(&body)?;
    let has_accept = |guest: &Guest| guest.accept.uri == input.accept_uri && guest.accept.cid == input.accept_cid;
    let role = api.vms.guests.find(has_accept).await.map(|session| session.guest.role.clone());
    let role = role.ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, "UnknownAccept", "no VM has this accept"))?;
    let guest = api.authenticate_for_events(token, &role).await?;

    if input.record["$type"] == OnNetwork::NSID {
        let address: OnNetwork = serde_json::from_value(input.record)?;
        address.validate()?;
        api.bids.report_address(&guest.bid_name, &address).await?;
    } else {
        api.bids.publish_guest_event(&guest.bid_name, &input.record).await?;
    }
    Ok(Json(json!({"ok": true, "name": guest.vm_id})))
}
