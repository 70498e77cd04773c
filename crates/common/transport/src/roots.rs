//! The policy for trust roots. The default roots of a client depend on the party that names the server:
//!
//! | The server is | Roots | A configured CA bundle |
//! | --- | --- | --- |
//! | a public service: a registry, a relay, a gateway or an AT Protocol server | [`public`] | adds to them |
//! | the operator's infrastructure: a store or a vault | [`host`] | replaces them |
//! | named by a tenant: a webhook or a secret store | [`bundled`] | replaces them |
//! | part of a cluster: an API server or a replica | none | is required |
//!
//! A node has no store of its own, so it uses [`bundled`] for registries.

use crate::tls::ConfigError;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

/// Returns the host's roots and Mozilla's, so that a host without a store can reach public services.
pub fn public() -> RootCertStore {
    let mut roots = bundled();
    roots.extend(host().roots);
    roots
}

/// Reads the host's store, which the operator controls. `SSL_CERT_FILE` and `SSL_CERT_DIR` replace it.
#[expect(clippy::disallowed_methods, reason = "the shared implementation")]
pub fn host() -> RootCertStore {
    from_certificates(rustls_native_certs::load_native_certs().certs)
}

/// Returns Mozilla's roots, which are compiled in. They never include a private CA of the host.
pub fn bundled() -> RootCertStore {
    RootCertStore { roots: webpki_roots::TLS_SERVER_ROOTS.to_vec() }
}

/// Parses a CA bundle. The result is empty if the text has no certificate.
pub fn from_pem(pem: &[u8]) -> Result<RootCertStore, ConfigError> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(pem) {
        roots.add(certificate?)?;
    }
    Ok(roots)
}

/// Parses a CA bundle, and skips its invalid certificates.
pub fn from_pem_lossy(pem: &[u8]) -> RootCertStore {
    from_certificates(CertificateDer::pem_slice_iter(pem).flatten())
}

/// Returns a store of the valid certificates.
pub fn from_certificates<'a>(certificates: impl IntoIterator<Item = CertificateDer<'a>>) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    roots
}
