//! Obtains and renews the node's client certificate.

use crate::machine::Guest;
use crate::power::{Power, State};
use async_trait::async_trait;
use bytes::Bytes;
use controller_runtime::{Body, Client, HttpOptions, HttpTransport, Transport};
use node_api::{BootConfig, JoinRequest, JoinResponse, JoinSecret};
use parking_lot::Mutex;
use runtime::{BoxError, error_chain};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

/// How long the agent retries its join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(120);
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// A certificate and its key, in PEM format.
type Credential = (String, String);

/// A transport that authenticates with the node's current certificate.
pub(super) struct NodeTransport {
    pub(super) config: BootConfig,
    power: Power,
    current: Mutex<(Arc<HttpTransport>, Credential)>,
}

impl NodeTransport {
    /// Exchanges the join secret for a certificate.
    pub(super) async fn join(config: BootConfig, secret: JoinSecret, guest: &Guest) -> Result<Self, BoxError> {
        let mut options = HttpOptions::new(&config.server, &config.certificate_authority);
        options.token = Some(secret.token);
        let client = Client::of_credential(Arc::new(HttpTransport::new(options)?));
        let path = node_api::join_path(&config.cluster, &config.node_name);
        let (key, request) = generate_key()?;
        let attempt = || async {
            let _permit = guest.host.handshakes.acquire().await;
            client.post_json::<JoinResponse>(&path, &request).await
        };
        let response = runtime::retry(super::backoff(), attempt, |error, attempts| {
            let is_retryable = error.api().is_none_or(|status| status.code >= 500 || status.code == 429);
            is_retryable && attempts.elapsed < JOIN_TIMEOUT
        });
        let response = response.await.map_err(|error| format!("cannot join: {}", error_chain(&error)))?;
        let current = Mutex::new(connect(&config, (response.certificate, key))?);
        Ok(Self { config, power: guest.power.clone(), current })
    }

    pub(super) fn credential(&self) -> Credential {
        self.current.lock().1.clone()
    }

    /// Renews the certificate when it is due, and closes the connection when the machine is suspended.
    pub(super) async fn maintain(&self) -> Infallible {
        loop {
            let check = async {
                tokio::time::sleep(RENEWAL_CHECK_INTERVAL).await;
                self.power.until(State::Running).await;
                self.renew_if_due().await
            };
            let result = match self.power.unless_suspended(check).await {
                Some(result) => result,
                None => {
                    let result = self.reconnect(self.credential());
                    self.power.until_not(State::Suspended).await;
                    result
                }
            };
            if let Err(error) = result {
                tracing::warn!(error = error_chain(&*error), "cannot renew the certificate of a simulated node");
            }
        }
    }

    async fn renew_if_due(&self) -> Result<(), BoxError> {
        let (transport, (certificate, _)) = self.current.lock().clone();
        if jiff::Timestamp::now().as_second() < renewal_time(&certificate)? {
            return Ok(());
        }
        let (key, request) = generate_key()?;
        let path = node_api::join_path(&self.config.cluster, &self.config.node_name);
        let response: JoinResponse = Client::of_credential(transport).post_json(&path, &request).await?;
        self.reconnect((response.certificate, key))
    }

    fn reconnect(&self, credential: Credential) -> Result<(), BoxError> {
        *self.current.lock() = connect(&self.config, credential)?;
        Ok(())
    }
}

#[async_trait]
impl Transport for NodeTransport {
    async fn send(&self, request: http::Request<Bytes>) -> Result<http::Response<Body>, BoxError> {
        // A request of a frozen node could call a webhook, which would wake the cluster.
        self.power.until(State::Running).await;
        let transport = self.current.lock().0.clone();
        self.power.unless_suspended(transport.send(request)).await.ok_or("the node was suspended")?
    }
}

fn generate_key() -> Result<(String, JoinRequest), BoxError> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let certificate_request = rcgen::CertificateParams::default().serialize_request(&key)?.pem()?;
    Ok((key.serialize_pem(), JoinRequest { certificate_request }))
}

fn connect(config: &BootConfig, credential: Credential) -> Result<(Arc<HttpTransport>, Credential), BoxError> {
    let mut options = HttpOptions::new(&config.server, &config.certificate_authority);
    options.client_certificate = Some(credential.clone());
    if let Some(interval) = node_api::heartbeat::rare_api_ping_interval(&config.server) {
        options.keep_alive_interval = interval;
        options.keep_alive_timeout = interval;
    }
    Ok((Arc::new(HttpTransport::new(options)?), credential))
}

/// Returns the Unix time at which a third of a certificate's lifetime is left.
fn renewal_time(certificate: &str) -> Result<i64, BoxError> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(certificate.as_bytes())?;
    let certificate = pem.parse_x509()?;
    let not_after = certificate.validity().not_after.timestamp();
    Ok(not_after - (not_after - certificate.validity().not_before.timestamp()) / 3)
}
