//! The TLS client for backends: server verification and client certificates.

use super::tunnel::Connection;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::client::TlsStream;

/// How a server certificate is verified.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ServerVerification<'a> {
    /// Skips verification. Used for proxy targets, which have only an IP address, and for `insecureSkipTLSVerify`.
    SkipVerification,
    /// Accepts a certificate that is in this PEM bundle or is signed by one that is.
    Bundle(&'a [u8]),
}

/// A certificate chain and its key.
pub(crate) type ClientCertificate = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// A failure to establish a TLS connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsError {
    #[error("the certificate bundle holds no certificate")]
    Bundle,
    #[error("tls: {0}")]
    Tls(#[from] Error),
    #[error("tls: {0}")]
    Io(#[from] std::io::Error),
    #[error("net/http: TLS handshake timeout")]
    Timeout,
}

/// Performs the TLS handshake. `name` is the expected server name.
pub(crate) async fn handshake(
    connection: Connection,
    name: ServerName<'static>,
    verification: ServerVerification<'_>,
    client_certificate: Option<ClientCertificate>,
    timeout: Duration,
) -> Result<TlsStream<Connection>, TlsError> {
    let config = client_config(verification, client_certificate)?;
    let handshake = tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, connection);
    Ok(tokio::time::timeout(timeout, handshake).await.map_err(|_| TlsError::Timeout)??)
}

fn client_config(
    verification: ServerVerification<'_>,
    client_certificate: Option<ClientCertificate>,
) -> Result<ClientConfig, TlsError> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let ca_bundle = match verification {
        ServerVerification::SkipVerification => None,
        ServerVerification::Bundle(pem) => Some(CaBundle::read(pem, &provider)?),
    };
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier { provider, ca_bundle }));
    Ok(match client_certificate {
        Some((chain, key)) => builder.with_client_auth_cert(chain, key)?,
        None => builder.with_no_client_auth(),
    })
}

/// The certificates of a CA bundle, and a chain verifier that uses them as roots.
#[derive(Debug)]
pub(crate) struct CaBundle {
    pub(crate) certificates: Vec<CertificateDer<'static>>,
    pub(crate) chain_verifier: Arc<WebPkiServerVerifier>,
}

impl CaBundle {
    fn read(pem: &[u8], provider: &Arc<CryptoProvider>) -> Result<Self, TlsError> {
        let certificates: Vec<CertificateDer<'static>> =
            CertificateDer::pem_slice_iter(pem).filter_map(Result::ok).collect();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());
        let chain_verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(provider));
        Ok(Self { certificates, chain_verifier: chain_verifier.build().map_err(|_| TlsError::Bundle)? })
    }
}

/// Verifies the certificates of proxy targets, aggregated API servers and webhooks.
#[derive(Debug)]
pub(crate) struct Verifier {
    pub(crate) provider: Arc<CryptoProvider>,
    /// `None` accepts any certificate.
    pub(crate) ca_bundle: Option<CaBundle>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(ca_bundle) = &self.ca_bundle else { return Ok(ServerCertVerified::assertion()) };
        if ca_bundle.certificates.contains(end_entity) {
            // The bundle contains the server certificate itself, so there is no chain to verify.
            let parsed = rustls::server::ParsedCertificate::try_from(end_entity)?;
            rustls::client::verify_server_name(&parsed, server_name)?;
            return check_validity(end_entity, now).map(|()| ServerCertVerified::assertion());
        }
        ca_bundle.chain_verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

fn check_validity(certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), Error> {
    use rustls::CertificateError::{BadEncoding, Expired, NotValidYet};
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(|_| BadEncoding)?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let validity = parsed.validity();
    if now < validity.not_before.timestamp() {
        return Err(NotValidYet.into());
    }
    if now > validity.not_after.timestamp() { Err(Expired.into()) } else { Ok(()) }
}
