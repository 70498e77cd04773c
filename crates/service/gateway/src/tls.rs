//! Loads the operator's certificate.

use crate::StartError;
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::{self, PemObject};
use std::path::{Path, PathBuf};
use transport::tls::{self, ReloadingConfig};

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

    pub(crate) fn load(&self) -> Result<ReloadingConfig, StartError> {
        let files = self.clone();
        ReloadingConfig::new("the gateway", move || files.read())
    }

    fn read(&self) -> Result<ServerConfig, StartError> {
        let chain = tls::read_certificates(&self.certificate)
            .map_err(|error| pem_error(&self.certificate, "certificate", error))?;
        let key =
            PrivateKeyDer::from_pem_file(&self.key).map_err(|error| pem_error(&self.key, "private key", error))?;
        tls::server(chain, key).map_err(|error| StartError::Tls {
            path: self.key.clone(),
            reason: format!("the key is unsupported or does not match the certificate ({error})"),
        })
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
