//! Connects a rented node to its gateway over an iroh link. [`node_api::rented`] describes the protocol.

use super::bidder::{BidderClient, parse_response};
use super::{heartbeat, loopback};
use crate::machine::Guest;
use bytes::Bytes;
use http::{Request, Response, StatusCode, header};
use links::owner::Follower;
use links::{Endpoint, SecretKey, Ticket, Udp};
use node_api::enrolment::ROUND_TRIP_HEADER;
use node_api::rented::{SecretFile, link_credential, parse_secret_files};
use node_api::{BootConfig, GuestBoot, JoinSecret, LinkBoot};
use runtime::{BoxError, error_chain};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long the agent retries a step of its bootstrap.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(300);
/// The agent's interval.
const CONTRACT_POLL_INTERVAL: Duration = Duration::from_secs(15);
const MAX_RESPONSE_BYTES: usize = 1 << 20;

pub(super) struct Link {
    boot: LinkBoot,
    endpoint: Endpoint,
    pub(super) gateway: links::Client,
}

impl Link {
    pub(super) async fn bind(boot: LinkBoot, enrolment_secret: Option<&str>) -> Result<Self, BoxError> {
        boot.validate()?;
        let ticket: Ticket = boot.ticket.parse().map_err(|error| format!("the ticket is invalid: {error}"))?;
        ticket.relays().try_for_each(|relay| loopback::require_loopback(relay))?;
        let options = links::Options {
            relays: ticket.relays().cloned().collect(),
            relay_ca_pem: boot.relay_ca_pem.clone(),
            udp: Udp::Off,
            ..links::Options::default()
        };
        let endpoint = Endpoint::bind_with_secret(SecretKey::generate(), options, enrolment_secret).await?;
        Ok(Self { boot, gateway: endpoint.client(ticket), endpoint })
    }

    /// Returns the node's configuration, with a local proxy to the gateway as its server, and its join secret.
    pub(super) async fn bootstrap(
        &self,
        guest: GuestBoot,
        bind_secret: JoinSecret,
    ) -> Result<(BootConfig, JoinSecret), BoxError> {
        let bidder = Arc::new(BidderClient::new(guest, bind_secret.token)?);
        let address = format!("iroh://{}", self.endpoint.ticket());
        runtime::spawn({
            let bidder = bidder.clone();
            async move {
                if let Err(error) = retry("report the node's address", || bidder.report_address(&address)).await {
                    tracing::warn!("{error}");
                }
            }
        });
        let fetch = || async {
            let token = bidder.workload_token(&self.boot.audience).await?;
            self.fetch_secrets(Request::builder(), &token).await
        };
        self.use_api_proxy(&retry("fetch the node's credentials", fetch).await?).await
    }

    /// Like [`Self::bootstrap`], for a cloud node.
    pub(super) async fn enrol(&self, secret: &str) -> Result<(BootConfig, JoinSecret), BoxError> {
        let fetch = || async {
            self.poll_contract().await?;
            let started_at = Instant::now();
            self.poll_contract().await?;
            let round_trip = started_at.elapsed().as_micros().to_string();
            self.fetch_secrets(Request::builder().header(ROUND_TRIP_HEADER, round_trip), secret).await
        };
        self.use_api_proxy(&retry("enrol the node", fetch).await?).await
    }

    async fn use_api_proxy(&self, files: &[SecretFile]) -> Result<(BootConfig, JoinSecret), BoxError> {
        let (mut config, secret) = parse_secret_files(files)?;
        let follower = Follower::start(self.gateway.clone(), config.cluster.clone(), link_credential(files)).await;
        runtime::spawn(follower.run());
        let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        config.server = format!("https://{}", listener.local_addr()?);
        runtime::spawn(links::dumbpipe::proxy(listener, self.gateway.clone()));
        Ok((config, secret))
    }

    async fn poll_contract(&self) -> Result<Response<Bytes>, BoxError> {
        self.send(Request::get(format!("/contracts/{}", self.boot.contract))).await
    }

    async fn fetch_secrets(&self, request: http::request::Builder, token: &str) -> Result<Vec<SecretFile>, BoxError> {
        let request = request.uri(self.boot.secrets_path());
        let response = self.send(request.header(header::AUTHORIZATION, format!("Bearer {token}"))).await?;
        Ok(serde_json::from_value(parse_response(&response)?)?)
    }

    /// Polls the gateway until it responds with 410 Gone. Any other result may be an outage. Replies to the
    /// heartbeats replace the polls.
    pub(super) async fn contract_ended(&self, guest: Arc<Guest>) {
        loop {
            tokio::time::sleep(CONTRACT_POLL_INTERVAL).await;
            heartbeat::wait_for(&guest, |schedule| !schedule.is_confirmed()).await;
            let response = self.poll_contract().await;
            if response.is_ok_and(|response| response.status() == StatusCode::GONE) {
                return;
            }
        }
    }

    async fn send(&self, request: http::request::Builder) -> Result<Response<Bytes>, BoxError> {
        let request = request.body(Bytes::new())?;
        Ok(links::http::send(&self.gateway, links::http::ALPN, request, MAX_RESPONSE_BYTES).await?)
    }
}

/// Even a rejection may be temporary, because the machine can start before the gateway has read the receipt.
async fn retry<T, F>(action: &str, attempt: impl FnMut() -> F) -> Result<T, BoxError>
where
    F: Future<Output = Result<T, BoxError>>,
{
    let result = runtime::retry(super::backoff(), attempt, |error, attempts| {
        tracing::debug!(error = error_chain(&**error), "a simulated node cannot {action} yet");
        attempts.elapsed < BOOTSTRAP_TIMEOUT
    });
    result.await.map_err(|error| format!("cannot {action}: {}", error_chain(&*error)).into())
}
