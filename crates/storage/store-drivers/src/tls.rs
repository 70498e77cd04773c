//! Loads the certificates that a store URL names, for both drivers' TLS clients.

use crate::url::TlsFiles;
use rustls::client::{WantsClientCert, verify_server_cert_signed_by_trust_anchor};
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore};
use std::fmt::Display;
use std::path::Path;
use store::Error;
use tonic::transport::{ClientTlsConfig, Identity};
use transport::{roots, tls};

/// Returns the configuration for PostgreSQL.
pub(crate) fn rustls_config(files: &TlsFiles) -> Result<ClientConfig, Error> {
    build_config(roots(files)?, files)
}

/// Returns the configuration for PostgreSQL's `sslmode=verify-ca`. With the host's CAs, it also checks the name, because
/// those sign the certificates of any server.
pub(crate) fn verify_ca_config(files: &TlsFiles) -> Result<ClientConfig, Error> {
    if files.ca.is_none() {
        return rustls_config(files);
    }
    let roots = roots(files)?;
    let algorithms = tls::provider().signature_verification_algorithms.all;
    let builder = tls::client_builder_with_check(move |certificate, intermediates, _, now| {
        let certificate = ParsedCertificate::try_from(certificate)?;
        verify_server_cert_signed_by_trust_anchor(&certificate, &roots, intermediates, now, algorithms)
    });
    with_client_certificate(builder, files)
}

/// Returns a configuration that trusts no server, for a client that requires one although TLS is disabled.
pub(crate) fn unused_config() -> Result<ClientConfig, Error> {
    build_config(RootCertStore::empty(), &TlsFiles::default())
}

/// Returns the configuration for etcd.
pub(crate) fn etcd_config(files: &TlsFiles) -> Result<ClientTlsConfig, Error> {
    let roots = roots(files)?;
    // Unlike tonic's errors, these name the file.
    build_config(roots.clone(), files)?;
    let config = ClientTlsConfig::new().trust_anchors(roots.roots);
    let (Some(certificate), Some(key)) = (&files.certificate, &files.key) else { return Ok(config) };
    let read = |path: &Path| std::fs::read(path).map_err(|cause| unusable(path, cause));
    Ok(config.identity(Identity::from_pem(read(certificate)?, read(key)?)))
}

fn build_config(roots: RootCertStore, files: &TlsFiles) -> Result<ClientConfig, Error> {
    with_client_certificate(tls::client_builder().with_root_certificates(roots), files)
}

fn with_client_certificate(
    builder: ConfigBuilder<ClientConfig, WantsClientCert>,
    files: &TlsFiles,
) -> Result<ClientConfig, Error> {
    let (Some(certificate), Some(key_file)) = (&files.certificate, &files.key) else {
        return Ok(builder.with_no_client_auth());
    };
    let key = PrivateKeyDer::from_pem_file(key_file).map_err(|cause| unusable(key_file, cause))?;
    builder.with_client_auth_cert(certificates(certificate)?, key).map_err(|cause| unusable(key_file, cause))
}

fn roots(files: &TlsFiles) -> Result<RootCertStore, Error> {
    let Some(path) = &files.ca else { return Ok(roots::host()) };
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path)? {
        roots.add(certificate).map_err(|cause| unusable(path, cause))?;
    }
    Ok(roots)
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    tls::read_certificates(path).map_err(|cause| match cause {
        pem::Error::NoItemsFound => unusable(path, "it has no PEM certificate"),
        cause => unusable(path, cause),
    })
}

fn unusable(path: &Path, cause: impl Display) -> Error {
    Error::Failed(format!("cannot use {}: {cause}", path.display()))
}
