//! The TLS client configuration of a webhook.

use crate::backends::tls::trust_bundle;
use rustls::ClientConfig;
use transport::{roots, tls};

/// Trusts the certificates in a PEM `caBundle` and those that they signed. An empty bundle selects the public CAs.
pub(super) fn config(bundle: &[u8]) -> Result<ClientConfig, String> {
    let load_error = |error: &dyn std::fmt::Display| format!("unable to load root certificates: {error}");
    let roots = if bundle.is_empty() {
        roots::bundled()
    } else {
        roots::from_pem(bundle).map_err(|error| load_error(&error))?
    };
    let certificates = tls::certificates(bundle).map_err(|error| load_error(&error))?;
    let mut config = trust_bundle(roots, certificates).map_err(|error| load_error(&error))?.with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}
