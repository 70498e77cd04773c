//! The keys of an issuer, fetched when a token needs them and kept for a while.

use super::config::Issuer;
use super::jws::{self, Key, Unverified};
use crate::respond;
use bytes::Bytes;
use controller_runtime::{BoxError, HttpOptions, HttpTransport, Transport as _};
use http_body_util::BodyExt as _;
use serde_json::Value;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Files in which systems keep the authorities that they trust.
const BUNDLES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// Bounds of fetching.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    /// How long keys are kept.
    pub(super) lifetime: Duration,
    /// Shortest time between two fetches, whatever tokens come.
    pub(super) pause: Duration,
    /// Time for one fetch.
    pub(super) timeout: Duration,
    /// Size of a document, bytes.
    pub(super) max_bytes: usize,
}

/// Where the keys of an issuer are, and what was last found there.
#[derive(Debug)]
pub(super) struct Keys {
    issuer: Issuer,
    bounds: Bounds,
    known: Mutex<Known>,
    /// Held by the one who fetches.
    fetching: tokio::sync::Mutex<()>,
}

#[derive(Clone, Debug, Default)]
struct Known {
    keys: Arc<[Key]>,
    /// When they were last fetched, and when that was last tried.
    fetched: Option<Instant>,
    tried: Option<Instant>,
}

impl Keys {
    pub(super) fn new(issuer: Issuer, bounds: Bounds) -> Self {
        Self { issuer, bounds, known: Mutex::default(), fetching: tokio::sync::Mutex::default() }
    }

    /// The keys to check a token with. They are fetched when they are old or lack the token's; when that fails, the
    /// old ones do.
    pub(super) async fn for_token(&self, token: &Unverified<'_>) -> Arc<[Key]> {
        if let Some(keys) = self.sufficient(token) {
            return keys;
        }
        let _one = self.fetching.lock().await;
        // Whoever was first may have fetched them.
        if let Some(keys) = self.sufficient(token) {
            return keys;
        }
        let fetched = tokio::time::timeout(self.bounds.timeout, self.fetch()).await;
        let mut known = self.known();
        known.tried = Some(Instant::now());
        match fetched.map_err(BoxError::from).flatten() {
            Ok(keys) => {
                known.keys = keys.into();
                known.fetched = known.tried;
            }
            Err(error) => {
                tracing::warn!(issuer = self.issuer.url, %error, "the keys of an issuer could not be fetched");
            }
        }
        Arc::clone(&known.keys)
    }

    /// What is known, if it will do or nothing newer may be asked for yet.
    fn sufficient(&self, token: &Unverified<'_>) -> Option<Arc<[Key]>> {
        let known = self.known();
        let fresh = known.fetched.is_some_and(|at| at.elapsed() < self.bounds.lifetime);
        let paused = known.tried.is_some_and(|at| at.elapsed() < self.bounds.pause);
        (paused || fresh && token.has_key(&known.keys)).then(|| Arc::clone(&known.keys))
    }

    fn known(&self) -> std::sync::MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn fetch(&self) -> Result<Vec<Key>, BoxError> {
        let Issuer { url, discovery_url, .. } = &self.issuer;
        let discovery = match discovery_url.is_empty() {
            true => format!("{}/.well-known/openid-configuration", url.trim_end_matches('/')),
            false => discovery_url.clone(),
        };
        let document = self.get(&discovery).await?;
        if document["issuer"] != **url {
            return Err(format!("{discovery} is of the issuer {}", document["issuer"]).into());
        }
        Ok(jws::keys(&self.get(document["jwks_uri"].as_str().unwrap_or_default()).await?))
    }

    async fn get(&self, url: &str) -> Result<Value, BoxError> {
        let (server, path) = address(url)?;
        let transport = HttpTransport::new(HttpOptions::new(server, self.authorities().await?))?;
        let response = transport.send(http::Request::get(path).body(Bytes::new())?).await?;
        if response.status() != http::StatusCode::OK {
            return Err(format!("{url} answers {}", response.status()).into());
        }
        let body = respond::limited(response.into_body(), self.bounds.max_bytes).collect().await?;
        Ok(serde_json::from_slice(&body.to_bytes())?)
    }

    /// Whom to trust, PEM.
    async fn authorities(&self) -> Result<String, BoxError> {
        if !self.issuer.certificate_authority.is_empty() {
            return Ok(self.issuer.certificate_authority.clone());
        }
        Ok(runtime::spawn_blocking(|| std::fs::read_to_string(bundle())).await??)
    }
}

/// The server and the path of a URL.
fn address(url: &str) -> Result<(String, String), BoxError> {
    let uri: http::Uri = url.parse()?;
    let authority = uri.authority().ok_or_else(|| format!("{url:?} names no server"))?;
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    Ok((format!("{}://{authority}", uri.scheme_str().unwrap_or_default()), path.to_owned()))
}

/// The file with the authorities that the system trusts.
fn bundle() -> PathBuf {
    let given = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    given.or_else(|| BUNDLES.map(PathBuf::from).into_iter().find(|path| path.is_file())).unwrap_or_default()
}
