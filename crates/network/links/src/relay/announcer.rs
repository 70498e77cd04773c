//! Tells a relay which nodes a gateway process expects.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http::header::HOST;
use http::{Request, StatusCode};
use http_body_util::Full;
use ring::rand::SystemRandom;
use runtime::{BoxError, error_chain};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use url::Position;

use super::announcement::{self, Claims, HEADER, PATH};
use crate::admission::Admission;
use crate::{Endpoint, RelayUrl, SecretKey};

/// A relay keeps announcements only in memory.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);
/// Each announcement lists all nodes. This is also the delay after a failure.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const UNSUPPORTED_INTERVAL: Duration = Duration::from_secs(600);
const TIMEOUT: Duration = Duration::from_secs(20);

/// The result of an announcement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The relay admits the nodes even if it is full.
    Accepted,
    /// The gateway is not in the relay's [`admitted`](super::Options::admitted).
    UnknownGateway,
    /// The relay is another program, or a proxy does not pass the request.
    Unsupported,
    /// The cause of any other failure.
    Failed(String),
}

/// The announcements of one endpoint to one relay.
#[derive(Clone, Debug)]
pub struct Announcer {
    /// The relay admits this endpoint too. It has the resolver and the trusted CAs for `relay`.
    pub endpoint: Endpoint,
    /// The key of the gateway's ticket.
    pub gateway_key: SecretKey,
    /// The source of the expected nodes. `None` announces only the endpoint.
    pub admission: Option<Admission>,
    /// One of the endpoint's relays.
    pub relay: RelayUrl,
}

impl Announcer {
    /// Announces the nodes now, after each change and periodically, and passes each result to `report`.
    pub async fn run(&self, mut report: impl FnMut(Outcome)) {
        let random = ring::rand::generate(&SystemRandom::new()).expect("the system has random numbers");
        let session = u128::from_ne_bytes(random.expose());
        // A relay gets the nodes only after it has accepted an empty announcement.
        let mut is_admitted = false;
        for sequence in 1..=u64::MAX {
            let body = if is_admitted { self.read_body() } else { String::new() };
            let claims = Claims::new(self.gateway_key.public(), self.endpoint.id(), session, sequence, body.as_bytes());
            let outcome = match timeout(TIMEOUT, self.send(&claims, body.clone())).await {
                Ok(Ok(outcome)) => outcome,
                Ok(Err(error)) => Outcome::Failed(error_chain(&*error)),
                Err(_) => Outcome::Failed(format!("no response within {TIMEOUT:?}")),
            };
            let interval;
            (is_admitted, interval) = match outcome {
                Outcome::Accepted => (true, REPEAT_INTERVAL),
                Outcome::UnknownGateway => (false, REPEAT_INTERVAL),
                Outcome::Unsupported => (false, UNSUPPORTED_INTERVAL),
                Outcome::Failed(_) => (is_admitted, MIN_INTERVAL),
            };
            report(outcome);
            tokio::select! {
                () = sleep(interval) => {}
                () = self.wait_for_change(&body), if is_admitted => {}
                () = self.wait_for_disconnect() => {}
            }
        }
    }

    fn read_body(&self) -> String {
        self.admission.as_ref().map(|admission| announcement::encode(&admission.expected_nodes())).unwrap_or_default()
    }

    async fn wait_for_change(&self, body: &str) {
        let Some(admission) = &self.admission else { return std::future::pending().await };
        let mut changes = admission.subscribe();
        loop {
            sleep(MIN_INTERVAL).await;
            changes.mark_unchanged();
            if self.read_body() != body || changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// The relay may have restarted then.
    async fn wait_for_disconnect(&self) {
        self.endpoint.online().await;
        self.endpoint.offline().await;
        sleep(MIN_INTERVAL).await;
    }

    async fn send(&self, claims: &Claims, body: String) -> Result<Outcome, BoxError> {
        let iroh = self.endpoint.iroh().ok_or("the endpoint is closed")?;
        let resolver = iroh.dns_resolver()?.clone();
        let tls = iroh.tls_config().clone();
        // A clone would keep the UDP port of an endpoint that closes.
        drop(iroh);

        let request = Request::put(PATH)
            .header(HOST, &self.relay[Position::BeforeHost..Position::AfterPort])
            .header(HEADER, claims.sign(&self.gateway_key))
            .body(Full::new(Bytes::from(body)))?;
        let read_outcome = |response: http::Response<_>| {
            std::future::ready(outcome_of(response.status(), response.headers().contains_key(HEADER)))
        };
        let stream = self.connect(&resolver).await?;
        if self.relay.scheme() == "http" {
            return Ok(transport::http1::exchange(stream, request, read_outcome).await?);
        }
        let name = self.relay.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let stream = transport::tls::connect(tls, name, stream).await?;
        Ok(transport::http1::exchange(stream, request, read_outcome).await?)
    }

    /// Dials all addresses at once, because one family may have no route.
    async fn connect(&self, resolver: &iroh::dns::DnsResolver) -> Result<TcpStream, BoxError> {
        let port = self.relay.port_or_known_default().ok_or("the relay's URL has no port")?;
        let mut addresses = std::pin::pin!(resolver.resolve_host_all(&self.relay, TIMEOUT).fuse());
        let mut attempts = FuturesUnordered::new();
        let mut last_error: BoxError = "the relay's host has no address".into();
        loop {
            tokio::select! {
                Some(address) = addresses.next() => match address {
                    Ok(address) => attempts.push(TcpStream::connect(SocketAddr::new(address, port))),
                    Err(error) => last_error = error.into(),
                },
                Some(attempt) = attempts.next() => match attempt {
                    Ok(stream) => return Ok(stream),
                    Err(error) => last_error = error.into(),
                },
                else => return Err(last_error),
            }
        }
    }
}

/// `is_from_relay` tells whether the response has the header of a relay that takes announcements.
fn outcome_of(status: StatusCode, is_from_relay: bool) -> Outcome {
    match status {
        StatusCode::NO_CONTENT if is_from_relay => Outcome::Accepted,
        StatusCode::FORBIDDEN if is_from_relay => Outcome::UnknownGateway,
        _ if is_from_relay || status.is_server_error() || status == StatusCode::PAYLOAD_TOO_LARGE => {
            Outcome::Failed(format!("the response was {status}"))
        }
        _ => Outcome::Unsupported,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_response_of_a_proxy_is_not_taken_for_that_of_the_relay() {
        for (status, is_from_relay, expected) in [
            (204, true, Outcome::Accepted),
            (204, false, Outcome::Unsupported),
            (403, true, Outcome::UnknownGateway),
            (403, false, Outcome::Unsupported),
            (404, false, Outcome::Unsupported),
            (502, false, Outcome::Failed("the response was 502 Bad Gateway".into())),
        ] {
            assert_eq!(outcome_of(StatusCode::from_u16(status).unwrap(), is_from_relay), expected, "{status}");
        }
    }
}
