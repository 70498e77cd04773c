//! Loads the certificates that a store URL names, for both drivers' TLS clients.

use crate::url::TlsFiles;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use std::fmt::Display;
use std::path::Path;
use store::Error;
use transport::{roots, tls};

/// Returns the configuration for PostgreSQL.
pub(crate) fn rustls_config(files: &TlsFiles) -> Result<ClientConfig, Error> {
    build_config(roots(files)?, files)
}

/// Returns a configuration that trusts no server, for a client that requires one although TLS is disabled.
pub(crate) fn unused_config() -> Result<ClientConfig, Error> {
    build_config(RootCertStore::empty(), &TlsFiles::default())
}

/// Returns the configuration for etcd.
#[cfg(feature = "etcd")]
pub(crate) fn etcd_config(files: &TlsFiles) -> Result<etcd_client::TlsOptions, Error> {
    let roots = roots(files)?;
    // Unlike tonic's errors, these name the file.
    build_config(roots.clone(), files)?;
    let config = etcd_client::TlsOptions::new().trust_anchors(roots.roots);
    let (Some(certificate), Some(key)) = (&files.certificate, &files.key) else { return Ok(config) };
    let read = |path: &Path| std::fs::read(path).map_err(|cause| unusable(path, cause));
    Ok(config.identity(etcd_client::Identity::from_pem(read(certificate)?, read(key)?)))
}

fn build_config(roots: RootCertStore, files: &TlsFiles) -> Result<ClientConfig, Error> {
    let builder = tls::client_builder().with_root_certificates(roots);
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
