//! Obtains the node's first certificate and registers its Node, with retries.

use super::JoinedNode;
use crate::identity::{self, Identity, IdentityError};
use crate::node_object::{self, NodeOptions, Registration};
use node_api::{BootConfig, JoinSecret};
use runtime::{BackoffOptions, BoxError};
use std::time::Duration;

/// How long each of the two steps is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);

/// How long registration is retried if admission control rejects the Node.
const REJECTED_RETRY_TIMEOUT: Duration = Duration::from_secs(5);

fn backoff() -> BackoffOptions {
    let (initial, max) = (Duration::from_millis(200), Duration::from_secs(5));
    BackoffOptions { initial, max, ..BackoffOptions::default() }
}

/// Exchanges the single-use join secret for a client certificate.
pub(super) async fn obtain_certificate(config: &BootConfig, secret: JoinSecret) -> Result<Identity, IdentityError> {
    let join = || identity::join(config, &secret);
    runtime::retry(backoff(), join, |error, attempts| {
        let should_retry = error.is_retryable() && attempts.elapsed < RETRY_TIMEOUT;
        if should_retry {
            tracing::warn!(error = runtime::error_chain(error), "cannot join yet");
        }
        should_retry
    })
    .await
}

/// Registers the Node.
pub(super) async fn register(node: &JoinedNode, options: &NodeOptions) -> Result<Registration, BoxError> {
    let register = || Registration::create(&node.client, &node.config, &node.machine, options);
    let result = runtime::retry(backoff(), register, |error, attempts| {
        let timeout = if node_object::is_rejected(error) { REJECTED_RETRY_TIMEOUT } else { RETRY_TIMEOUT };
        if attempts.elapsed < timeout {
            tracing::warn!(error = runtime::error_chain(error), "cannot register the node yet");
        }
        attempts.elapsed < timeout
    });
    result.await.map_err(|error| format!("cannot register the node: {}", runtime::error_chain(&error)).into())
}
