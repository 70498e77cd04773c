//! Verifies the tokens that this server signed, and caches the verified signatures.
//!
//! An ECDSA verification costs more than the rest of a typical read request. Only that step is cached: the expiry and
//! the trust in the signing key are checked on every use.

use super::tokens::{self, Claims, TokenError};
use crate::cache::IdleCache;
use crate::pki::ServerKeys;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::{SHA256, digest};
use std::sync::Arc;
use std::time::Duration;

const MAX_TOKENS: usize = 1024;
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Verified tokens, by their SHA-256 digest.
pub(super) struct TokenCache(IdleCache<(Arc<str>, Arc<Claims>)>);

impl Default for TokenCache {
    fn default() -> Self {
        Self(IdleCache::new(MAX_TOKENS))
    }
}

impl TokenCache {
    /// Verifies a token's signature, issuer and validity period. The caller must check the audience.
    pub(super) async fn verify(&self, keys: &ServerKeys, token: &str) -> Result<Arc<Claims>, TokenError> {
        let now = jiff::Timestamp::now().as_second();
        let cache_key = URL_SAFE_NO_PAD.encode(digest(&SHA256, token.as_bytes()));
        if let Some((key_id, claims)) = self.0.get(&cache_key)
            && keys.current().verifying_keys().any(|key| key.id == *key_id)
        {
            return claims.check_time(now).map(|()| claims);
        }
        let key_id = tokens::key_id(token)?;
        let key_set = keys.current_with_token_key(&key_id).await;
        let key = key_set.verifying_keys().find(|key| key.id == key_id).ok_or(TokenError::Signature)?;
        let claims = Arc::new(tokens::verify(key, token, now)?);
        self.0.insert(&cache_key, (key_id.into(), Arc::clone(&claims)));
        Ok(claims)
    }

    pub(super) fn sweep(&self) {
        self.0.sweep(IDLE_TIMEOUT);
    }
}
