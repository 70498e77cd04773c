//! Terminates TLS with the certificate from an Ingress's Secret, or else with the operator's default certificate.

use crate::Stream;
use crate::context::Context;
use crate::socket::ClientSocket;
use controller_runtime::{Client, ClientError, ObjectKey, Store};
use k8s_openapi::api::core::v1::Secret;
use lru::LruCache;
use parking_lot::Mutex;
use runtime::BoxError;
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_rustls::LazyConfigAcceptor;
use transport::tls::{self, ReloadingConfig};

const MAX_CACHED_SECRETS: NonZeroUsize = NonZeroUsize::new(256).expect("256 is not zero");
const MAX_CHAIN_BYTES: usize = 64 << 10;

/// The reason why a certificate cannot be used. It never quotes the key.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct CertificateError(String);

type ParsedCertificate = Result<Arc<ServerConfig>, CertificateError>;

/// Performs the handshake. Returns the decrypted stream, and the cluster that owns the requested server name.
pub(crate) async fn accept(context: &Context, socket: ClientSocket) -> Result<(Box<dyn Stream>, Arc<str>), BoxError> {
    let handshake = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), socket).await?;
    let host = handshake.client_hello().server_name().unwrap_or_default().to_ascii_lowercase();
    let cluster = context.hosts.owner(&host).ok_or("no cluster owns the TLS server name")?;
    context.load(&cluster).await?;
    let from_secret = match context.routes.tls_secret(&cluster, &host).await {
        Some(secret) => context.certificates.get(&secret).await?.ok(),
        None => None,
    };
    let config = from_secret
        .or_else(|| context.options.default_certificate.as_ref().map(|default| default.0.current()))
        .ok_or("the TLS server name has no certificate")?;
    Ok((Box::new(handshake.into_stream(config).await?), cluster))
}

/// A cache of the certificates in TLS Secrets.
pub(crate) struct SecretCertificates {
    client: Client,
    /// Provides only the current resource versions, because the shared informer strips the data of Secrets.
    secrets: Store<Secret>,
    cache: Mutex<LruCache<ObjectKey, CacheEntry>>,
}

struct CacheEntry {
    resource_version: Option<String>,
    certificate: ParsedCertificate,
}

impl SecretCertificates {
    pub(crate) fn new(client: Client, secrets: Store<Secret>) -> Self {
        Self { client, secrets, cache: Mutex::new(LruCache::new(MAX_CACHED_SECRETS)) }
    }

    /// Returns the certificate of a Secret. The inner error means that the Secret is missing or invalid.
    pub(crate) async fn get(&self, key: &ObjectKey) -> Result<ParsedCertificate, ClientError> {
        let Some(current) = self.secrets.get(key) else {
            return Ok(Err(CertificateError("it does not exist".to_owned())));
        };
        if let Some(entry) = self.cache.lock().get(key)
            && entry.resource_version == current.metadata.resource_version
        {
            return Ok(entry.certificate.clone());
        }
        let secret = self.client.cluster(key.cluster.clone()).get(&key.namespace, &key.name).await?;
        let Secret { metadata, data, .. } = secret.unwrap_or_default();
        let field = |name: &str| data.as_ref().and_then(|data| data.get(name)).map_or(&[][..], |value| &value.0);
        let certificate = parse(field("tls.crt"), field("tls.key")).map(Arc::new);
        let entry = CacheEntry { resource_version: metadata.resource_version, certificate: certificate.clone() };
        self.cache.lock().put(key.clone(), entry);
        Ok(certificate)
    }
}

/// A certificate in PEM files, which are read again at most once a minute.
#[derive(Debug)]
pub struct DefaultCertificate(ReloadingConfig);

impl DefaultCertificate {
    /// Loads the certificate chain and its private key.
    ///
    /// # Errors
    /// If a file is unreadable or invalid, or the key does not match the certificate.
    pub fn load(chain_file: PathBuf, key_file: PathBuf) -> Result<Self, CertificateError> {
        let read =
            |path: &Path| std::fs::read(path).map_err(|error| CertificateError(format!("{}: {error}", path.display())));
        ReloadingConfig::new("the ingress", move || parse(&read(&chain_file)?, &read(&key_file)?)).map(Self)
    }
}

fn parse(chain_pem: &[u8], key_pem: &[u8]) -> Result<ServerConfig, CertificateError> {
    let invalid = |message: &str| CertificateError(message.to_owned());
    if chain_pem.len() > MAX_CHAIN_BYTES {
        return Err(invalid("the certificate chain is larger than 64 KiB"));
    }
    let chain = tls::certificates(chain_pem).unwrap_or_default();
    if chain.is_empty() {
        return Err(invalid("the certificate is missing or not in PEM format"));
    }
    let key = PrivateKeyDer::from_pem_slice(key_pem)
        .map_err(|_| invalid("the private key is missing, encrypted or not in PEM format"))?;
    let mut config = tls::server(chain, key)
        .map_err(|error| invalid(&format!("the key is unsupported or does not match the certificate ({error})")))?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}
