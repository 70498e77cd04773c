//! The subresource `trust` of the bidder's MarketIdentity, which changes vouches with the bidder's own session.

use anyhow::{Context, Result};
use apimachinery::status::ApiError;
use atproto::{AtIdentifier, Did};
use bidder::{Bidder, IDENTITY_NAME};
use controller_runtime::{Body, Client};
use http_body_util::{BodyExt, Limited};
use market::trust::Change;
use serde::Deserialize;
use serde_json::{Value, json};
use std::pin::Pin;

pub(crate) const RESOURCE_AND_SUBRESOURCE: (&str, &str) = ("marketidentities", "trust");
const MAX_REQUEST_BYTES: usize = 4096;

/// Makes the bidder behind `client` change its own records about `subject`. Returns the DID of `subject`.
pub async fn change_trust(client: &Client, change: Change, subject: &AtIdentifier) -> Result<Did> {
    let (resource, subresource) = RESOURCE_AND_SUBRESOURCE;
    let api_version = market::Kind::MarketIdentity.api_kind().api_version();
    let path = format!("/apis/{api_version}/{resource}/{IDENTITY_NAME}/{subresource}");
    let response = client.post_json::<Value>(&path, &json!({"change": change, "subject": subject})).await;
    let response = response.with_context(|| format!("cannot change the bidder's trust in {subject}"))?;
    Ok(Did::deserialize(&response["details"]["name"])?)
}

/// Applies the change in `body`, and returns the DID of its subject.
pub(super) async fn serve(bidder: &Bidder, body: Body) -> Result<Did, ApiError> {
    #[derive(Deserialize)]
    struct Input {
        change: Change,
        subject: AtIdentifier,
    }
    // The compiler cannot prove that the caller's future is `Send` unless this one's type is erased.
    let read: Pin<Box<dyn Future<Output = _> + Send>> = Box::pin(Limited::new(body, MAX_REQUEST_BYTES).collect());
    let body = read.await;
    let body = body.map_err(|error| ApiError::bad_request(error.to_string()))?.to_bytes();
    let input: Input = serde_json::from_slice(&body).map_err(|error| ApiError::bad_request(error.to_string()))?;
    bidder.change_trust(input.change, &input.subject).await.map_err(|error| match error.is_retryable() {
        true => ApiError::unavailable(error.message),
        false => ApiError::bad_request(error.message),
    })
}
