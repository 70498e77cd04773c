//! Loads the operator's certificate.

use crate::StartError;
use rustls::ServerConfig;
use std::path::PathBuf;
use transport::certificates::server_config;
use transport::key_pair;
use transport::tls::ReloadingConfig;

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
    pub fn check(&self) -> Result<(), StartError> {
        self.load().map(drop)
    }

    pub(crate) fn load(&self) -> Result<ReloadingConfig, StartError> {
        let files = self.clone();
        ReloadingConfig::new("the gateway", move || files.read())
    }

    fn read(&self) -> Result<ServerConfig, StartError> {
        key_pair::read(&self.certificate, &self.key)
            .map(server_config)
            .map_err(|error| StartError::Tls { path: error.path, reason: error.reason })
    }
}
