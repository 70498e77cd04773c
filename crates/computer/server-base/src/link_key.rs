//! The key of a server's iroh endpoint, which its vault holds.

use anyhow::{Context, Result};
use links::{Endpoint, SecretKey};
use store::keys::KeyKind;
use vault::{Expected, Vault};

const KEY_PATH: &str = KeyKind::LinkKey.vault_path();

/// Binds an endpoint with the key in `vault`.
pub async fn bind(vault: &dyn Vault, options: links::Options) -> Result<Endpoint> {
    Endpoint::bind(load(vault).await?, options).await.context("cannot start the link endpoint")
}

/// Returns the endpoint's key, which is generated on first use.
///
/// A damaged key is never replaced. The key is part of this server's address, so running nodes could not reconnect.
pub async fn load(vault: &dyn Vault) -> Result<SecretKey> {
    loop {
        if let Some(stored) = vault.get(KEY_PATH).await.context("cannot read the link key")? {
            return Ok(SecretKey::from_bytes(
                stored.value.expose().try_into().context("the link key is damaged; restore the store from a backup")?,
            ));
        }
        match vault.put(KEY_PATH, &SecretKey::generate().to_bytes(), Expected::Absent).await {
            // Another replica may have been faster.
            Ok(_) | Err(vault::Error::Conflict) => {}
            Err(error) => return Err(error).context("cannot store the link key"),
        }
    }
}
