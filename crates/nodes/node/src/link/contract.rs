//! Shuts a rented node down when its gateway (the server that hosts its cluster) no longer uses it.
//!
//! The gateway normally ends a rental (a *contract*) by publishing a record from the cluster owner's AT Protocol
//! account, which it cannot do if the owner's sign-in has expired. A VM that powers off also ends its contract.

use crate::node_object::heartbeat;
use bytes::Bytes;
use http::StatusCode;
use std::time::{Duration, Instant};

pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(15);
const MAX_RESPONSE_BYTES: usize = 4096;

/// Polls the gateway until it answers 410 Gone. Any other result may be an outage, during which Pods keep running.
/// No poll is needed while the gateway replies to the heartbeats, because it refuses those of a released node.
pub(super) async fn wait_until_ended(gateway: links::Client, contract: String, interval: Duration) {
    loop {
        tokio::time::sleep(interval).await;
        heartbeat::until_unconfirmed().await;
        if poll(&gateway, &contract).await.is_ok_and(|status| status == StatusCode::GONE) {
            return;
        }
    }
}

/// Returns the time of a poll on an open connection.
pub(super) async fn measure_round_trip(gateway: &links::Client, contract: &str) -> Result<Duration, links::Error> {
    poll(gateway, contract).await?;
    let started_at = Instant::now();
    poll(gateway, contract).await?;
    Ok(started_at.elapsed())
}

async fn poll(gateway: &links::Client, contract: &str) -> Result<StatusCode, links::Error> {
    let request = http::Request::get(format!("/contracts/{contract}")).body(Bytes::new());
    let request = request.expect("a validated contract name is a valid path segment");
    Ok(links::http::send(gateway, links::http::ALPN, request, MAX_RESPONSE_BYTES).await?.status())
}
