//! Whose certificates a webhook may have: those that its `caBundle` signed or holds, or else those that the web
//! trusts.

use crate::backends::tls::{Known, Verifier};
use rustls::client::WebPkiServerVerifier;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use std::sync::Arc;

/// The client's side of TLS for a bundle of certificates (PEM); an empty one stands for the web's authorities.
pub(super) fn config(bundle: &[u8]) -> Result<ClientConfig, String> {
    let unusable = |error: &dyn std::fmt::Display| format!("unable to load root certificates: {error}");
    let mut roots = RootCertStore::empty();
    let mut held = Vec::new();
    if bundle.is_empty() {
        roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    }
    for certificate in CertificateDer::pem_slice_iter(bundle) {
        let certificate = certificate.map_err(|error| unusable(&error))?;
        roots.add(certificate.clone()).map_err(|error| unusable(&error))?;
        held.push(certificate);
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let signed = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider));
    let known = Some(Known { certificates: held, signed: signed.build().map_err(|error| unusable(&error))? });
    let mut config = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(|error| unusable(&error))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier { provider, known }))
        .with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}
