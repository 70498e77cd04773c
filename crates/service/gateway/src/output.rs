//! Sends the output of a method. A large one counts as a call, and is charged, until the client has read it.

use crate::limits::Lease;
use atproto::Did;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use controller_runtime::CallBudget;
use futures_util::stream;
use http::header;
use serde_json::Value;
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::mpsc;

/// An output of this size fits in the buffers of its connection, and is not charged.
const CHUNK_BYTES: usize = 64 << 10;
/// The time in which the client must read a larger output. The response is then cut off.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn respond(output: &Value, budget: &CallBudget, permit: Lease<Did>) -> Response {
    let json = Bytes::from(output.to_string());
    let content_type = (header::CONTENT_TYPE, "application/json".to_owned());
    if json.len() <= CHUNK_BYTES {
        return ([content_type], json).into_response();
    }
    let content_length = (header::CONTENT_LENGTH, json.len().to_string());
    let json = budget.attach_response(json);
    let (sender, mut receiver) = mpsc::channel(1);
    runtime::spawn(tokio::time::timeout(SEND_TIMEOUT, async move {
        let _permit = permit;
        for chunk in json.chunks(CHUNK_BYTES) {
            // A slice would keep the whole output in memory after the timeout.
            if sender.send(Ok::<_, Infallible>(Bytes::copy_from_slice(chunk))).await.is_err() {
                break;
            }
        }
    }));
    let body = Body::from_stream(stream::poll_fn(move |context| receiver.poll_recv(context)));
    ([content_type, content_length], body).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::Leases;

    #[tokio::test(start_paused = true)]
    #[expect(clippy::disallowed_methods, reason = "a test's client")]
    async fn an_unread_output_counts_as_a_call_until_the_timeout() {
        let (calls, did) = (Leases::new(), "did:web:example.com".parse::<Did>().unwrap());
        let acquire = || calls.try_acquire(&did, 1, "calls");
        let output = Value::from("x".repeat(4 * CHUNK_BYTES));
        let response = respond(&output, &CallBudget::unlimited(), acquire().unwrap());
        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
        assert!(body == output.to_string());

        let _unread = respond(&output, &CallBudget::unlimited(), acquire().unwrap());
        tokio::time::sleep(SEND_TIMEOUT / 2).await;
        assert!(acquire().is_err());
        tokio::time::sleep(SEND_TIMEOUT).await;
        assert!(acquire().is_ok());
    }
}
