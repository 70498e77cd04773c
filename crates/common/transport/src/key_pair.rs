//! Loads a certificate chain and its private key that a tenant or the operator supplies.
//!
//! Like `kubectl create secret tls`, this checks only that the key matches the certificate. rustls's own loader also
//! rejects X.509 version 1 and unknown critical extensions, which are for the client to judge.

mod private_key;
#[cfg(test)]
mod tests;

use crate::tls;
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;
use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use x509_parser::asn1_rs::Tag;
use x509_parser::extensions::GeneralName;
use x509_parser::num_bigint::BigUint;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521, OID_PKCS1_RSASSAPSS, OID_SIG_ED448, OID_SIG_ED25519,
};
use x509_parser::parse_x509_certificate;
use x509_parser::public_key::{PublicKey, RSAPublicKey};
use x509_parser::x509::SubjectPublicKeyInfo;

/// The first byte of an elliptic curve point that has both coordinates.
const UNCOMPRESSED_POINT: u8 = 4;

/// The reason why a certificate cannot be served. The message names the fix, and never quotes the key.
#[derive(Clone, Debug)]
pub enum Error {
    /// The chain has no PEM certificate.
    MissingCertificate,
    /// The PEM encoding of the chain or its first certificate cannot be parsed.
    InvalidCertificate,
    /// ring cannot sign with this type of key.
    UnsupportedKey(String),
    /// There is no PEM private key.
    MissingKey,
    /// The private key needs a passphrase.
    EncryptedKey,
    /// The private key cannot be parsed.
    InvalidKey,
    /// The private key belongs to another certificate.
    KeyMismatch,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MissingCertificate => {
                f.write_str("there is no certificate in PEM format; convert a DER file with `openssl x509 -inform DER`")
            }
            Self::InvalidCertificate => {
                f.write_str("a certificate of the chain is malformed or truncated; export the chain again")
            }
            Self::UnsupportedKey(key_type) => write!(
                f,
                "the certificate's key is not supported: {key_type}; issue the certificate for a new key: ECDSA P-256 \
                 or P-384, Ed25519, or RSA with 2048, 3072 or 4096 bits"
            ),
            Self::MissingKey => {
                f.write_str("there is no private key in PEM format; convert a DER file with `openssl pkey -inform DER`")
            }
            Self::EncryptedKey => f.write_str("the private key is encrypted; decrypt it with `openssl pkey`"),
            Self::InvalidKey => f.write_str(
                "the private key is malformed or belongs to another certificate; supply the certificate's key in \
                 PKCS#8, PKCS#1 or SEC1 format",
            ),
            Self::KeyMismatch => f.write_str(
                "the private key does not match the certificate; supply the certificate's own key, and put the \
                 certificate before those of its CAs",
            ),
        }
    }
}

impl std::error::Error for Error {}

/// The error of [`read`].
#[derive(Clone, Debug)]
pub struct FileError {
    /// The unusable file.
    pub path: PathBuf,
    /// The cause.
    pub reason: String,
}

impl FileError {
    fn new(path: &Path, reason: impl fmt::Display) -> Self {
        Self { path: path.to_owned(), reason: reason.to_string() }
    }
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot load {}: {}", self.path.display(), self.reason)
    }
}

impl std::error::Error for FileError {}

/// Parses a chain, leaf first, and the leaf's private key. Other PEM blocks are ignored.
pub fn parse(chain_pem: &[u8], key_pem: &[u8]) -> Result<Arc<CertifiedKey>, Error> {
    let chain = tls::certificates(chain_pem).map_err(|_| Error::InvalidCertificate)?;
    let key = {
        let leaf = chain.first().ok_or(Error::MissingCertificate)?;
        let (_, leaf) = parse_x509_certificate(leaf).map_err(|_| Error::InvalidCertificate)?;
        let public_key = leaf.public_key();
        // ring does not report why it rejects a key, so the cause is taken from the certificate.
        private_key::load(key_pem, public_key)
            .map_err(|error| unsupported_type(public_key).map_or(error, Error::UnsupportedKey))?
    };
    Ok(Arc::new(CertifiedKey::new(chain, key)))
}

/// Like [`parse`], for files.
pub fn read(chain_file: &Path, key_file: &Path) -> Result<Arc<CertifiedKey>, FileError> {
    let chain_pem = std::fs::read(chain_file).map_err(|error| FileError::new(chain_file, error))?;
    let key_pem = std::fs::read(key_file).map_err(|error| FileError::new(key_file, error))?;
    parse(&chain_pem, &key_pem).map_err(|error| match error {
        Error::MissingCertificate | Error::InvalidCertificate => FileError::new(chain_file, error),
        _ => FileError::new(key_file, error),
    })
}

/// Whether one of a certificate's subject alternative names matches a host name or an IP address.
pub fn covers(certificate: &CertificateDer<'_>, host: &str) -> bool {
    let Ok((_, certificate)) = parse_x509_certificate(certificate) else { return false };
    let Ok(Some(extension)) = certificate.subject_alternative_name() else { return false };
    let address = host.parse::<IpAddr>().ok();
    extension.value.general_names.iter().any(|name| match (name, address) {
        (GeneralName::DNSName(pattern), None) => matches_host(pattern, host.trim_end_matches('.')),
        (GeneralName::IPAddress(octets), Some(IpAddr::V4(address))) => *octets == address.octets().as_slice(),
        (GeneralName::IPAddress(octets), Some(IpAddr::V6(address))) => *octets == address.octets().as_slice(),
        _ => false,
    })
}

fn matches_host(pattern: &str, host: &str) -> bool {
    let Some(domain) = pattern.strip_prefix("*.") else { return pattern.eq_ignore_ascii_case(host) };
    // Clients reject a wildcard for a whole top-level domain.
    domain.contains('.') && host.split_once('.').is_some_and(|(_, parent)| parent.eq_ignore_ascii_case(domain))
}

/// Describes the type of a key, unless ring can sign with it.
fn unsupported_type(key: &SubjectPublicKeyInfo<'_>) -> Option<String> {
    let algorithm = &key.algorithm.algorithm;
    match key.parsed() {
        Ok(PublicKey::RSA(rsa)) => unsupported_rsa_type(&rsa),
        Ok(PublicKey::EC(_)) => unsupported_ecdsa_type(key).map(str::to_owned),
        Ok(PublicKey::DSA(_)) => Some("DSA".to_owned()),
        _ if *algorithm == OID_SIG_ED25519 => None,
        _ if *algorithm == OID_SIG_ED448 => Some("Ed448".to_owned()),
        _ if *algorithm == OID_PKCS1_RSASSAPSS => Some("RSA-PSS".to_owned()),
        _ => Some("an unknown algorithm".to_owned()),
    }
}

fn unsupported_rsa_type(key: &RSAPublicKey<'_>) -> Option<String> {
    let bits = BigUint::from_bytes_be(key.modulus).bits();
    if !matches!(bits, 2048 | 3072 | 4096) {
        return Some(format!("RSA with {bits} bits"));
    }
    match key.try_exponent() {
        Ok(exponent) if exponent < 65537 => Some(format!("RSA with the public exponent {exponent} instead of 65537")),
        _ => None,
    }
}

fn unsupported_ecdsa_type(key: &SubjectPublicKeyInfo<'_>) -> Option<&'static str> {
    let parameters = key.algorithm.parameters.as_ref()?;
    if parameters.tag() != Tag::Oid {
        return Some("ECDSA with explicit parameters instead of a named curve");
    }
    let curve = parameters.data;
    if curve == OID_NIST_EC_P521.as_bytes() {
        Some("ECDSA P-521")
    } else if curve != OID_EC_P256.as_bytes() && curve != OID_NIST_EC_P384.as_bytes() {
        Some("ECDSA with a curve other than P-256 and P-384")
    } else if key.subject_public_key.data.first() != Some(&UNCOMPRESSED_POINT) {
        Some("ECDSA with a compressed point")
    } else {
        None
    }
}
