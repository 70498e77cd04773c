//! Passes the calls of the server's own AT Protocol relay to it. They need no credential, and return no HTML.

use crate::service::Gateway;
use crate::{ErrorKind, Result};
use axum::extract::Request;
use axum::response::Response;
use std::net::IpAddr;
use std::time::Duration;
use tower_service::Service as _;

const PATH_PREFIX: &str = "/xrpc/com.atproto.sync.";
/// How long a call waits for the relay, which starts after the gateway.
const START_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) fn is_route(gateway: &Gateway, path: &str) -> bool {
    gateway.options.atproto_relay.is_some() && path.starts_with(PATH_PREFIX)
}

pub(crate) async fn serve(gateway: &Gateway, address: IpAddr, mut request: Request) -> Result<Response> {
    let router = tokio::time::timeout(START_TIMEOUT, wait_for_relay(gateway)).await.ok().flatten();
    let not_running = || ErrorKind::ClusterUnavailable.with("the AT Protocol relay is not running; try again");
    request.extensions_mut().insert(address);
    let Ok(response) = router.ok_or_else(not_running)?.call(request).await;
    Ok(response)
}

async fn wait_for_relay(gateway: &Gateway) -> Option<axum::Router> {
    let mut relay = gateway.options.atproto_relay.clone()?;
    let router = relay.wait_for(Option::is_some).await.ok()?;
    router.clone()
}
