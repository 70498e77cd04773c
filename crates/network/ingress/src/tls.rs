//! Terminates TLS with the certificate from the Secret of an Ingress or a Gateway, the operator's default certificate,
//! or an automatic one.

use crate::context::Context;
use crate::listener::Connection;
use crate::routes::Routes;
use crate::socket::ClientSocket;
use crate::{Stream, certificates, proxy, stored_routes};
use controller_runtime::{Client, ClientError, ObjectKey, Store};
use futures_util::FutureExt as _;
use k8s_openapi::api::core::v1::Secret;
use lru::LruCache;
use parking_lot::Mutex;
use runtime::BoxError;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::LazyConfigAcceptor;
use transport::certificates::server_config;
use transport::key_pair;
use transport::tls::ReloadingConfig;

const MAX_CACHED_SECRETS: NonZeroUsize = NonZeroUsize::new(256).expect("256 is not zero");
const MAX_CHAIN_BYTES: usize = 64 << 10;
/// How long a handshake waits for the order of its certificate.
const ORDER_TIMEOUT: Duration = Duration::from_secs(60);
const ALPN_PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// The reason why a certificate cannot be used. It never quotes the key.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct CertificateError(String);

type ParsedCertificate = Result<Arc<ServerConfig>, CertificateError>;

/// The source of a host name's certificate. The cluster's owner chooses it, and any replica can then load it.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum CertificateChoice {
    /// A valid TLS Secret of the cluster.
    Secret {
        namespace: String,
        name: String,
        resource_version: Option<String>,
    },
    Automatic,
    Default,
}

impl CertificateChoice {
    fn of_secret(secret: &ObjectKey, resource_version: Option<String>) -> Self {
        Self::Secret { namespace: secret.namespace.to_string(), name: secret.name.to_string(), resource_version }
    }
}

/// Performs the handshake. Returns the decrypted stream, and the cluster that owns the requested server name.
pub(crate) async fn accept(
    context: &Context,
    connection: &Connection,
    socket: ClientSocket,
) -> Result<(Box<dyn Stream>, Arc<str>), BoxError> {
    let handshake = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), socket).await?;
    let host = handshake.client_hello().server_name().unwrap_or_default().to_ascii_lowercase();
    let cluster = context.resolve(&host).ok_or("no cluster owns the TLS server name")?;
    let owners_choice = match &connection.upstreams {
        Some(upstreams) => Box::pin(proxy::request_choice(upstreams, &cluster, &host)).await?,
        None => None,
    };
    let choice = match owners_choice {
        Some(choice) => choice,
        None => choose(context, &cluster, &host).await?,
    };
    let config = match choice {
        CertificateChoice::Secret { namespace, name, resource_version } => {
            let secret = ObjectKey::new(cluster.clone(), namespace, name);
            context.certificates.get_version(&secret, resource_version.as_deref()).await?.ok()
        }
        CertificateChoice::Automatic => automatic_config(context, connection, &cluster, &host).await?,
        CertificateChoice::Default => None,
    };
    let config = config
        .or_else(|| context.options.default_certificate.as_ref().map(|default| default.config.current()))
        .ok_or("the TLS server name has no certificate")?;
    // A connection that has waited for an order is assigned, so the listener's timeout no longer applies.
    let stream = tokio::time::timeout(context.options.first_request_timeout, handshake.into_stream(config)).await??;
    Ok((Box::new(stream), cluster))
}

/// Chooses the certificate for a host name of one of this replica's clusters.
pub(crate) async fn choose(context: &Context, cluster: &Arc<str>, host: &str) -> Result<CertificateChoice, BoxError> {
    if let Some(choice) = crate::takedowns::certificate_choice(context, cluster, host) {
        return Ok(choice);
    }
    if let Some(routes) = Box::pin(stored_routes::of_hibernated(context, cluster)).await {
        return Box::pin(choose_from_store(context, &routes, cluster, host)).await;
    }
    context.load(cluster).await?;
    if let Some(secret) = valid_secret(context, cluster, host).await? {
        let resource_version =
            context.secrets.store().get(&secret).and_then(|secret| secret.metadata.resource_version.clone());
        return Ok(CertificateChoice::of_secret(&secret, resource_version));
    }
    Ok(choose_without_secret(context, &context.routes, cluster, host).await)
}

/// Makes the same choice for a cluster whose Secrets are not in the caches.
async fn choose_from_store(
    context: &Context,
    routes: &Routes,
    cluster: &Arc<str>,
    host: &str,
) -> Result<CertificateChoice, BoxError> {
    if let Some(secret) = routes.tls_secret(cluster, host).await {
        let entry = context.certificates.read(&secret).await?;
        if entry.certificate.is_ok() {
            return Ok(CertificateChoice::of_secret(&secret, entry.resource_version));
        }
    }
    Ok(choose_without_secret(context, routes, cluster, host).await)
}

async fn choose_without_secret(
    context: &Context,
    routes: &Routes,
    cluster: &Arc<str>,
    host: &str,
) -> CertificateChoice {
    let is_automatic = certificates::is_automatic(context, routes, cluster, host).await;
    if is_automatic { CertificateChoice::Automatic } else { CertificateChoice::Default }
}

/// Returns the key of the host's TLS Secret, if it has a valid one.
pub(crate) async fn valid_secret(
    context: &Context,
    cluster: &Arc<str>,
    host: &str,
) -> Result<Option<ObjectKey>, ClientError> {
    let Some(secret) = context.routes.tls_secret(cluster, host).await else { return Ok(None) };
    let is_valid = context.certificates.get(&secret).await?.is_ok();
    Ok(is_valid.then_some(secret))
}

/// Returns the configuration with the host's automatic certificate. A connection that has to wait for it counts against
/// the limits of the tenant.
async fn automatic_config(
    context: &Context,
    connection: &Connection,
    cluster: &Arc<str>,
    host: &str,
) -> Result<Option<Arc<ServerConfig>>, BoxError> {
    let Some(mut pending) = certificates::request_unchecked(context, cluster, host) else { return Ok(None) };
    let result = match (&mut pending).now_or_never() {
        Some(result) => result,
        None => {
            connection.assign(context, cluster)?;
            tokio::time::timeout(ORDER_TIMEOUT, pending).await?
        }
    };
    Ok(result.ok().map(|certificate| Arc::new(with_alpn(server_config(certificate)))))
}

fn with_alpn(mut config: ServerConfig) -> ServerConfig {
    config.alpn_protocols = ALPN_PROTOCOLS.map(<[u8]>::to_vec).into();
    config
}

/// A cache of the certificates in TLS Secrets.
pub(crate) struct SecretCertificates {
    client: Client,
    /// Provides only the current resource versions, because the shared informer strips the data of Secrets.
    secrets: Store<Secret>,
    cache: Mutex<LruCache<ObjectKey, CacheEntry>>,
}

#[derive(Clone)]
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
        self.get_version(key, current.metadata.resource_version.as_deref()).await
    }

    /// Like [`Self::get`], for a Secret that need not be in this replica's informer. It reads the Secret unless it has
    /// cached this version.
    async fn get_version(&self, key: &ObjectKey, version: Option<&str>) -> Result<ParsedCertificate, ClientError> {
        if let Some(entry) = self.cache.lock().get(key)
            && entry.resource_version.as_deref() == version
        {
            return Ok(entry.certificate.clone());
        }
        Ok(self.read(key).await?.certificate)
    }

    /// Reads the current version of a Secret, and caches it.
    async fn read(&self, key: &ObjectKey) -> Result<CacheEntry, ClientError> {
        let secret = self.client.cluster(key.cluster.clone()).get(&key.namespace, &key.name).await?;
        let Secret { metadata, data, .. } = secret.unwrap_or_default();
        let field = |name: &str| data.as_ref().and_then(|data| data.get(name)).map_or(&[][..], |value| &value.0);
        let certificate = parse(field("tls.crt"), field("tls.key")).map(Arc::new);
        let entry = CacheEntry { resource_version: metadata.resource_version, certificate };
        self.cache.lock().put(key.clone(), entry.clone());
        Ok(entry)
    }
}

/// A certificate in PEM files, which are read again at most once a minute.
#[derive(Debug)]
pub struct DefaultCertificate {
    config: ReloadingConfig,
    /// The end-entity certificate of `config`.
    leaf: Arc<Mutex<Option<CertificateDer<'static>>>>,
}

impl DefaultCertificate {
    /// Loads the certificate chain and its private key.
    ///
    /// # Errors
    /// If a file is unreadable or invalid, or the key does not match the certificate.
    pub fn load(chain_file: PathBuf, key_file: PathBuf) -> Result<Self, CertificateError> {
        let read =
            |path: &Path| std::fs::read(path).map_err(|error| CertificateError(format!("{}: {error}", path.display())));
        let leaf = Arc::new(Mutex::new(None));
        let loaded_leaf = leaf.clone();
        let config = ReloadingConfig::new("the ingress", move || {
            let chain_pem = read(&chain_file)?;
            let config = parse(&chain_pem, &read(&key_file)?)?;
            *loaded_leaf.lock() = CertificateDer::from_pem_slice(&chain_pem).ok();
            Ok::<_, CertificateError>(config)
        })?;
        Ok(Self { config, leaf })
    }

    /// Whether the certificate is valid for a host name.
    pub(crate) fn covers(&self, host: &str) -> bool {
        // This reloads the files when they are due.
        self.config.current();
        self.leaf.lock().as_ref().is_some_and(|leaf| key_pair::covers(leaf, host))
    }
}

fn parse(chain_pem: &[u8], key_pem: &[u8]) -> Result<ServerConfig, CertificateError> {
    if chain_pem.len() > MAX_CHAIN_BYTES {
        let message = "the certificate chain is larger than 64 KiB; keep only the certificate and its intermediate CAs";
        return Err(CertificateError(message.to_owned()));
    }
    let certificate = key_pair::parse(chain_pem, key_pem).map_err(|error| CertificateError(error.to_string()))?;
    Ok(with_alpn(server_config(certificate)))
}
