//! Obtains the node's first certificate and registers its Node, with retries.

use super::JoinedNode;
use crate::identity::{self, Identity, IdentityError};
use crate::node_object::{self, NodeOptions};
use node_api::{BootConfig, JoinSecret};
use runtime::{Backoff, BackoffOptions, BoxError};
use std::time::Duration;
use tokio::time::Instant;

/// How long each of the two steps is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);

/// How long registration is retried if admission control rejects the Node.
const REJECTED_RETRY_TIMEOUT: Duration = Duration::from_secs(5);

fn backoff() -> Backoff {
    let (initial, max) = (Duration::from_millis(200), Duration::from_secs(5));
    Backoff::new(BackoffOptions { initial, max, ..BackoffOptions::default() })
}

/// Exchanges the single-use join secret for a client certificate.
pub(super) async fn obtain_certificate(config: &BootConfig, secret: JoinSecret) -> Result<Identity, IdentityError> {
    let (started, mut backoff) = (Instant::now(), backoff());
    loop {
        match identity::join(config, &secret).await {
            Err(error) if error.is_retryable() && started.elapsed() < RETRY_TIMEOUT => {
                tracing::warn!(error = runtime::error_chain(&error), "cannot join yet");
                tokio::time::sleep(backoff.next_delay()).await;
            }
            other => return other,
        }
    }
}

/// Registers the Node and returns its UID.
pub(super) async fn register(node: &JoinedNode, options: &NodeOptions) -> Result<String, BoxError> {
    let (started, mut backoff) = (Instant::now(), backoff());
    let timeout = |error: &_| if node_object::is_rejected(error) { REJECTED_RETRY_TIMEOUT } else { RETRY_TIMEOUT };
    loop {
        match node_object::register(&node.client, &node.config, &node.machine, options).await {
            Ok(node_uid) => return Ok(node_uid),
            Err(error) if started.elapsed() < timeout(&error) => {
                tracing::warn!(error = runtime::error_chain(&error), "cannot register the node yet");
                tokio::time::sleep(backoff.next_delay()).await;
            }
            Err(error) => return Err(format!("cannot register the node: {}", runtime::error_chain(&error)).into()),
        }
    }
}
