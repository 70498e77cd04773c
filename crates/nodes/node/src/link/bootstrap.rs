//! Connects a rented node to its *gateway*, the server that hosts its cluster.
//!
//! The agent gets a *workload token*, a JWT that identifies the VM, from the *bidder*, the third party that runs the
//! VM, and presents it to the gateway in exchange for the node's configuration and join secret. It then runs a local
//! TCP proxy to the API server over iroh (peer-to-peer QUIC), so the rest of the agent works as on a local node. The
//! agent never contacts the bidder again. A cloud node presents the secret from its user data instead of a token.

use super::login::describe_rejection;
use super::{Bidder, CONTRACT_ENDED, NodeLink, contract};
use bytes::Bytes;
use futures_util::FutureExt;
use links::Ticket;
use links::owner::Follower;
use node_api::enrolment::ROUND_TRIP_HEADER;
use node_api::rented::{SecretFile, link_credential, parse_secret_files};
use node_api::{BootConfig, JoinSecret, LinkBoot};
use runtime::{BackoffOptions, BoxError};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// How long a step is retried, for example while the bidder or the gateway restarts.
const RETRY_TIMEOUT: Duration = Duration::from_secs(300);

const MAX_SECRETS_BYTES: usize = 1 << 20;

/// Returns the node's configuration, with the local proxy as its server, and its join secret.
pub(crate) async fn bootstrap(boot: &LinkBoot, bidder: Bidder) -> Result<(BootConfig, JoinSecret), BoxError> {
    let (link, gateway) = connect(boot, None).await?;
    let bidder = Arc::new(bidder);
    runtime::spawn(report_address(bidder.clone(), format!("iroh://{}", link.endpoint.ticket())));
    let fetch = || fetch_secrets(boot, &bidder, &gateway);
    let files = retry("fetch the node's credentials", RETRY_TIMEOUT, fetch).await?;
    use_api_proxy(&files, link, gateway).await
}

/// Like [`bootstrap`], for a cloud node.
pub(crate) async fn enrol(boot: &LinkBoot, secret: &str) -> Result<(BootConfig, JoinSecret), BoxError> {
    let (link, gateway) = connect(boot, Some(secret)).await?;
    let fetch = || async {
        let round_trip = contract::measure_round_trip(&gateway, &boot.contract).await?;
        let request =
            http::Request::get(boot.secrets_path()).header(ROUND_TRIP_HEADER, round_trip.as_micros().to_string());
        request_secrets(request, secret, &gateway).await
    };
    let files = retry("enrol the node", RETRY_TIMEOUT, fetch).await?;
    use_api_proxy(&files, link, gateway).await
}

/// Binds the node's endpoint, and starts to poll the contract.
async fn connect(
    boot: &LinkBoot,
    enrolment_secret: Option<&str>,
) -> Result<(&'static NodeLink, links::Client), BoxError> {
    boot.validate()?;
    // A ticket is an iroh address, which includes a public key and relay servers.
    let ticket: Ticket = boot.ticket.parse().map_err(|error| format!("the gateway's ticket is invalid: {error}"))?;
    let relays = ticket.relays().cloned().collect();
    let link =
        super::bind_with_gateway(relays, boot.relay_ca_pem.clone(), Some(ticket), enrolment_secret.map(str::to_owned))
            .await?;
    let gateway = link.gateway.clone().ok_or("the node's endpoint was bound without a gateway")?;
    // The contract is the rental of this VM. The agent exits when it ends.
    let contract_ended = contract::wait_until_ended(gateway.clone(), boot.contract.clone(), contract::POLL_INTERVAL);
    link.runtime.spawn(contract_ended.map(|()| CONTRACT_ENDED.notify_one()));
    Ok((link, gateway))
}

async fn use_api_proxy(
    files: &[SecretFile],
    link: &NodeLink,
    gateway: links::Client,
) -> Result<(BootConfig, JoinSecret), BoxError> {
    let (mut config, secret) = parse_secret_files(files)?;
    let follower = Follower::start(gateway.clone(), config.cluster.clone(), link_credential(files)).await;
    link.runtime.spawn(follower.run());
    // TLS runs through the proxy, and the API server's certificate is valid for 127.0.0.1.
    config.server = format!("https://{}", link.runtime.spawn(start_api_proxy(gateway)).await??);
    Ok((config, secret))
}

async fn report_address(bidder: Arc<Bidder>, address: String) {
    if let Err(error) = retry("report the node's address", RETRY_TIMEOUT, || bidder.report_address(&address)).await {
        tracing::error!("{error}");
    }
}

/// Calls the gateway's `getSecrets` with a new workload token.
pub(super) async fn fetch_secrets(
    boot: &LinkBoot,
    bidder: &Bidder,
    gateway: &links::Client,
) -> Result<Vec<SecretFile>, BoxError> {
    let token = bidder.workload_token(&boot.audience).await?;
    request_secrets(http::Request::get(boot.secrets_path()), &token, gateway).await
}

async fn request_secrets(
    request: http::request::Builder,
    token: &str,
    gateway: &links::Client,
) -> Result<Vec<SecretFile>, BoxError> {
    let request = request.header(http::header::AUTHORIZATION, format!("Bearer {token}")).body(Bytes::new())?;
    let response = links::http::send(gateway, links::http::ALPN, request, MAX_SECRETS_BYTES).await;
    let response = response.map_err(|error| format!("cannot reach the gateway: {}", runtime::error_chain(&error)))?;
    if !response.status().is_success() {
        return Err(format!("the gateway answered {}", describe_rejection(&response)).into());
    }
    // The parser's message could quote a secret.
    serde_json::from_slice(response.body()).map_err(|_| "the gateway's response is not a list of files".into())
}

async fn start_api_proxy(gateway: links::Client) -> std::io::Result<SocketAddr> {
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = listener.local_addr()?;
    runtime::spawn(links::dumbpipe::proxy(listener, gateway));
    Ok(address)
}

/// Retries `attempt` for `timeout`. Even a rejection may be temporary, because the VM can start before the bidder and the
/// gateway have read each other's published records of the rental.
pub(super) async fn retry<T, F: Future<Output = Result<T, BoxError>>>(
    action: &str,
    timeout: Duration,
    attempt: impl Fn() -> F,
) -> Result<T, BoxError> {
    let (initial, max) = (Duration::from_millis(100), Duration::from_secs(5));
    let options = BackoffOptions { initial, max, ..BackoffOptions::default() };
    let result = runtime::retry(options, attempt, |error, attempts| {
        let has_time_left = attempts.elapsed < timeout;
        if has_time_left {
            tracing::warn!(error = runtime::error_chain(&**error), "cannot {action} yet");
        }
        has_time_left
    });
    result.await.map_err(|error| format!("cannot {action}: {}", runtime::error_chain(&*error)).into())
}
