//! The interface between the servers that terminate TLS and the component that obtains their certificates.

use crate::tls;
use rustls::ServerConfig;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use std::fmt::Debug;
use std::pin::Pin;
use std::sync::Arc;

/// The party whose allowance of new certificates an order uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder<'a> {
    /// The operator, for the server's own host names.
    Operator,
    /// An account, or a cluster that the operator owns.
    Tenant(&'a str),
}

/// The reason that a host name has no certificate. The message is suitable for the holder.
#[derive(Clone, Debug)]
pub struct Unavailable(pub String);

impl std::fmt::Display for Unavailable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Unavailable {}

/// The result of [`CertificateSource::certificate`].
pub type PendingCertificate<'a> = Pin<Box<dyn Future<Output = Result<Arc<CertifiedKey>, Unavailable>> + Send + 'a>>;

/// Provides and renews certificates.
pub trait CertificateSource: Debug + Send + Sync + 'static {
    /// Returns the certificate of a lowercase host name, and orders one if there is none. Dropping the future does not
    /// cancel the order.
    ///
    /// The caller must have checked that `holder` owns the name, because any client can choose a TLS server name.
    fn certificate<'a>(&'a self, name: &'a str, holder: Holder<'a>) -> PendingCertificate<'a>;

    /// Returns the response to an HTTP-01 challenge of an order in progress.
    fn challenge_response(&self, name: &str, token: &str) -> Option<String>;
}

/// Returns the configuration for a handshake with `certificate`, without ALPN.
pub fn server_config(certificate: Arc<CertifiedKey>) -> ServerConfig {
    tls::server_builder().with_no_client_auth().with_cert_resolver(Arc::new(SingleCertAndKey::from(certificate)))
}
