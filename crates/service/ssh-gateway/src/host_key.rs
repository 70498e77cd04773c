//! The key with which the gateway identifies itself to SSH clients.

use market::{ErrorKind, Result};
use russh::keys::ssh_key::private::Ed25519Keypair;
use russh::keys::{HashAlg, PrivateKey};
use vault::{Expected, KeyKind, Vault};

/// Holds the 32-byte seed of the Ed25519 key.
const VAULT_PATH: &str = KeyKind::SshHostKey.vault_path();

/// The gateway's Ed25519 host key.
#[derive(Clone)]
pub struct HostKey(pub(crate) PrivateKey);

impl HostKey {
    /// Reads the key from the vault, and generates it on first use.
    pub async fn load(vault: &dyn Vault) -> Result<Self> {
        let unavailable = |error| ErrorKind::Unavailable.error(runtime::error_chain(&error));
        loop {
            if let Some(stored) = vault.get(VAULT_PATH).await.map_err(unavailable)? {
                let seed: &[u8; 32] = stored.value.expose().try_into().map_err(|_| {
                    ErrorKind::InvalidRequest.error(format!("the vault entry {VAULT_PATH} has an unknown format"))
                })?;
                return Ok(Self(Ed25519Keypair::from_seed(seed).into()));
            }
            match vault.put(VAULT_PATH, &atproto::random_bytes::<32>(), Expected::Absent).await {
                Ok(_) | Err(vault::Error::Conflict) => {}
                Err(error) => return Err(unavailable(error)),
            }
        }
    }

    /// Returns the public key as `ssh-ed25519 BASE64`.
    pub fn public_key(&self) -> String {
        self.0.public_key().to_openssh().expect("an Ed25519 key can be encoded")
    }

    /// Returns the SHA-256 fingerprint, as OpenSSH prints it.
    pub fn fingerprint(&self) -> String {
        self.0.fingerprint(HashAlg::Sha256).to_string()
    }
}
