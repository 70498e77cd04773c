//! Resolves DIDs and handles, with a cache.

mod cache;
mod document;
mod fetch;

pub use document::{DidDocument, Service, VerificationMethod};

use crate::{AtIdentifier, Did, Handle, HttpClient, PublicKey};
use cache::{Cache, Freshness};
use futures_util::FutureExt;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;
use url::Url;

/// A DID or handle did not resolve.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    /// The PLC directory reports that the DID was deleted.
    #[error("{0} has been deleted")]
    Tombstoned(Did),
    /// The responsible server does not know the DID or handle.
    #[error("{0} was not found; check the spelling")]
    NotFound(String),
    /// A server is unreachable or failing. This says nothing about the account.
    #[error("cannot resolve {name} at the moment: {reason}")]
    Unavailable {
        /// The DID or handle.
        name: String,
        /// The cause.
        reason: String,
    },
    /// The identity is unsupported, malformed, at a forbidden address, or not confirmed by its DID document.
    #[error("cannot resolve {name}: {reason}")]
    Invalid {
        /// The DID or handle.
        name: String,
        /// The cause.
        reason: String,
    },
}

/// The method of resolving handles to DIDs.
#[derive(Clone, Debug)]
pub enum HandleResolution {
    /// The `_atproto` TXT record, then `https://HANDLE/.well-known/atproto-did`.
    DnsAndHttps,
    /// Only `com.atproto.identity.resolveHandle` on this service, for networks without DNS.
    Service(Url),
}

/// Configuration of a [`Resolver`].
#[derive(Clone, Debug)]
pub struct ResolverOptions {
    /// The PLC directory. If its address is private, the HTTP client must be configured to allow that network.
    pub plc_url: Url,
    /// The method of resolving handles.
    pub handles: HandleResolution,
    /// The DNS server for TXT lookups. `None` uses `/etc/resolv.conf`.
    pub dns_server: Option<SocketAddr>,
    /// The number of cached documents, and of cached handles.
    pub cache_capacity: NonZeroUsize,
    /// The cache lifetime of a successful lookup.
    pub cache_ttl: Duration,
    /// The cache lifetime of a failed lookup.
    pub error_ttl: Duration,
    /// The minimum time between two refreshes of one DID that are caused by a bad signature or a handle mismatch.
    pub min_refresh_interval: Duration,
}

impl ResolverOptions {
    /// Returns options with the default cache settings.
    pub fn new(plc_url: Url, handles: HandleResolution) -> Self {
        Self {
            plc_url,
            handles,
            dns_server: None,
            cache_capacity: NonZeroUsize::new(4096).expect("4096 is not zero"),
            cache_ttl: Duration::from_secs(300),
            error_ttl: Duration::from_secs(2),
            min_refresh_interval: Duration::from_secs(30),
        }
    }
}

/// A resolved account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The DID.
    pub did: Did,
    /// The handle, if it resolves to the DID and the DID document claims it.
    pub handle: Option<Handle>,
    /// The DID document.
    pub document: Arc<DidDocument>,
}

/// Resolves `did:plc`, `did:web` and handles. Clones share the cache.
#[derive(Clone)]
pub struct Resolver(Arc<Shared>);

struct Shared {
    http: HttpClient,
    options: ResolverOptions,
    documents: Cache<Arc<DidDocument>>,
    handles: Cache<Did>,
}

impl Resolver {
    /// Creates a resolver. It starts no background task.
    pub fn new(http: HttpClient, options: ResolverOptions) -> Self {
        Self(Arc::new(Shared { http, documents: Cache::new(&options), handles: Cache::new(&options), options }))
    }

    /// Returns the resolver's HTTP client.
    pub fn http(&self) -> &HttpClient {
        &self.0.http
    }

    /// Resolves an account and verifies its handle in both directions.
    ///
    /// If the verification fails, resolving a handle is an error, and resolving a DID returns no handle.
    pub async fn resolve(&self, identifier: &AtIdentifier) -> Result<Identity, ResolveError> {
        self.identity(identifier, Freshness::Cached).await
    }

    /// Like [`Self::resolve`], but bypasses and updates the cache.
    pub async fn refresh(&self, identifier: &AtIdentifier) -> Result<Identity, ResolveError> {
        self.identity(identifier, Freshness::Refresh).await
    }

    /// Returns a DID document without looking up its handle.
    pub async fn resolve_did(&self, did: &Did) -> Result<Arc<DidDocument>, ResolveError> {
        self.document(did, Freshness::Cached).await
    }

    /// Like [`Self::resolve_did`], but bypasses and updates the cache.
    pub async fn refresh_did(&self, did: &Did) -> Result<Arc<DidDocument>, ResolveError> {
        self.document(did, Freshness::Refresh).await
    }

    /// Whether `verify` accepts the account's signing key. After a failure the document is refreshed, subject to
    /// [`ResolverOptions::min_refresh_interval`], because the key may have been rotated.
    pub async fn verify_signature(&self, did: &Did, verify: impl Fn(&PublicKey) -> bool) -> Result<bool, ResolveError> {
        let cached = self.resolve_did(did).await?.signing_key();
        if cached.as_ref().is_some_and(&verify) {
            return Ok(true);
        }
        let current = self.refresh_rate_limited(did).await?.signing_key();
        Ok(current != cached && current.as_ref().is_some_and(&verify))
    }

    /// Frees expired cache entries, which otherwise stay until the cache is full.
    pub fn remove_expired(&self) {
        self.0.documents.remove_expired();
        self.0.handles.remove_expired();
    }

    async fn refresh_rate_limited(&self, did: &Did) -> Result<Arc<DidDocument>, ResolveError> {
        self.document(did, self.0.documents.limit_refresh(did.as_str(), self.0.options.min_refresh_interval)).await
    }

    async fn identity(&self, identifier: &AtIdentifier, freshness: Freshness) -> Result<Identity, ResolveError> {
        match identifier {
            AtIdentifier::Did(did) => {
                let document = self.document(did, freshness).await?;
                let handle = match document.claimed_handle() {
                    Some(handle) if self.handle(&handle, freshness).await.as_ref() == Ok(did) => Some(handle),
                    _ => None,
                };
                Ok(Identity { did: did.clone(), handle, document })
            }
            AtIdentifier::Handle(handle) => {
                let did = self.handle(handle, freshness).await?;
                let mut document = self.document(&did, freshness).await?;
                if document.claimed_handle().as_ref() != Some(handle) {
                    document = self.refresh_rate_limited(&did).await?;
                }
                if document.claimed_handle().as_ref() != Some(handle) {
                    return Err(fetch::invalid(
                        handle,
                        format!("it points to {did}, which does not claim this handle"),
                    ));
                }
                Ok(Identity { did, handle: Some(handle.clone()), document })
            }
        }
    }

    async fn document(&self, did: &Did, freshness: Freshness) -> Result<Arc<DidDocument>, ResolveError> {
        let fetch = async { fetch::document(&self.0.http, &self.0.options.plc_url, did).await.map(Arc::new) };
        self.0.documents.get(did.as_str(), freshness, fetch.boxed()).await
    }

    async fn handle(&self, handle: &Handle, freshness: Freshness) -> Result<Did, ResolveError> {
        self.0
            .handles
            .get(handle.as_str(), freshness, fetch::handle(&self.0.http, &self.0.options, handle).boxed())
            .await
    }
}

impl std::fmt::Debug for Resolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Resolver").field(&self.0.options).finish()
    }
}
