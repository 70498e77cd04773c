//! The TLS client for backends: server verification and client certificates.

use rustls::client::danger::ServerCertVerifier as _;
use rustls::client::{VerifierBuilderError, WantsClientCert, WebPkiServerVerifier};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, ConfigBuilder, Error, RootCertStore};
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::client::TlsStream;
use transport::tcp::Stream;
use transport::{roots, tls};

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
pub(crate) async fn handshake<S: Stream>(
    connection: S,
    name: ServerName<'static>,
    verification: ServerVerification<'_>,
    client_certificate: Option<ClientCertificate>,
    timeout: Duration,
) -> Result<TlsStream<S>, TlsError> {
    let config = client_config(verification, client_certificate)?;
    let handshake = tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, connection);
    Ok(tokio::time::timeout(timeout, handshake).await.map_err(|_| TlsError::Timeout)??)
}

fn client_config(
    verification: ServerVerification<'_>,
    client_certificate: Option<ClientCertificate>,
) -> Result<ClientConfig, TlsError> {
    let builder = match verification {
        ServerVerification::SkipVerification => tls::client_builder_with_check(|_, _, _, _| Ok(())),
        ServerVerification::Bundle(pem) => {
            let bundle: Vec<_> = CertificateDer::pem_slice_iter(pem).flatten().collect();
            trust_bundle(roots::from_certificates(bundle.clone()), bundle).map_err(|_| TlsError::Bundle)?
        }
    };
    Ok(match client_certificate {
        Some((chain, key)) => builder.with_client_auth_cert(chain, key)?,
        None => builder.with_no_client_auth(),
    })
}

/// Starts a configuration that trusts a certificate that is signed by one of `roots`, or is itself in `bundle`.
pub(crate) fn trust_bundle(
    roots: RootCertStore,
    bundle: Vec<CertificateDer<'static>>,
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, VerifierBuilderError> {
    let chain_verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), tls::provider()).build()?;
    Ok(tls::client_builder_with_check(move |end_entity, intermediates, server_name, now| {
        if bundle.iter().any(|listed| listed.as_ref() == end_entity.as_ref()) {
            // The bundle contains the server certificate itself, so there is no chain to verify.
            let parsed = rustls::server::ParsedCertificate::try_from(end_entity)?;
            rustls::client::verify_server_name(&parsed, server_name)?;
            return check_validity(end_entity, now);
        }
        chain_verifier.verify_server_cert(end_entity, intermediates, server_name, &[], now).map(drop)
    }))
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
