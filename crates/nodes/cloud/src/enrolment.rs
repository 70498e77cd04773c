//! The HTTP API that the agent of a cloud node calls over its link. [`node_api::enrolment`] describes the exchange.

use crate::CloudNodes;
use crate::ledger::{Ledger, Machine};
use crate::provider::secrets_path;
use axum::Router;
use axum::extract::{Extension, Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use data_encoding::HEXLOWER;
use links::admission::ExpectedNodes;
use links::http::Peer;
use node_api::enrolment::{CONTRACT_PREFIX, ROUND_TRIP_HEADER};
use serde_json::json;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Anyone who knows the server's ticket can call, and the lookups must leave room in the store for the heartbeats.
const MAX_CONCURRENT_LOOKUPS: usize = 2;

#[derive(Clone)]
struct GuestApi {
    nodes: Arc<CloudNodes>,
    lookup_permits: Arc<Semaphore>,
}

pub(crate) fn generate_secret() -> String {
    HEXLOWER.encode(&rand::random::<[u8; 32]>())
}

pub(crate) fn digest(secret: &str) -> String {
    HEXLOWER.encode(ring::digest::digest(&ring::digest::SHA256, secret.as_bytes()).as_ref())
}

impl CloudNodes {
    /// Returns the routes that cloud nodes call. Only a link may serve them, because it proves the caller's key.
    pub fn guest_api(self: &Arc<Self>) -> Router {
        let api = GuestApi { nodes: self.clone(), lookup_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_LOOKUPS)) };
        Router::new()
            .route("/xrpc/com.publicdomainrelay.temp.compute.secrets.getSecrets/{contract}", get(enrol))
            .route("/contracts/{contract}", get(check_contract))
            .with_state(api)
    }

    /// Adds the active nodes to `expected`. Another replica's new nodes are missing until the next poll of the VMs.
    pub fn add_expected_nodes(&self, expected: &mut ExpectedNodes, account_of: fn(&str) -> &str) {
        for machine in self.ledger.cached().machines.values().filter(|machine| machine.is_active()) {
            let account = account_of(&machine.cluster);
            if let Some(key) = machine.link_key.as_ref().and_then(|key| key.parse().ok()) {
                expected.add_key(key, account);
            } else if let Some(secret_digest) = &machine.secret_digest {
                expected.add_pass(secret_digest, account);
            }
        }
    }
}

fn machine_id(contract: &str) -> &str {
    contract.strip_prefix(CONTRACT_PREFIX).unwrap_or_default()
}

/// The agent powers its VM off on `410 Gone`.
async fn check_contract(State(api): State<GuestApi>, Path(contract): Path<String>) -> StatusCode {
    let is_active = |ledger: &Ledger| ledger.machines.get(machine_id(&contract)).is_some_and(Machine::is_active);
    if is_active(&api.nodes.ledger.cached()) {
        return StatusCode::NO_CONTENT;
    }
    let _permit = api.lookup_permits.acquire().await;
    match api.nodes.ledger.load().await {
        Ok(ledger) if is_active(&ledger) => StatusCode::NO_CONTENT,
        Ok(_) => StatusCode::GONE,
        Err(_) => StatusCode::SERVICE_UNAVAILABLE,
    }
}

/// Binds the secret to `link_key` at its first use. The same key may repeat the call, because a reply can be lost.
fn bind(ledger: &mut Ledger, id: &str, secret_digest: &str, link_key: &str) -> bool {
    let Some(machine) = ledger.machines.get_mut(id).filter(|machine| machine.is_active()) else { return false };
    if machine.secret_digest.as_deref() != Some(secret_digest) {
        return false;
    }
    let bound_key = machine.link_key.get_or_insert_with(|| link_key.to_owned());
    bound_key == link_key
}

async fn enrol(
    State(api): State<GuestApi>,
    Extension(Peer(peer)): Extension<Peer>,
    Path(contract): Path<String>,
    headers: HeaderMap,
) -> Response {
    let text_of = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let secret_digest = digest(text_of("authorization").trim_start_matches("Bearer "));
    let round_trip_micros = text_of(ROUND_TRIP_HEADER).parse().ok();
    let id = machine_id(&contract);
    let link_key = peer.to_string();
    let enrol = |ledger: &mut Ledger| {
        let is_first_use = ledger.machines.get(id).is_some_and(|machine| machine.link_key.is_none());
        let is_accepted = bind(ledger, id, &secret_digest, &link_key);
        // No Pod has run at that time, so no tenant has chosen the value.
        if is_accepted && is_first_use && round_trip_micros.is_some() {
            ledger.round_trip_micros = round_trip_micros;
        }
        is_accepted
    };
    let _permit = api.lookup_permits.acquire().await;
    let refused = || rejection(StatusCode::UNAUTHORIZED, "Unauthorized", "the enrolment secret is invalid or spent");
    match api.nodes.ledger.update(enrol).await {
        Ok(true) => {}
        Ok(false) => return refused(),
        Err(_) => return rejection(StatusCode::SERVICE_UNAVAILABLE, "NotReady", "cannot access the store"),
    }
    match api.nodes.vault.get(&secrets_path(id)).await {
        Ok(Some(stored)) => {
            let headers = [(header::CACHE_CONTROL, "no-store"), (header::CONTENT_TYPE, "application/json")];
            (headers, stored.value.expose().to_vec()).into_response()
        }
        Ok(None) => refused(),
        Err(_) => rejection(StatusCode::SERVICE_UNAVAILABLE, "NotReady", "cannot read the vault"),
    }
}

fn rejection(status: StatusCode, name: &str, message: &str) -> Response {
    (status, axum::Json(json!({"error": name, "message": message}))).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_works_for_one_key_until_the_node_has_joined() {
        let mut ledger = Ledger::default();
        let machine = Machine { secret_digest: Some(digest("secret")), ..crate::plan::tests::machine(1, 0) };
        ledger.machines.insert("a".to_owned(), machine);
        let calls =
            [("a", "wrong", "thief"), ("b", "secret", "thief"), ("a", "secret", "node"), ("a", "secret", "thief")];
        assert_eq!(
            calls.map(|(id, secret, key)| bind(&mut ledger, id, &digest(secret), key)),
            [false, false, true, false]
        );
        assert!(bind(&mut ledger, "a", &digest("secret"), "node"));
        ledger.record_join("a");
        assert!(!bind(&mut ledger, "a", &digest("secret"), "node"));
    }
}
