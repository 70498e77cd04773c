//! The TLS configuration of the listener.

use crate::pki::ServerKeys;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme};
use std::sync::Arc;
use transport::tls;

/// Builds a configuration that offers HTTP/2 and HTTP/1.1, with optional client certificates.
pub(crate) fn config(keys: Arc<ServerKeys>) -> ServerConfig {
    let mut config = tls::server_builder()
        .with_client_cert_verifier(Arc::new(DeferredClientCertVerifier { provider: tls::provider() }))
        .with_cert_resolver(Arc::new(CurrentCertResolver { keys }));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    config
}

/// Looks up the serving certificate for each handshake, so that a renewal needs no new listener.
struct CurrentCertResolver {
    keys: Arc<ServerKeys>,
}

impl std::fmt::Debug for CurrentCertResolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CurrentCertResolver").finish_non_exhaustive()
    }
}

impl ResolvesServerCert for CurrentCertResolver {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.keys.serving_certificate())
    }
}

/// Checks only that the client has the private key of its certificate. The cluster's CA is in the store, so the
/// authentication filter verifies the chain on the first request.
#[derive(Debug)]
struct DeferredClientCertVerifier {
    provider: Arc<CryptoProvider>,
}

impl ClientCertVerifier for DeferredClientCertVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
