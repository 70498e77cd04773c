//! Generates certificates for mutual TLS with etcd, and for kube-apiserver.

use anyhow::{Context, Result};
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_rustls::TlsConnector;
use transport::{roots, tls};

/// The server's PEM files, and a TLS connector for its clients.
pub(crate) struct Credentials {
    pub(crate) ca_file: PathBuf,
    pub(super) certificate_file: PathBuf,
    pub(crate) key_file: PathBuf,
    pub(super) connector: TlsConnector,
}

impl Credentials {
    /// Generates a CA and one certificate, which the server and its clients share.
    pub(super) fn create(directory: &Path) -> Result<Self> {
        let mut ca_params = CertificateParams::default();
        ca_params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let ca_certificate = ca_params.self_signed(&ca_key)?;
        let issuer = Issuer::new(ca_params, ca_key);

        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut params = CertificateParams::new(vec![Ipv4Addr::LOCALHOST.to_string()])?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let certificate = params.signed_by(&key, &issuer)?;

        std::fs::create_dir_all(directory)?;
        let write_file = |name: &str, text: String| {
            let path = directory.join(name);
            std::fs::write(&path, text).with_context(|| path.display().to_string())?;
            anyhow::Ok(path)
        };
        let roots = roots::from_certificates([ca_certificate.der().clone()]);
        let config = tls::client_with_certificate(roots, certificate.pem().as_bytes(), key.serialize_pem().as_bytes());
        let mut config = config.map_err(anyhow::Error::from_boxed)?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self {
            ca_file: write_file("ca.crt", ca_certificate.pem())?,
            certificate_file: write_file("etcd.crt", certificate.pem())?,
            key_file: write_file("etcd.key", key.serialize_pem())?,
            connector: Arc::new(config).into(),
        })
    }
}
