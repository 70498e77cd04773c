//! TLS to what runs in a cluster: whom to believe, and who we are.

use crate::streams::Connection;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::client::TlsStream;

/// Whose certificates are accepted.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Trust<'a> {
    /// Anybody's: what a proxy calls is named by its address only.
    Anybody,
    /// Those signed by, or the same as, one of these (PEM).
    Bundle(&'a [u8]),
}

/// A certificate chain and its key.
pub(crate) type Identity = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// Why there is no TLS.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsError {
    #[error("the certificate bundle holds no certificate")]
    Bundle,
    #[error("tls: {0}")]
    Refused(#[from] Error),
    #[error("tls: {0}")]
    Broken(#[from] std::io::Error),
    #[error("net/http: TLS handshake timeout")]
    Timeout,
}

/// Makes a connection safe. `name` is what the certificate must be for.
pub(crate) async fn secure(
    connection: Connection,
    name: ServerName<'static>,
    trust: Trust<'_>,
    identity: Option<Identity>,
    limit: Duration,
) -> Result<TlsStream<Connection>, TlsError> {
    let config = config(trust, identity)?;
    let handshake = tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, connection);
    Ok(tokio::time::timeout(limit, handshake).await.map_err(|_| TlsError::Timeout)??)
}

fn config(trust: Trust<'_>, identity: Option<Identity>) -> Result<ClientConfig, TlsError> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let known = match trust {
        Trust::Anybody => None,
        Trust::Bundle(pem) => Some(Known::read(pem, &provider)?),
    };
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier { provider, known }));
    Ok(match identity {
        Some((chain, key)) => builder.with_client_auth_cert(chain, key)?,
        None => builder.with_no_client_auth(),
    })
}

/// Certificates that are believed, and what their authorities have signed.
#[derive(Debug)]
pub(crate) struct Known {
    pub(crate) certificates: Vec<CertificateDer<'static>>,
    pub(crate) signed: Arc<WebPkiServerVerifier>,
}

impl Known {
    fn read(pem: &[u8], provider: &Arc<CryptoProvider>) -> Result<Self, TlsError> {
        let certificates: Vec<CertificateDer<'static>> =
            CertificateDer::pem_slice_iter(pem).filter_map(Result::ok).collect();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());
        let signed = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(provider));
        Ok(Self { certificates, signed: signed.build().map_err(|_| TlsError::Bundle)? })
    }
}

/// Judges the certificates of servers that a cluster names: those of proxies, aggregated APIs and webhooks.
#[derive(Debug)]
pub(crate) struct Verifier {
    pub(crate) provider: Arc<CryptoProvider>,
    /// Without it, anybody is believed.
    pub(crate) known: Option<Known>,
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
        let Some(known) = &self.known else { return Ok(ServerCertVerified::assertion()) };
        if known.certificates.contains(end_entity) {
            // A self-signed certificate that is its own bundle, which a path to an authority is not for.
            let parsed = rustls::server::ParsedCertificate::try_from(end_entity)?;
            rustls::client::verify_server_name(&parsed, server_name)?;
            return in_time(end_entity, now).map(|()| ServerCertVerified::assertion());
        }
        known.signed.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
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

fn in_time(certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), Error> {
    use rustls::CertificateError::{BadEncoding, Expired, NotValidYet};
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(|_| BadEncoding)?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let validity = parsed.validity();
    if now < validity.not_before.timestamp() {
        return Err(NotValidYet.into());
    }
    if now > validity.not_after.timestamp() { Err(Expired.into()) } else { Ok(()) }
}
