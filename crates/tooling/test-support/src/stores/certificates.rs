//! Generates the certificates of a server that requires mutual TLS.

use anyhow::Result;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// The PEM files of a CA and of one certificate that it signed, which both the server and its clients use.
#[derive(Clone, Debug)]
pub struct Certificates {
    /// The CA's certificate.
    pub ca: PathBuf,
    /// The signed certificate.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

impl Certificates {
    /// Writes a new CA and a certificate for `addresses` into `directory`.
    pub fn generate(directory: &Path, addresses: &[IpAddr]) -> Result<Self> {
        Self::generate_for_names(directory, &addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>())
    }

    /// Like [`Self::generate`], for host names or addresses.
    pub fn generate_for_names(directory: &Path, names: &[String]) -> Result<Self> {
        let [ca, certificate, key] = ["ca.pem", "certificate.pem", "key.pem"].map(|name| directory.join(name));
        let (ca_key, leaf_key) = (KeyPair::generate()?, KeyPair::generate()?);
        let mut ca_params = CertificateParams::default();
        ca_params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        ca_params.distinguished_name.push(DnType::CommonName, "test CA");
        fs::write(&ca, ca_params.self_signed(&ca_key)?.pem())?;
        let leaf = CertificateParams::new(names)?;
        fs::write(&certificate, leaf.signed_by(&leaf_key, &Issuer::new(ca_params, ca_key))?.pem())?;
        let mut key_file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&key)?;
        key_file.write_all(leaf_key.serialize_pem().as_bytes())?;
        Ok(Self { ca, certificate, key })
    }
}
