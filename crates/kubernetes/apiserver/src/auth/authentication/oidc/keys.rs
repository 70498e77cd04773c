//! Fetches the signing keys of an issuer on demand and caches them.

use super::config::Issuer;
use crate::http_util::respond;
use controller_runtime::BoxError;
use http_body_util::BodyExt as _;
use jws::{Key, UnverifiedToken};
use parking_lot::Mutex;
use serde_json::Value;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use transport::{http_client, roots, tls};

/// Common locations of the system's CA bundle.
const CA_BUNDLE_PATHS: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// Limits on fetching and caching keys.
#[derive(Clone, Copy, Debug)]
pub(super) struct FetchLimits {
    /// How long fetched keys stay fresh.
    pub(super) lifetime: Duration,
    /// Minimum time between fetches, so that tokens with unknown key IDs cannot flood the issuer.
    pub(super) min_interval: Duration,
    /// The timeout of one fetch.
    pub(super) timeout: Duration,
    /// Maximum size of a response body.
    pub(super) max_bytes: usize,
}

/// The key cache of one issuer.
#[derive(Debug)]
pub(super) struct KeyCache {
    issuer: Issuer,
    limits: FetchLimits,
    cached: Mutex<CachedKeys>,
    /// Allows only one fetch at a time.
    fetch_lock: tokio::sync::Mutex<()>,
}

#[derive(Clone, Debug, Default)]
struct CachedKeys {
    keys: Arc<[Key]>,
    fetched_at: Option<Instant>,
    attempted_at: Option<Instant>,
}

impl KeyCache {
    pub(super) fn new(issuer: Issuer, limits: FetchLimits) -> Self {
        Self { issuer, limits, cached: Mutex::default(), fetch_lock: tokio::sync::Mutex::default() }
    }

    /// Returns the keys with which to verify `token`. Refetches them if they are stale or lack the token's key. If the
    /// fetch fails, returns the cached keys.
    pub(super) async fn for_token(&self, token: &UnverifiedToken<'_>) -> Arc<[Key]> {
        if let Some(keys) = self.usable_cached_keys(token) {
            return keys;
        }
        let _guard = self.fetch_lock.lock().await;
        // Another request may have fetched the keys while this one waited.
        if let Some(keys) = self.usable_cached_keys(token) {
            return keys;
        }
        let fetched = tokio::time::timeout(self.limits.timeout, self.fetch()).await;
        let mut cached = self.cached();
        cached.attempted_at = Some(Instant::now());
        match fetched.map_err(BoxError::from).flatten() {
            Ok(keys) => {
                cached.keys = keys.into();
                cached.fetched_at = cached.attempted_at;
            }
            Err(error) => {
                tracing::warn!(
                    issuer = self.issuer.url,
                    error = runtime::error_chain(&*error),
                    "the keys of an issuer could not be fetched"
                );
            }
        }
        Arc::clone(&cached.keys)
    }

    /// The cached keys, if they are fresh and include the token's key, or if it is too soon to fetch again.
    fn usable_cached_keys(&self, token: &UnverifiedToken<'_>) -> Option<Arc<[Key]>> {
        let cached = self.cached();
        let is_fresh = cached.fetched_at.is_some_and(|at| at.elapsed() < self.limits.lifetime);
        let too_soon = cached.attempted_at.is_some_and(|at| at.elapsed() < self.limits.min_interval);
        (too_soon || is_fresh && token.has_key(&cached.keys)).then(|| Arc::clone(&cached.keys))
    }

    fn cached(&self) -> parking_lot::MutexGuard<'_, CachedKeys> {
        self.cached.lock()
    }

    async fn fetch(&self) -> Result<Vec<Key>, BoxError> {
        let Issuer { url, discovery_url, .. } = &self.issuer;
        let document_url = match discovery_url.is_empty() {
            true => format!("{}/.well-known/openid-configuration", url.trim_end_matches('/')),
            false => discovery_url.clone(),
        };
        let document = self.get_json(&document_url).await?;
        if document["issuer"] != **url {
            return Err(format!("{document_url} belongs to the issuer {}", document["issuer"]).into());
        }
        Ok(jws::parse_key_set(&self.get_json(document["jwks_uri"].as_str().unwrap_or_default()).await?))
    }

    async fn get_json(&self, url: &str) -> Result<Value, BoxError> {
        let response = self.http_client().await?.get(url).send().await?;
        if response.status() != http::StatusCode::OK {
            return Err(format!("{url} returned {}", response.status()).into());
        }
        let body = respond::limit_body(reqwest::Body::from(response), self.limits.max_bytes).collect().await?;
        Ok(serde_json::from_slice(&body.to_bytes())?)
    }

    /// Builds a client that follows redirects to HTTPS URLs, and honours `HTTPS_PROXY` and `NO_PROXY`.
    async fn http_client(&self) -> Result<reqwest::Client, BoxError> {
        let roots = roots::from_pem_lossy(self.ca_certificates().await?.as_bytes());
        Ok(http_client::builder_with_redirects_and_proxy(tls::client(roots)).https_only(true).build()?)
    }

    /// The trusted CA certificates, as PEM.
    async fn ca_certificates(&self) -> Result<String, BoxError> {
        if !self.issuer.certificate_authority.is_empty() {
            return Ok(self.issuer.certificate_authority.clone());
        }
        Ok(runtime::spawn_blocking(|| std::fs::read_to_string(system_ca_bundle_path())).await??)
    }
}

/// The path of the system's CA bundle.
fn system_ca_bundle_path() -> PathBuf {
    let from_env = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    from_env.or_else(|| CA_BUNDLE_PATHS.map(PathBuf::from).into_iter().find(|path| path.is_file())).unwrap_or_default()
}
