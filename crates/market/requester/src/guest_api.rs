//! The HTTP API for the node agent in a rented VM. The agent fetches its join credential here, and checks whether the
//! VM is still rented.
//!
//! User data is public, so the agent must fetch its join credential. It authenticates with a workload token. The
//! contract's name in the path is public too.

use crate::node_contract::{NodeContract, secrets_path};
use crate::spec::token_audience;
use api::market::rented_node_labels;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use market::{Contracts, Location};
use node_api::BootConfig;
use node_api::rented::{BOOT_CONFIG_PATH, SecretFile};
use serde_json::json;
use std::fmt::Display;
use std::sync::Arc;
use vault::Vault;

#[derive(Clone)]
struct GuestApi {
    contracts: Contracts,
    vault: Arc<dyn Vault>,
}

impl GuestApi {
    fn active_contract(&self, name: &str) -> Option<NodeContract> {
        self.contracts.get(name).and_then(NodeContract::new).filter(NodeContract::is_active)
    }
}

pub(crate) fn router(contracts: Contracts, vault: Arc<dyn Vault>) -> Router {
    Router::new()
        .route("/xrpc/com.publicdomainrelay.temp.compute.secrets.getSecrets/{contract}", get(get_secrets))
        .route("/contracts/{contract}", get(check_contract))
        .with_state(GuestApi { contracts, vault })
}

/// The agent powers its VM off on `410 Gone`. That frees the VM even if the bidder cannot be told to destroy it.
async fn check_contract(State(api): State<GuestApi>, Path(name): Path<String>) -> StatusCode {
    match api.contracts.get(&name).map(NodeContract::new) {
        Some(Some(contract)) if contract.is_active() => StatusCode::NO_CONTENT,
        Some(_) => StatusCode::GONE,
        None if api.contracts.locate(&name).await == Ok(Location::Nowhere) => StatusCode::GONE,
        // The contract is moving between replicas.
        None => StatusCode::SERVICE_UNAVAILABLE,
    }
}

async fn get_secrets(
    State(api): State<GuestApi>,
    Path(name): Path<String>,
    headers: HeaderMap,
) -> Result<Response, Rejection> {
    let token = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    let token = token.ok_or_else(|| unauthorized("the request has no workload token"))?;
    let contract = api.active_contract(&name).ok_or_else(|| not_found("the contract does not exist or has ended"))?;
    // The winner can still be replaced until it has issued its receipt.
    let (Some(bidder), Some(_)) = (contract.winner(), contract.confirmed_at()) else {
        return Err(not_ready("the bidder's receipt has not arrived"));
    };
    let audience = token_audience(contract.owner());
    if let Err(error) = api.contracts.network().verify_workload_token(token, contract.state(), &audience).await {
        tracing::debug!(contract = name, %error, "refused a workload token");
        return Err(if error.is_retryable() { not_ready(error) } else { unauthorized(error) });
    }
    let stored = api.vault.get(&secrets_path(&name)).await.map_err(|_| not_ready("cannot read the vault"))?;
    let stored = stored.ok_or_else(|| not_found("the node has already joined"))?;
    // The parser's message could quote the secret.
    let files =
        with_node_labels(stored.value.expose(), bidder).map_err(|_| not_found("the stored secrets are invalid"))?;
    Ok(([(header::CACHE_CONTROL, "no-store")], Json(files)).into_response())
}

/// Parses the stored files, and adds the labels that depend on the auction's result to the boot configuration.
fn with_node_labels(stored: &[u8], bidder: &str) -> serde_json::Result<Vec<SecretFile>> {
    let mut files: Vec<SecretFile> = serde_json::from_slice(stored)?;
    for file in files.iter_mut().filter(|file| file.path == BOOT_CONFIG_PATH) {
        let mut config: BootConfig = serde_json::from_str(&file.value)?;
        config.labels.extend(rented_node_labels(bidder));
        file.value = serde_json::to_string(&config)?;
    }
    Ok(files)
}

struct Rejection {
    status: StatusCode,
    name: &'static str,
    message: String,
}

impl IntoResponse for Rejection {
    fn into_response(self) -> Response {
        (self.status, Json(json!({"error": self.name, "message": self.message}))).into_response()
    }
}

fn unauthorized(message: impl Display) -> Rejection {
    Rejection { status: StatusCode::UNAUTHORIZED, name: "Unauthorized", message: message.to_string() }
}

fn not_found(message: impl Display) -> Rejection {
    Rejection { status: StatusCode::NOT_FOUND, name: "NotFound", message: message.to_string() }
}

fn not_ready(message: impl Display) -> Rejection {
    Rejection { status: StatusCode::SERVICE_UNAVAILABLE, name: "NotReady", message: message.to_string() }
}
