//! Routes the HTTP calls of rented VMs to the replica that runs their contracts.
//!
//! Every call is a GET request whose path ends with the contract's name. Nodes and plain VMs use the same paths.

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use http::{Method, StatusCode, header};
use market::{Contracts, Location};
use replicas::Shard;
use runtime::{BoxError, TaskSet, error_chain};
use serde::{Deserialize, Serialize};
use server_base::peers::Peers;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tower_service::Service as _;

const SERVICE: &str = "guest calls";
/// Larger than the secrets of one VM.
const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// The calls are not authenticated yet, and their lookups must leave room in the store for the heartbeats.
const MAX_CONCURRENT_LOOKUPS: usize = 2;

#[derive(Serialize, Deserialize)]
struct ForwardedCall {
    path: String,
    authorization: Option<String>,
}

/// The body is JSON, or empty.
#[derive(Serialize, Deserialize)]
struct ForwardedResponse {
    status: u16,
    body: String,
}

/// The APIs that rented VMs call. Clones share the same state.
#[derive(Clone)]
pub(super) struct GuestCalls {
    contracts: Contracts,
    peers: Peers,
    nodes: Router,
    plain_vms: Router,
    lookup_permits: Arc<Semaphore>,
}

impl GuestCalls {
    /// Also accepts the calls that other replicas forward, until `tasks` shuts down.
    pub(super) fn start(contracts: Contracts, nodes: Router, plain_vms: Router, peers: Peers, tasks: &TaskSet) -> Self {
        let lookup_permits = Arc::new(Semaphore::new(MAX_CONCURRENT_LOOKUPS));
        let calls = Self { contracts, peers, nodes, plain_vms, lookup_permits };
        let handler = calls.clone();
        calls.peers.serve_calls(SERVICE, tasks, move |call| handler.clone().serve_forwarded(call));
        calls
    }

    /// Returns the routes for links, which nodes and plain VMs use.
    pub(super) fn link_routes(&self) -> Router {
        let calls = self.clone();
        Router::new().fallback(move |request: Request| calls.clone().serve(request))
    }

    /// Returns the routes for the gateway's port, which only plain VMs use.
    pub(super) fn public_routes(&self) -> Router {
        let calls = self.clone();
        Router::new().fallback(move |request: Request| {
            let mut calls = calls.clone();
            async move {
                if is_of_plain_vm(request.uri().path()) {
                    return calls.serve(request).await;
                }
                let Ok(response) = calls.plain_vms.call(request).await;
                response
            }
        })
    }

    async fn serve(self, request: Request) -> Response {
        if request.method() != Method::GET {
            return self.serve_here(request).await;
        }
        let authorization = request.headers().get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let call =
            ForwardedCall { path: request.uri().path().to_owned(), authorization: authorization.map(Into::into) };
        match self.forward(call).await {
            Ok(Some(response)) => response,
            Ok(None) => self.serve_here(request).await,
            Err(error) => {
                tracing::debug!(error = error_chain(&*error), "cannot forward the call of a rented VM");
                let body = serde_json::json!({"error": "NotReady", "message": "the contract's replica is unreachable"});
                (StatusCode::SERVICE_UNAVAILABLE, axum::Json(body)).into_response()
            }
        }
    }

    async fn serve_here(mut self, request: Request) -> Response {
        let routes = if is_of_plain_vm(request.uri().path()) { &mut self.plain_vms } else { &mut self.nodes };
        let Ok(response) = routes.call(request).await;
        response
    }

    /// Returns `None` if this replica must serve the call.
    async fn forward(&self, call: ForwardedCall) -> Result<Option<Response>, BoxError> {
        let permit = self.lookup_permits.acquire().await?;
        let Location::Shard(shard) = self.contracts.locate(contract_name(&call.path)).await? else { return Ok(None) };
        drop(permit);
        let response = self.peers.call_owner(Shard::try_from(shard)?, SERVICE, &serde_json::to_vec(&call)?).await?;
        let Some(response) = response else { return Ok(None) };
        // The parser's message could quote a secret.
        let ForwardedResponse { status, body } = serde_json::from_slice(&response).map_err(|_| "invalid response")?;
        let headers = [(header::CACHE_CONTROL, "no-store"), (header::CONTENT_TYPE, "application/json")];
        Ok(Some((StatusCode::from_u16(status)?, headers, body).into_response()))
    }

    async fn serve_forwarded(self, call: Vec<u8>) -> Result<Vec<u8>, BoxError> {
        let ForwardedCall { path, authorization } = serde_json::from_slice(&call)?;
        if self.contracts.get(contract_name(&path)).is_none() {
            return Err("this replica does not run the contract".into());
        }
        let mut request = Request::get(path).body(Body::empty())?;
        if let Some(authorization) = authorization {
            request.headers_mut().insert(header::AUTHORIZATION, authorization.try_into()?);
        }
        let (head, body) = self.serve_here(request).await.into_parts();
        let body = String::from_utf8(axum::body::to_bytes(body, MAX_RESPONSE_BYTES).await?.into())?;
        Ok(serde_json::to_vec(&ForwardedResponse { status: head.status.as_u16(), body })?)
    }
}

fn contract_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

fn is_of_plain_vm(path: &str) -> bool {
    contract_name(path).starts_with(rental::ID_PREFIX)
}
