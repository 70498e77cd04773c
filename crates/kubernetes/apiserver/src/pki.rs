//! Keys and certificates: the serving CA, one client CA per logical cluster (an isolated Kubernetes API on this
//! server), and the key that signs ServiceAccount tokens and the tokens with which nodes join a cluster.
//!
//! All keys are P-256. Private keys are persisted only in the store, and `Debug` output omits them.

mod authority;
mod binding;
mod certificate;
mod der;
mod key_set;
mod request;
mod server_keys;
#[cfg(test)]
mod tests;

pub use authority::{Authority, Leaf};
pub(crate) use binding::Binding;
pub(crate) use certificate::BACKDATE;
pub(crate) use certificate::{SubjectAltName, Usage};
pub(crate) use key_set::{KeySet, SigningKey};
pub(crate) use request::{ParsedCsr, parse_csr, parse_csr_public_key};
pub use server_keys::{DEFAULT_SERVING_NAMES, ServerKeys};

/// The organization in the subject of every client CA. The common name is the logical cluster.
pub(crate) const CLIENT_AUTHORITY_ORGANISATION: &str = "socialweb-computer client CA";

/// A key or certificate error.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A certificate could not be generated or signed.
    #[error("certificate: {0}")]
    Certificate(String),
    /// A certificate request is malformed, wrongly signed, or of an unsupported key type.
    #[error("certificate request: {0}")]
    Request(String),
    /// Stored key material is corrupt.
    #[error("stored key material {0:?} is corrupt: {1}")]
    Damaged(&'static str, String),
    /// The store failed.
    #[error("key store: {0}")]
    Store(#[from] store::Error),
}

/// Encodes a certificate as PEM.
pub(crate) fn certificate_pem(der: &[u8]) -> String {
    authority::pem("CERTIFICATE", der)
}

/// Decodes the first block of a PEM text.
pub(crate) fn from_pem(text: &str) -> Result<Vec<u8>, String> {
    x509_parser::pem::parse_x509_pem(text.as_bytes()).map(|(_, pem)| pem.contents).map_err(|e| e.to_string())
}

/// Encodes a PKCS #8 key as PEM.
pub(crate) fn key_pem(der: &[u8]) -> String {
    authority::pem("PRIVATE KEY", der)
}

impl From<rcgen::Error> for Error {
    fn from(error: rcgen::Error) -> Self {
        Self::Certificate(error.to_string())
    }
}

/// Generates the client CA of a logical cluster. It is valid for twenty years, so that it outlasts the cluster.
pub fn new_client_authority(cluster: &str) -> Result<Authority, Error> {
    Authority::generate(cluster, CLIENT_AUTHORITY_ORGANISATION, std::time::Duration::from_secs(20 * 365 * 86_400))
}
