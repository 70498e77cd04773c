//! Loads the operator's certificate.

use crate::StartError;
use rustls::ServerConfig;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_rustls::TlsAcceptor;

/// The PEM files of a server certificate.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    /// The certificate chain, leaf first.
    pub certificate: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

impl TlsFiles {
    /// Reads the files.
    ///
    /// # Errors
    /// If the gateway could not start with them.
    pub fn check(&self) -> Result<(), StartError> {
        self.load().map(drop)
    }

    pub(crate) fn load(&self) -> Result<TlsAcceptor, StartError> {
        let chain = CertificateDer::pem_file_iter(&self.certificate)
            .and_then(Iterator::collect::<Result<Vec<_>, _>>)
            .and_then(|chain| if chain.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(chain) })
            .map_err(|error| pem_error(&self.certificate, "certificate", error))?;
        let key =
            PrivateKeyDer::from_pem_file(&self.key).map_err(|error| pem_error(&self.key, "private key", error))?;
        let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
            .map_err(|error| StartError::Tls {
                path: self.key.clone(),
                reason: format!("the key is unsupported or does not match the certificate ({error})"),
            })?;
        Ok(Arc::new(config).into())
    }
}

/// Discards the parser's message, which can quote the file.
fn pem_error(path: &Path, expected: &str, error: pem::Error) -> StartError {
    let reason = match error {
        pem::Error::Io(error) => error.to_string(),
        _ => format!("it contains no {expected} in PEM format"),
    };
    StartError::Tls { path: path.to_owned(), reason }
}
