//! Checks the signatures of service tokens. An issuer is a key, or an account whose key must be looked up.

use crate::registration::Token;
use atproto::{ResolveError, Resolver};
use tokio::sync::Semaphore;

/// Any client can cause a lookup, and each one can hold a connection until the resolver's timeout.
const MAX_LOOKUPS: usize = 32;

#[derive(Debug, thiserror::Error)]
pub(super) enum IssuerError {
    #[error("the token's iss must be a k256 or p256 did:key")]
    NotAKey,
    #[error("the token's signature does not match its issuer")]
    BadSignature,
    #[error("the relay is resolving too many issuers; try again later")]
    Busy,
    #[error(transparent)]
    Resolve(#[from] ResolveError),
}

impl IssuerError {
    pub(super) fn is_retryable(&self) -> bool {
        matches!(self, Self::Busy | Self::Resolve(ResolveError::Unavailable { .. }))
    }
}

pub(super) struct Issuers {
    resolver: Option<Resolver>,
    lookups: Semaphore,
}

impl Issuers {
    /// Without a resolver, only keys are accepted.
    pub(super) fn new(resolver: Option<Resolver>) -> Self {
        Self { resolver, lookups: Semaphore::new(MAX_LOOKUPS) }
    }

    pub(super) async fn verify(&self, token: &Token<'_>) -> Result<(), IssuerError> {
        let is_valid = if let Some(key) = token.issuer_key() {
            token.is_signed_by(&key)
        } else {
            let resolver = self.resolver.as_ref().ok_or(IssuerError::NotAKey)?;
            let _permit = self.lookups.try_acquire().map_err(|_| IssuerError::Busy)?;
            resolver.verify_signature(token.issuer(), |key| token.is_signed_by(key)).await?
        };
        if is_valid { Ok(()) } else { Err(IssuerError::BadSignature) }
    }
}
