//! The TLS client configuration of a webhook.
//!
//! A cluster can have thousands of webhooks, and is charged only for their objects. So a configuration holds no more
//! than its `caBundle`.

use crate::backends::tls::trust_bundle;
use rustls::client::Resumption;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};
use std::fmt::Display;
use std::sync::{Arc, LazyLock};
use transport::{roots, tls};

static PUBLIC_CAS: LazyLock<Result<Arc<ClientConfig>, String>> = LazyLock::new(|| build(roots::bundled(), Vec::new()));

/// Trusts the certificates in a PEM `caBundle` and those that they signed. An empty bundle selects the public CAs.
pub(super) fn config(bundle: &[u8]) -> Result<Arc<ClientConfig>, String> {
    if bundle.is_empty() {
        return PUBLIC_CAS.clone();
    }
    build(roots::from_pem(bundle).map_err(load_error)?, tls::certificates(bundle).map_err(load_error)?)
}

fn build(roots: RootCertStore, certificates: Vec<CertificateDer<'static>>) -> Result<Arc<ClientConfig>, String> {
    let mut config = trust_bundle(roots, certificates).map_err(load_error)?.with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    // A cache of sessions would keep tickets and certificates of the size that the tenant's server chooses.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

fn load_error(error: impl Display) -> String {
    format!("unable to load root certificates: {error}")
}
