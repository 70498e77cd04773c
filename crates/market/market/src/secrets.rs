//! Keeps signing keys and sessions in the vault.

use crate::{ErrorKind, Result, unavailable};
use async_trait::async_trait;
use atproto::oauth::{BoxError, Session, SessionStore};
use atproto::{Curve, Did, Secret, SigningKey};
use market_protocol::Signer;
use std::sync::Arc;
use vault::{Expected, KeyKind, Vault};

pub(crate) const VAULT_PREFIX: &str = KeyKind::MarketSecret.vault_path();

/// Returns the key at `path`, and generates it on first use.
pub(crate) async fn load_key(vault: &dyn Vault, path: &str, curve: Curve) -> Result<SigningKey> {
    loop {
        if let Some(stored) = vault.get(path).await.map_err(unavailable)? {
            // The parser's error could quote the key.
            return serde_json::from_slice(stored.value.expose())
                .map_err(|_| ErrorKind::Unavailable.error(format!("the vault entry {path} is not a key")));
        }
        let key = serde_json::to_vec(&SigningKey::generate(curve)).map_err(unavailable)?;
        match vault.put(path, &key, Expected::Absent).await {
            Ok(_) | Err(vault::Error::Conflict) => {}
            Err(error) => return Err(unavailable(error)),
        }
    }
}

/// Returns the path of the key with which an account signs its market records.
pub(crate) fn signer_path(did: &Did) -> String {
    format!("{VAULT_PREFIX}attestation-keys/{did}")
}

pub(crate) async fn load_signer(vault: &dyn Vault, did: &Did) -> Result<Signer> {
    Ok(Signer { did: did.clone(), key: load_key(vault, &signer_path(did), Curve::K256).await? })
}

/// Stores OAuth and password sessions in a vault.
pub struct VaultSessions(pub Arc<dyn Vault>);

fn session_path(did: &Did) -> String {
    format!("{VAULT_PREFIX}sessions/{did}")
}

#[async_trait]
impl SessionStore for VaultSessions {
    async fn load(&self, did: &Did) -> Result<Option<Session>, BoxError> {
        let Some(stored) = self.0.get(&session_path(did)).await? else { return Ok(None) };
        Ok(serde_json::from_slice(stored.value.expose()).map_err(|_| "the session is malformed; sign in again")?)
    }

    async fn save(&self, session: &Session) -> Result<(), BoxError> {
        self.0.put(&session_path(&session.did), &serde_json::to_vec(session)?, Expected::Any).await?;
        Ok(())
    }

    async fn delete(&self, did: &Did) -> Result<(), BoxError> {
        self.0.delete(&session_path(did), Expected::Any).await?;
        Ok(())
    }
}

fn password_session_path(did: &Did) -> String {
    format!("{VAULT_PREFIX}password-sessions/{did}")
}

#[async_trait]
impl crate::PasswordSessionStore for VaultSessions {
    async fn load(&self, did: &Did) -> Result<Option<Secret>, BoxError> {
        let stored = self.0.get(&password_session_path(did)).await?;
        Ok(stored.map(|stored| Secret::new(String::from_utf8_lossy(stored.value.expose()))))
    }

    async fn save(&self, did: &Did, session: &Secret) -> Result<(), BoxError> {
        self.0.put(&password_session_path(did), session.expose().as_bytes(), Expected::Any).await?;
        Ok(())
    }
}
