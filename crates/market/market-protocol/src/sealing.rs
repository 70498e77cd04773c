//! Encrypts messages for publication in public records.
//!
//! A sealed message is an ASCII-armored [age](https://age-encryption.org/v1) file with one X25519 recipient. Sealing
//! does not authenticate the sender; the signature of the enclosing record does.

#![expect(deprecated, reason = "the market protocol requires X25519, which age deprecates for post-quantum keys")]

use crate::Result;
use crate::error::{ensure, invalid};
use age::secrecy::ExposeSecret;
use age::x25519;
use atproto::Secret;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The maximum size of any sealed message.
pub const MAX_CIPHERTEXT_BYTES: usize = 64 << 10;

const ARMOR_BEGIN: &str = "-----BEGIN AGE ENCRYPTED FILE-----";
const ARMOR_END: &str = "-----END AGE ENCRYPTED FILE-----";

/// A private key. `Debug` prints only the public key.
#[derive(Clone)]
pub struct Identity(x25519::Identity);

impl Identity {
    /// Generates a key.
    pub fn generate() -> Self {
        Self(x25519::Identity::generate())
    }

    /// Parses a key of the form `AGE-SECRET-KEY-1...`.
    pub fn from_secret(secret: &Secret) -> Result<Self> {
        secret.expose().parse().map(Self).map_err(|_| invalid("the key is not an age X25519 identity"))
    }

    /// Returns the key in the form that [`Self::from_secret`] reads.
    pub fn to_secret(&self) -> Secret {
        Secret::new(self.0.to_string().expose_secret())
    }

    /// Returns the public key, which has the form `age1...`.
    pub fn recipient(&self) -> String {
        self.0.to_public().to_string()
    }

    /// Decrypts a message. Fails if it is malformed, too large or sealed to another key.
    pub fn open(&self, ciphertext: &str) -> Result<Vec<u8>> {
        check_ciphertext(ciphertext, MAX_CIPHERTEXT_BYTES)?;
        age::decrypt(&self.0, ciphertext.as_bytes()).map_err(|error| match error {
            age::DecryptError::NoMatchingKeys => invalid("the message is sealed to another key"),
            _ => invalid("the sealed message is damaged"),
        })
    }

    /// Decrypts a message and decodes it as JSON.
    pub fn open_json<T: DeserializeOwned>(&self, ciphertext: &str) -> Result<T> {
        // The decoder's error is dropped, because it can quote the plaintext.
        serde_json::from_slice(&self.open(ciphertext)?).map_err(|_| invalid("the sealed message has the wrong format"))
    }
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Identity").field(&self.recipient()).finish()
    }
}

/// Encrypts `plaintext` to a public key. Fails if the result, which is about 1.4 times as large, exceeds `max_bytes` or
/// [`MAX_CIPHERTEXT_BYTES`].
pub fn seal(recipient: &str, plaintext: &[u8], max_bytes: usize) -> Result<String> {
    let ciphertext = age::encrypt_and_armor(&parse_recipient(recipient)?, plaintext).map_err(invalid)?;
    check_ciphertext(&ciphertext, max_bytes.min(MAX_CIPHERTEXT_BYTES))?;
    Ok(ciphertext)
}

/// Encodes `value` as JSON and [`seal`]s it.
pub fn seal_json(recipient: &str, value: &impl Serialize, max_bytes: usize) -> Result<String> {
    seal(recipient, &serde_json::to_vec(value).map_err(invalid)?, max_bytes)
}

/// Checks that `recipient` is a usable public key.
pub fn check_recipient(recipient: &str) -> Result<()> {
    parse_recipient(recipient).map(drop)
}

/// Checks the size and the armor of a sealed message, so that a plaintext is not published by mistake.
pub(crate) fn check_ciphertext(ciphertext: &str, max_bytes: usize) -> Result<()> {
    let size = ciphertext.len();
    ensure!(size <= max_bytes, InvalidRequest, "the sealed message has {size} bytes; the limit is {max_bytes}");
    let body = ciphertext.trim().strip_prefix(ARMOR_BEGIN).and_then(|rest| rest.strip_suffix(ARMOR_END));
    let is_base64 = |body: &str| body.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=\r\n".contains(&byte));
    ensure!(body.is_some_and(is_base64), InvalidRequest, "the ciphertext must be an ASCII-armored age file");
    Ok(())
}

fn parse_recipient(recipient: &str) -> Result<x25519::Recipient> {
    match recipient.parse() {
        Ok(parsed) if is_contributory(recipient) => Ok(parsed),
        _ => Err(invalid("the key must be an age X25519 recipient (age1...)")),
    }
}

/// Returns false for a point of low order. Every shared secret with it is zero, on which `age` panics.
fn is_contributory(recipient: &str) -> bool {
    let key = bech32::decode(recipient).ok().and_then(|(_, bytes)| <[u8; 32]>::try_from(bytes).ok());
    key.is_some_and(|key| x25519_dalek::StaticSecret::from([1; 32]).diffie_hellman(&key.into()).was_contributory())
}
