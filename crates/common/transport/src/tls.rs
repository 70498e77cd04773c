//! TLS configurations and handshakes. Every configuration uses `ring`, and TLS 1.2 or 1.3.

use crate::tcp::Stream;
use parking_lot::Mutex;
use runtime::BoxError;
use rustls::client::WantsClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::kx_group;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{
    ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, RootCertStore, ServerConfig, SignatureScheme,
    WantsVerifier,
};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tokio::time::Instant;
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

const RELOAD_INTERVAL: Duration = Duration::from_secs(60);

/// The error of the PEM parser or of rustls for an invalid certificate or key.
pub type ConfigError = BoxError;

/// Returns the cryptography provider.
#[expect(clippy::disallowed_methods, reason = "the shared implementation")]
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds without aws-lc")]
pub fn provider() -> Arc<CryptoProvider> {
    // rustls prefers P-384, which makes each handshake several times more expensive.
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
    Arc::new(CryptoProvider { kx_groups, ..rustls::crypto::ring::default_provider() })
}

/// Parses all certificates of a PEM text.
pub fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, pem::Error> {
    CertificateDer::pem_slice_iter(pem).collect()
}

/// Reads all certificates of a PEM file. Fails with [`pem::Error::NoItemsFound`] if it has none.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, pem::Error> {
    let found: Vec<_> = CertificateDer::pem_file_iter(path)?.collect::<Result<_, _>>()?;
    if found.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(found) }
}

/// Starts a client configuration that the other functions of this module do not cover.
#[expect(clippy::disallowed_methods, reason = "the shared implementation")]
pub fn client_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let builder = ClientConfig::builder_with_provider(provider());
    builder.with_safe_default_protocol_versions().expect("ring supports the default TLS versions")
}

/// Returns a client configuration that trusts `roots`. See [`crate::roots`].
pub fn client(roots: RootCertStore) -> ClientConfig {
    client_builder().with_root_certificates(roots).with_no_client_auth()
}

/// Like [`client`], with a client certificate. Fails if the chain or key is invalid, or they do not match.
pub fn client_with_certificate(
    roots: RootCertStore,
    chain_pem: &[u8],
    key_pem: &[u8],
) -> Result<ClientConfig, ConfigError> {
    let key = PrivateKeyDer::from_pem_slice(key_pem)?;
    Ok(client_builder().with_root_certificates(roots).with_client_auth_cert(certificates(chain_pem)?, key)?)
}

/// Starts a client configuration that trusts a server if `check` accepts its certificate, intermediate certificates and
/// name at the given time. The server must still prove that it has the certificate's key.
pub fn client_builder_with_check(
    check: impl Fn(&CertificateDer<'_>, &[CertificateDer<'_>], &ServerName<'_>, UnixTime) -> Result<(), Error>
    + Send
    + Sync
    + 'static,
) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    with_verifier(Some(Box::new(check)))
}

/// Returns a client configuration that verifies nothing, and so accepts even a certificate that rustls cannot parse.
pub fn unverified_client() -> ClientConfig {
    with_verifier(None).with_no_client_auth()
}

fn with_verifier(check: Option<Box<Check>>) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    let builder = client_builder();
    let algorithms = builder.crypto_provider().signature_verification_algorithms;
    builder.dangerous().with_custom_certificate_verifier(Arc::new(Verifier { check, algorithms }))
}

/// Performs the client's handshake with the server `name`, which is a host name or an IP address.
pub async fn connect<S: Stream>(
    config: impl Into<Arc<ClientConfig>>,
    name: &str,
    stream: S,
) -> Result<TlsStream<S>, BoxError> {
    let connector = TlsConnector::from(config.into());
    Ok(connector.connect(ServerName::try_from(name.to_owned())?, stream).await?)
}

/// Starts a server configuration that verifies clients or selects its certificate for each handshake.
#[expect(clippy::disallowed_methods, reason = "the shared implementation")]
pub fn server_builder() -> ConfigBuilder<ServerConfig, WantsVerifier> {
    let builder = ServerConfig::builder_with_provider(provider());
    builder.with_safe_default_protocol_versions().expect("ring supports the default TLS versions")
}

/// Returns a server configuration with one certificate. Fails if the key is unsupported or does not match.
/// Load a user's certificate with [`crate::key_pair`] instead.
pub fn server(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> Result<ServerConfig, Error> {
    server_builder().with_no_client_auth().with_single_cert(chain, key)
}

/// Performs the server's handshake within `timeout`. Without a configuration, returns the plain stream.
pub async fn accept(
    config: Option<Arc<ServerConfig>>,
    stream: impl Stream,
    timeout: Duration,
) -> io::Result<Box<dyn Stream>> {
    let Some(config) = config else { return Ok(Box::new(stream)) };
    Ok(Box::new(tokio::time::timeout(timeout, TlsAcceptor::from(config).accept(stream)).await??))
}

/// A server configuration that is loaded again at most once a minute, so that a renewed certificate needs no restart.
pub struct ReloadingConfig {
    name: &'static str,
    load: Box<dyn Fn() -> Result<ServerConfig, String> + Send + Sync>,
    loaded: Mutex<(Instant, Arc<ServerConfig>)>,
}

impl ReloadingConfig {
    /// Calls `load` for the first time. `name` identifies the server in the log, as in "the gateway".
    pub fn new<E: fmt::Display>(
        name: &'static str,
        load: impl Fn() -> Result<ServerConfig, E> + Send + Sync + 'static,
    ) -> Result<Self, E> {
        let loaded = Mutex::new((Instant::now(), Arc::new(load()?)));
        Ok(Self { name, load: Box::new(move || load().map_err(|error| error.to_string())), loaded })
    }

    /// Returns the configuration for a new connection. After a failed reload, this is the previous one.
    pub fn current(&self) -> Arc<ServerConfig> {
        let (loaded_at, config) = &mut *self.loaded.lock();
        if loaded_at.elapsed() >= RELOAD_INTERVAL {
            *loaded_at = Instant::now();
            match (self.load)() {
                Ok(reloaded) => *config = Arc::new(reloaded),
                Err(error) => tracing::warn!(%error, "{} keeps its previous certificate", self.name),
            }
        }
        Arc::clone(config)
    }
}

impl fmt::Debug for ReloadingConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReloadingConfig").field("name", &self.name).finish_non_exhaustive()
    }
}

type Check =
    dyn Fn(&CertificateDer<'_>, &[CertificateDer<'_>], &ServerName<'_>, UnixTime) -> Result<(), Error> + Send + Sync;

struct Verifier {
    /// `None` accepts any certificate and any signature.
    check: Option<Box<Check>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").finish_non_exhaustive()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(check) = &self.check {
            check(end_entity, intermediates, server_name, now)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.check {
            Some(_) => rustls::crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms),
            None => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.check {
            Some(_) => rustls::crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms),
            None => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::roots;
    use std::sync::atomic::{AtomicBool, Ordering};

    #[test]
    fn the_cheapest_key_exchange_is_preferred() {
        assert_eq!(provider().kx_groups[0].name(), rustls::NamedGroup::X25519);
    }

    /// Returns a server for `a.test`, and its certificate as PEM.
    fn self_signed() -> (ServerConfig, String) {
        let issued = rcgen::generate_simple_self_signed(["a.test".to_owned()]).unwrap();
        let key = PrivateKeyDer::Pkcs8(issued.signing_key.serialize_der().into());
        (server(vec![issued.cert.der().clone()], key).unwrap(), issued.cert.pem())
    }

    #[tokio::test]
    async fn a_client_trusts_only_its_roots_or_its_check() {
        let (server, pem) = self_signed();
        let trusting = || client(roots::from_pem(pem.as_bytes()).unwrap());
        let checking = |result: Result<(), Error>| {
            client_builder_with_check(move |_, _, _, _| result.clone()).with_no_client_auth()
        };
        for (config, name, expected_error) in [
            (trusting(), "a.test", None),
            (trusting(), "b.test", Some("not valid for name")),
            (client(roots::public()), "a.test", Some("UnknownIssuer")),
            (checking(Ok(())), "b.test", None),
            (checking(Err(Error::General("rejected".into()))), "a.test", Some("rejected")),
            (unverified_client(), "b.test", None),
        ] {
            let (near, far) = tokio::io::duplex(16 << 10);
            let accepting = accept(Some(Arc::new(server.clone())), far, Duration::from_secs(30));
            match (tokio::join!(connect(config, name, near), accepting).0, expected_error) {
                (Err(error), Some(expected)) => assert!(error.to_string().contains(expected), "{error}"),
                (result, _) => assert_eq!(result.err().map(|error| error.to_string()).as_deref(), expected_error),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_handshake_of_a_silent_client_times_out() {
        let (_near, far) = tokio::io::duplex(64);
        let result = accept(Some(Arc::new(self_signed().0)), far, Duration::from_secs(10)).await;
        assert_eq!(result.err().map(|error| error.kind()), Some(io::ErrorKind::TimedOut));
    }

    #[tokio::test(start_paused = true)]
    async fn a_configuration_is_reloaded_after_a_minute_and_survives_a_failure() {
        static IS_BROKEN: AtomicBool = AtomicBool::new(false);
        let load = || if IS_BROKEN.load(Ordering::Relaxed) { Err("broken") } else { Ok(self_signed().0) };
        let config = ReloadingConfig::new("the test", load).unwrap();
        let first = config.current();
        assert!(Arc::ptr_eq(&first, &config.current()));
        tokio::time::advance(RELOAD_INTERVAL).await;
        let second = config.current();
        assert!(!Arc::ptr_eq(&first, &second));
        IS_BROKEN.store(true, Ordering::Relaxed);
        tokio::time::advance(RELOAD_INTERVAL).await;
        assert!(Arc::ptr_eq(&second, &config.current()));
    }
}
