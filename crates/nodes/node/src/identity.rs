//! Obtains and renews the node's client certificate.

use crate::suspension;
use async_trait::async_trait;
use controller_runtime::{Body, BoxError, HttpOptions, HttpTransport, Transport};
use http_body_util::BodyExt;
use node_api::{BootConfig, JoinRequest, JoinResponse, JoinSecret, join_path};
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use transport::{roots, tls};

/// Maximum size of a join response.
const MAX_RESPONSE_BYTES: usize = 256 * 1024;

/// How often the agent checks whether its certificate is due, and retries a failed renewal. After an outage, a node with
/// an expired certificate must renew it before the control plane declares the node unreachable.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// An error while obtaining a certificate.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IdentityError {
    /// Generating the key or the CSR failed.
    #[error("cannot generate a key")]
    Key(#[source] rcgen::Error),
    #[error("the credential cannot be used")]
    Transport(#[from] controller_runtime::HttpTransportError),
    #[error("the credential cannot be used")]
    Tls(#[source] BoxError),
    #[error("cannot reach {server}")]
    Unreachable {
        server: String,
        #[source]
        source: BoxError,
    },
    /// The API server returned an error status.
    #[error("{server} refused the join with {status}: {message}")]
    Refused { server: String, status: u16, message: String },
    /// The response does not contain a certificate.
    #[error("invalid join response: {0}")]
    InvalidResponse(String),
}

impl IdentityError {
    /// Whether a retry may succeed.
    pub(crate) fn is_retryable(&self) -> bool {
        match self {
            Self::Unreachable { .. } => true,
            Self::Refused { status, .. } => *status >= 500 || *status == 429,
            _ => false,
        }
    }
}

/// A client certificate and its private key, both in PEM format.
#[derive(Clone)]
pub(crate) struct Identity {
    pub(crate) certificate: String,
    pub(crate) key: String,
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Identity(..)")
    }
}

/// Generates a private key and a CSR, both in PEM.
pub(crate) fn generate_key_and_csr(node_name: &str) -> Result<(String, JoinRequest), IdentityError> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(IdentityError::Key)?;
    let mut parameters = rcgen::CertificateParams::default();
    parameters.distinguished_name = rcgen::DistinguishedName::new();
    parameters.distinguished_name.push(rcgen::DnType::CommonName, format!("system:node:{node_name}"));
    let certificate_request =
        parameters.serialize_request(&key).and_then(|request| request.pem()).map_err(IdentityError::Key)?;
    Ok((key.serialize_pem(), JoinRequest { certificate_request }))
}

/// Exchanges a join secret for a certificate.
pub(crate) async fn join(config: &BootConfig, secret: &JoinSecret) -> Result<Identity, IdentityError> {
    let mut options = HttpOptions::new(&config.server, &config.certificate_authority);
    options.token = Some(secret.token.clone());
    request_certificate(config, HttpTransport::new(options)?.into()).await
}

/// Requests a certificate, authenticating with the transport's credential.
async fn request_certificate(config: &BootConfig, transport: Arc<HttpTransport>) -> Result<Identity, IdentityError> {
    let (key, request) = generate_key_and_csr(&config.node_name)?;
    let body = serde_json::to_vec(&request).map_err(|error| IdentityError::InvalidResponse(error.to_string()))?;
    let request = http::Request::post(join_path(&config.cluster, &config.node_name))
        .header(http::header::CONTENT_TYPE, "application/json")
        .body(body.into())
        .map_err(|error| IdentityError::InvalidResponse(error.to_string()))?;
    let unreachable = |source: BoxError| IdentityError::Unreachable { server: config.server.clone(), source };
    let response = transport.send(request).await.map_err(unreachable)?;
    let server_time = response.headers().get(node_api::SERVER_TIME_HEADER);
    if let Some(milliseconds) = server_time.and_then(|value| value.to_str().ok()?.parse().ok()) {
        crate::boot::clock::advance_to_server_time(Duration::from_millis(milliseconds));
    }
    let status = response.status();
    let body = read_body(response.into_body()).await.map_err(unreachable)?;
    if !status.is_success() {
        let value: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
        let message = value["message"].as_str().unwrap_or("no reason given").to_owned();
        return Err(IdentityError::Refused { server: config.server.clone(), status: status.as_u16(), message });
    }
    let issued: JoinResponse =
        serde_json::from_slice(&body).map_err(|error| IdentityError::InvalidResponse(error.to_string()))?;
    Ok(Identity { certificate: issued.certificate, key })
}

/// Reads a response body of at most [`MAX_RESPONSE_BYTES`].
async fn read_body(mut body: Body) -> Result<bytes::Bytes, BoxError> {
    let mut buffer = bytes::BytesMut::new();
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame?.into_data() {
            if buffer.len() + data.len() > MAX_RESPONSE_BYTES {
                return Err("the response is too large".into());
            }
            buffer.extend_from_slice(&data);
        }
    }
    Ok(buffer.freeze())
}

/// An identity and the values derived from it, which a resumed node need not compute again before it opens its tunnel.
struct Credentials {
    identity: Identity,
    /// In Unix seconds.
    renewal_time: u64,
    /// It also holds the TLS session, with which the next tunnel needs no signatures.
    tunnel_tls: Arc<ClientConfig>,
    /// Created by the first request, and again after a resume.
    transport: Option<Arc<HttpTransport>>,
}

impl Credentials {
    fn new(config: &BootConfig, identity: Identity) -> Result<Self, IdentityError> {
        let (not_before, not_after) = validity_period(&identity.certificate).unwrap_or((0, 0));
        let tunnel_tls = Arc::new(build_tunnel_tls(config, &identity).map_err(IdentityError::Tls)?);
        Ok(Self { identity, renewal_time: renewal_time(not_before, not_after), tunnel_tls, transport: None })
    }
}

/// A transport that authenticates with the node's current certificate.
pub(crate) struct NodeTransport {
    config: BootConfig,
    current: Mutex<Credentials>,
}

impl std::fmt::Debug for NodeTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("NodeTransport")
    }
}

impl NodeTransport {
    pub(crate) fn new(config: BootConfig, identity: Identity) -> Result<Self, IdentityError> {
        let current = Mutex::new(Credentials::new(&config, identity)?);
        Ok(Self { config, current })
    }

    pub(crate) fn tunnel_tls(&self) -> Arc<ClientConfig> {
        self.current.lock().tunnel_tls.clone()
    }

    fn current_transport(&self) -> Result<Arc<HttpTransport>, IdentityError> {
        let mut current = self.current.lock();
        if let Some(transport) = &current.transport {
            return Ok(transport.clone());
        }
        let transport = Arc::new(build_transport(&self.config, &current.identity)?);
        current.transport = Some(transport.clone());
        Ok(transport)
    }

    /// Obtains a new certificate and switches to it.
    async fn renew(&self) -> Result<(), IdentityError> {
        let identity = request_certificate(&self.config, self.current_transport()?).await?;
        *self.current.lock() = Credentials::new(&self.config, identity)?;
        Ok(())
    }

    /// Discards the connections after a suspension, and renews the certificate if it is due.
    pub(crate) async fn reconnect(&self) -> Result<(), IdentityError> {
        self.current.lock().transport = None;
        if wall_clock() >= self.renewal_time() { self.renew().await } else { Ok(()) }
    }

    fn renewal_time(&self) -> u64 {
        self.current.lock().renewal_time
    }

    /// Renews whenever a third of the certificate's lifetime is left, or less. The API server also renews a certificate
    /// that has expired during an outage.
    pub(crate) async fn renew_periodically(&self) {
        loop {
            let renew_when_due = async {
                wait_until(self.renewal_time(), wall_clock).await;
                suspension::until_online().await;
                self.renew().await
            };
            tokio::select! {
                biased;
                () = suspension::next_resume() => {}
                result = renew_when_due => if let Err(error) = result {
                    tracing::warn!(error = runtime::error_chain(&error), "cannot renew the certificate");
                },
            }
        }
    }
}

/// The current time, in Unix seconds.
fn wall_clock() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs())
}

/// Waits at least one interval, and until `wall_clock` reaches `deadline`. One long sleep would end too late, because the
/// monotonic clock stops while the VM is paused or its host is suspended.
async fn wait_until(deadline: u64, wall_clock: impl Fn() -> u64) {
    loop {
        tokio::time::sleep(RENEWAL_CHECK_INTERVAL).await;
        if wall_clock() >= deadline {
            return;
        }
    }
}

/// Returns the time at which a third of the validity period is left, in Unix seconds.
pub(crate) fn renewal_time(not_before: u64, not_after: u64) -> u64 {
    not_after - not_after.saturating_sub(not_before) / 3
}

/// Returns `notBefore` and `notAfter` of a PEM certificate, in Unix seconds.
pub(crate) fn validity_period(pem: &str) -> Option<(u64, u64)> {
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    let (_, certificate) = x509_parser::parse_x509_certificate(&der).ok()?;
    let validity = certificate.validity();
    let seconds = |time: x509_parser::time::ASN1Time| u64::try_from(time.timestamp()).ok();
    Some((seconds(validity.not_before)?, seconds(validity.not_after)?))
}

fn build_transport(config: &BootConfig, identity: &Identity) -> Result<HttpTransport, IdentityError> {
    let mut options = HttpOptions::new(&config.server, &config.certificate_authority);
    options.client_certificate = Some((identity.certificate.clone(), identity.key.clone()));
    if let Some(interval) = node_api::heartbeat::rare_api_ping_interval(&config.server) {
        options.keep_alive_interval = interval;
        options.keep_alive_timeout = interval;
    }
    Ok(HttpTransport::new(options)?)
}

/// The configuration offers no ALPN, because only HTTP/1.1 supports upgrades.
fn build_tunnel_tls(config: &BootConfig, identity: &Identity) -> Result<ClientConfig, BoxError> {
    let roots = roots::from_pem(config.certificate_authority.as_bytes())?;
    tls::client_with_certificate(roots, identity.certificate.as_bytes(), identity.key.as_bytes())
}

#[async_trait]
impl Transport for NodeTransport {
    async fn send(&self, request: http::Request<bytes::Bytes>) -> Result<http::Response<Body>, BoxError> {
        suspension::until_online().await;
        let transport = self.current_transport()?;
        tokio::select! {
            response = transport.send(request) => response,
            () = suspension::next_resume() => Err("the node was suspended during the request".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn renewal_follows_a_jump_of_the_wall_clock() {
        let started = tokio::time::Instant::now();
        let wall_clock = || if started.elapsed() < Duration::from_secs(25) { 0 } else { 100_000 };
        wait_until(57_600, wall_clock).await;
        assert_eq!(started.elapsed(), Duration::from_secs(30));
    }

    #[test]
    fn each_request_has_its_own_key() {
        let (first_key, first_request) = generate_key_and_csr("n").unwrap();
        let (second_key, second_request) = generate_key_and_csr("n").unwrap();
        assert_ne!(first_key, second_key);
        assert_ne!(first_request.certificate_request, second_request.certificate_request);
        assert!(first_request.certificate_request.contains("CERTIFICATE REQUEST"));
    }

    #[test]
    fn a_certificate_is_renewed_when_a_third_is_left() {
        assert_eq!(renewal_time(0, 900), 600);
        assert_eq!(renewal_time(100, 100), 100);
        assert_eq!(renewal_time(200, 100), 100);
    }

    #[test]
    fn validity_is_read_from_the_certificate() {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut parameters = rcgen::CertificateParams::default();
        parameters.not_before = rcgen::date_time_ymd(2026, 1, 1);
        parameters.not_after = rcgen::date_time_ymd(2026, 1, 2);
        let (not_before, not_after) = validity_period(&parameters.self_signed(&key).unwrap().pem()).unwrap();
        assert_eq!(not_after - not_before, 86_400);
        assert!(validity_period("no certificate").is_none());
    }
}
