//! Serves `getSecrets`, with which a guest fetches its secret files.
//!
//! The guest authenticates with a workload token. The rental's ID in the path is public.

use crate::stored::StoredRental;
use crate::{Phase, Rentals};
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use market_protocol::guest_events::Topic;
use market_protocol::guest_secrets::GET_SECRETS_PATH;
use market_protocol::records::guest::{SecretsApplied, SecretsSource};
use serde_json::json;

pub(crate) fn router(rentals: Rentals) -> Router {
    Router::new().route(&format!("{GET_SECRETS_PATH}/{{id}}"), get(get_secrets)).with_state(rentals)
}

async fn get_secrets(
    State(rentals): State<Rentals>,
    Path(id): Path<String>,
    headers: HeaderMap,
) -> Result<Response, Rejection> {
    let token = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    let token = token.ok_or_else(|| Rejection::Unauthorized("the request has no workload token".into()))?;
    let stored = rentals.stored(&id).filter(StoredRental::is_active).ok_or(Rejection::NotFound)?;
    // The winner can still be replaced until it has issued its receipt.
    if stored.phase() == Phase::Requesting {
        return Err(Rejection::NotReady("the bidder's receipt has not arrived".into()));
    }
    let audience = super::token_audience(stored.owner(), &id, &stored.request());
    if let Err(error) = rentals.contracts().network().verify_workload_token(token, stored.contract(), &audience).await {
        tracing::debug!(rental = id, %error, "refused a workload token");
        if error.is_retryable() {
            return Err(Rejection::NotReady(error.message));
        }
        return Err(Rejection::Unauthorized(error.message));
    }
    let files = super::read(&rentals, &id).await.map_err(|_| Rejection::NotReady("cannot read the vault".into()))?;
    let files = files.ok_or(Rejection::NotFound)?;
    let marked = super::updates::mark_served(&rentals, &id, &files, SecretsSource::GetSecrets).await;
    marked.map_err(|_| Rejection::NotReady("cannot write to the store".into()))?;
    // The VM reports next that it has written the files. After a failure, a slower poll finds that report.
    if stored.contract().guest_events().latest::<SecretsApplied>().is_none() {
        let _ = rentals.contracts().expect_guest_event(&id, &Topic::of::<SecretsApplied>()).await;
    }
    Ok(([(header::CACHE_CONTROL, "no-store"), (header::CONTENT_TYPE, "application/json")], files).into_response())
}

enum Rejection {
    Unauthorized(String),
    NotFound,
    NotReady(String),
}

impl IntoResponse for Rejection {
    fn into_response(self) -> Response {
        let (status, name, message) = match self {
            Self::Unauthorized(message) => (StatusCode::UNAUTHORIZED, "Unauthorized", message),
            Self::NotFound => (StatusCode::NOT_FOUND, "NotFound", "the rental has ended or has no secrets".into()),
            Self::NotReady(message) => (StatusCode::SERVICE_UNAVAILABLE, "NotReady", message),
        };
        (status, Json(json!({"error": name, "message": message}))).into_response()
    }
}
