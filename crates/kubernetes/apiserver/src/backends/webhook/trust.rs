//! The TLS client configuration of a webhook.

use crate::backends::tls::{CaBundle, Verifier};
use rustls::client::WebPkiServerVerifier;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use std::sync::Arc;

/// Trusts the certificates in a PEM `caBundle` and those that they signed. An empty bundle selects the public CAs.
pub(super) fn config(bundle: &[u8]) -> Result<ClientConfig, String> {
    let load_error = |error: &dyn std::fmt::Display| format!("unable to load root certificates: {error}");
    let mut roots = RootCertStore::empty();
    let mut certificates = Vec::new();
    if bundle.is_empty() {
        roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    }
    for certificate in CertificateDer::pem_slice_iter(bundle) {
        let certificate = certificate.map_err(|error| load_error(&error))?;
        roots.add(certificate.clone()).map_err(|error| load_error(&error))?;
        certificates.push(certificate);
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let chain_verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider));
    let ca_bundle =
        Some(CaBundle { certificates, chain_verifier: chain_verifier.build().map_err(|error| load_error(&error))? });
    let mut config = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(|error| load_error(&error))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier { provider, ca_bundle }))
        .with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}
