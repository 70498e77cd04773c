//! Fetches the signing keys of an issuer on demand and caches them.

use super::config::Issuer;
use super::jws::{self, Key, Unverified};
use crate::http_util::respond;
use bytes::Bytes;
use controller_runtime::{BoxError, HttpOptions, HttpTransport, Transport as _};
use http_body_util::BodyExt as _;
use serde_json::Value;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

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
pub(super) struct Keys {
    issuer: Issuer,
    limits: FetchLimits,
    cached: Mutex<CachedKeys>,
    /// Allows only one fetch at a time.
    fetching: tokio::sync::Mutex<()>,
}

#[derive(Clone, Debug, Default)]
struct CachedKeys {
    keys: Arc<[Key]>,
    fetched: Option<Instant>,
    attempted_at: Option<Instant>,
}

impl Keys {
    pub(super) fn new(issuer: Issuer, limits: FetchLimits) -> Self {
        Self { issuer, limits, cached: Mutex::default(), fetching: tokio::sync::Mutex::default() }
    }

    /// Returns the keys with which to verify `token`. Refetches them if they are stale or lack the token's key. If the
    /// fetch fails, returns the cached keys.
    pub(super) async fn for_token(&self, token: &Unverified<'_>) -> Arc<[Key]> {
        if let Some(keys) = self.usable_cached_keys(token) {
            return keys;
        }
        let _guard = self.fetching.lock().await;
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
                cached.fetched = cached.attempted_at;
            }
            Err(error) => {
                tracing::warn!(issuer = self.issuer.url, %error, "the keys of an issuer could not be fetched");
            }
        }
        Arc::clone(&cached.keys)
    }

    /// The cached keys, if they are fresh and include the token's key, or if it is too soon to fetch again.
    fn usable_cached_keys(&self, token: &Unverified<'_>) -> Option<Arc<[Key]>> {
        let cached = self.cached();
        let fresh = cached.fetched.is_some_and(|at| at.elapsed() < self.limits.lifetime);
        let too_soon = cached.attempted_at.is_some_and(|at| at.elapsed() < self.limits.min_interval);
        (too_soon || fresh && token.has_key(&cached.keys)).then(|| Arc::clone(&cached.keys))
    }

    fn cached(&self) -> std::sync::MutexGuard<'_, CachedKeys> {
        self.cached.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn fetch(&self) -> Result<Vec<Key>, BoxError> {
        let Issuer { url, discovery_url, .. } = &self.issuer;
        let discovery = match discovery_url.is_empty() {
            true => format!("{}/.well-known/openid-configuration", url.trim_end_matches('/')),
            false => discovery_url.clone(),
        };
        let document = self.get(&discovery).await?;
        if document["issuer"] != **url {
            return Err(format!("{discovery} belongs to the issuer {}", document["issuer"]).into());
        }
        Ok(jws::keys(&self.get(document["jwks_uri"].as_str().unwrap_or_default()).await?))
    }

    async fn get(&self, url: &str) -> Result<Value, BoxError> {
        let (server, path) = address(url)?;
        let transport = HttpTransport::new(HttpOptions::new(server, self.ca_certificates().await?))?;
        let response = transport.send(http::Request::get(path).body(Bytes::new())?).await?;
        if response.status() != http::StatusCode::OK {
            return Err(format!("{url} returned {}", response.status()).into());
        }
        let body = respond::limited(response.into_body(), self.limits.max_bytes).collect().await?;
        Ok(serde_json::from_slice(&body.to_bytes())?)
    }

    /// The trusted CA certificates, as PEM.
    async fn ca_certificates(&self) -> Result<String, BoxError> {
        if !self.issuer.certificate_authority.is_empty() {
            return Ok(self.issuer.certificate_authority.clone());
        }
        Ok(runtime::spawn_blocking(|| std::fs::read_to_string(bundle())).await??)
    }
}

/// Splits a URL into its origin and its path.
fn address(url: &str) -> Result<(String, String), BoxError> {
    let uri: http::Uri = url.parse()?;
    let authority = uri.authority().ok_or_else(|| format!("{url:?} has no host"))?;
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    Ok((format!("{}://{authority}", uri.scheme_str().unwrap_or_default()), path.to_owned()))
}

/// The path of the system's CA bundle.
fn bundle() -> PathBuf {
    let given = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    given.or_else(|| CA_BUNDLE_PATHS.map(PathBuf::from).into_iter().find(|path| path.is_file())).unwrap_or_default()
}
