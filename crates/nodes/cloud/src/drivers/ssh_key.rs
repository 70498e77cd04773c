//! The SSH key of the VMs. Without one, a cloud mails a root password for each VM, or refuses the image.

use crate::{Error, ErrorKind};
use data_encoding::BASE64;
use parking_lot::Mutex;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde::Deserialize;

/// The name under which the cloud account has the key.
pub(super) const NAME: &str = "socialweb-computer-nodes";
const ALGORITHM: &str = "ssh-ed25519";

/// A key in a response of Hetzner or DigitalOcean.
#[derive(Deserialize)]
pub(super) struct Registered {
    pub(super) id: u64,
    pub(super) name: String,
}

/// The response to the registration of a key.
#[derive(Deserialize)]
pub(super) struct Created {
    pub(super) ssh_key: Registered,
}

#[derive(Default)]
pub(super) struct SshKey {
    /// Concurrent calls would each register a key.
    lock: tokio::sync::Mutex<()>,
    last_error: Mutex<Option<Error>>,
}

impl SshKey {
    /// Returns the ID that `find_or_register` gives. A token may lack the scope for keys, and must still create VMs.
    pub(super) async fn id(&self, find_or_register: impl Future<Output = Result<u64, Error>>) -> Option<u64> {
        let _lock = self.lock.lock().await;
        let result = find_or_register.await;
        if let Err(error) = &result {
            tracing::warn!(%error, "requesting a cloud VM without an SSH key");
        }
        *self.last_error.lock() = result.as_ref().err().cloned();
        result.ok()
    }

    pub(super) fn last_error(&self) -> Option<Error> {
        self.last_error.lock().clone()
    }
}

/// Generates a key, and returns its public half in OpenSSH's format. The private half is discarded, so it admits no login.
pub(super) fn generate_public_key() -> Result<String, Error> {
    let pair = Ed25519KeyPair::from_seed_unchecked(&rand::random::<[u8; 32]>())
        .map_err(|error| Error::new(ErrorKind::Rejected, format!("cannot generate an SSH key: {error}")))?;
    let mut encoded = Vec::new();
    for field in [ALGORITHM.as_bytes(), pair.public_key().as_ref()] {
        encoded.extend((field.len() as u32).to_be_bytes());
        encoded.extend(field);
    }
    Ok(format!("{ALGORITHM} {}", BASE64.encode(&encoded)))
}
