//! Encryption keys and the envelope format of an encrypted value.
//!
//! An envelope is a version byte, the key ID, a random salt, and the AES-256-GCM ciphertext with its tag. Each value is
//! encrypted with its own subkey, which HKDF-SHA256 derives from the key and those first three fields. The limit of
//! 2^32 random nonces per GCM key therefore does not apply, and no counter has to survive a crash or a restore.

use data_encoding::HEXLOWER;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce};
use ring::error::Unspecified;
use ring::rand::{SecureRandom, SystemRandom};
use ring::{hkdf, hmac};
use std::fmt;

/// The size of a key.
pub const KEY_BYTES: usize = 32;

const ENVELOPE_VERSION: u8 = 1;
const ID_BYTES: usize = 8;
const SALT_BYTES: usize = 24;
const HEADER_BYTES: usize = 1 + ID_BYTES + SALT_BYTES;

/// An encryption key. `Debug` prints only its ID.
#[derive(Clone)]
pub struct Key {
    id: [u8; ID_BYTES],
    prk: hkdf::Prk,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DecryptError {
    #[error("the value is not in a known encrypted format")]
    UnknownFormat,
    #[error("the value is encrypted with another key, {0}")]
    OtherKey(String),
    #[error("the value is damaged; restore the store from a backup")]
    Damaged,
}

impl Key {
    /// Creates a key from uniformly random bytes.
    pub fn new(bytes: &[u8; KEY_BYTES]) -> Self {
        let digest = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, bytes), b"socialweb-computer key id");
        Self {
            id: std::array::from_fn(|index| digest.as_ref()[index]),
            prk: hkdf::Salt::new(hkdf::HKDF_SHA256, b"socialweb-computer store encryption").extract(bytes),
        }
    }

    /// Returns the key's ID: a fingerprint of 16 hexadecimal digits that is safe to log.
    pub fn id(&self) -> String {
        HEXLOWER.encode(&self.id)
    }

    /// Derives an HMAC-SHA256 key. The keys of different purposes are independent of each other and of all subkeys.
    pub fn mac_key(&self, purpose: &str) -> hmac::Key {
        // The input of a subkey starts with the envelope's version, which is never 0.
        let info = [b"\0mac ".as_slice(), purpose.as_bytes()];
        self.prk.expand(&info, hmac::HMAC_SHA256).expect("one digest is within the output limit of HKDF").into()
    }

    /// Encrypts `value`. The envelope decrypts only with the same `store_key`, the name under which the value is
    /// stored.
    pub(crate) fn encrypt(&self, store_key: &[u8], value: &[u8]) -> Result<Vec<u8>, Unspecified> {
        let mut salt = [0; SALT_BYTES];
        SystemRandom::new().fill(&mut salt)?;
        let mut envelope = Vec::with_capacity(HEADER_BYTES + value.len() + MAX_TAG_LEN);
        for field in [&[ENVELOPE_VERSION][..], &self.id, &salt, value] {
            envelope.extend_from_slice(field);
        }
        let (header, body) = envelope.split_at_mut(HEADER_BYTES);
        let (subkey, nonce) = self.subkey(header)?;
        let tag = subkey.seal_in_place_separate_tag(nonce, Aad::from(store_key), body)?;
        envelope.extend_from_slice(tag.as_ref());
        Ok(envelope)
    }

    pub(crate) fn decrypt(&self, store_key: &[u8], envelope: &[u8]) -> Result<Vec<u8>, DecryptError> {
        let Some((header @ [ENVELOPE_VERSION, ..], body)) = envelope.split_at_checked(HEADER_BYTES) else {
            return Err(DecryptError::UnknownFormat);
        };
        let id = &header[1..=ID_BYTES];
        if id != self.id {
            return Err(DecryptError::OtherKey(HEXLOWER.encode(id)));
        }
        let mut value = body.to_vec();
        let length = self
            .subkey(header)
            .and_then(|(subkey, nonce)| Ok(subkey.open_in_place(nonce, Aad::from(store_key), &mut value)?.len()))
            .map_err(|Unspecified| DecryptError::Damaged)?;
        value.truncate(length);
        Ok(value)
    }

    fn subkey(&self, header: &[u8]) -> Result<(LessSafeKey, Nonce), Unspecified> {
        let subkey = LessSafeKey::new(self.prk.expand(&[header], &AES_256_GCM)?.into());
        // A constant nonce is safe because the subkey encrypts only one value.
        Ok((subkey, Nonce::assume_unique_for_key([0; NONCE_LEN])))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.id())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::prelude::{BASE64_STANDARD, Engine as _};

    /// Pins the stored format. The expected values were computed with Node.js's `crypto` module.
    #[test]
    fn decrypts_an_envelope_from_another_implementation() {
        let key = Key::new(&[1; KEY_BYTES]);
        let envelope =
            BASE64_STANDARD.decode("AcA/JCnIvjWpxHngf/Dhze43bIqyiXxwEc48GXWZ/ZASbECvNIAycNzsuR3qAavT545aYkvP").unwrap();
        assert_eq!(key.id(), "c03f2429c8be35a9");
        assert_eq!(key.decrypt(b"vault/a", &envelope).unwrap(), b"value");
    }

    #[test]
    fn a_mac_key_depends_on_the_key_and_the_purpose() {
        let tag = |byte, purpose| {
            HEXLOWER.encode(hmac::sign(&Key::new(&[byte; KEY_BYTES]).mac_key(purpose), b"data").as_ref())
        };
        assert_eq!(tag(1, "a"), "3b7782a89665cf0d6f6f9166d26fd0981b520b38b89383914706fedbe22a8fc5");
        assert_ne!(tag(1, "a"), tag(1, "b"));
        assert_ne!(tag(1, "a"), tag(2, "a"));
    }

    #[test]
    fn equal_values_have_different_ciphertexts() {
        let key = Key::new(&[1; KEY_BYTES]);
        let [first, second] = [(); 2].map(|()| key.encrypt(b"a", b"value").unwrap());
        assert_ne!(first[HEADER_BYTES..], second[HEADER_BYTES..]);
    }

    #[test]
    fn changed_truncated_and_moved_envelopes_are_rejected() {
        let key = Key::new(&[1; KEY_BYTES]);
        let envelope = key.encrypt(b"a", b"value").unwrap();
        assert_eq!(key.decrypt(b"b", &envelope), Err(DecryptError::Damaged));
        assert_eq!(Key::new(&[2; KEY_BYTES]).decrypt(b"a", &envelope), Err(DecryptError::OtherKey(key.id())));
        for index in 0..envelope.len() {
            let mut changed = envelope.clone();
            changed[index] ^= 1;
            let expected = match index {
                0 => DecryptError::UnknownFormat,
                1..=ID_BYTES => DecryptError::OtherKey(HEXLOWER.encode(&changed[1..=ID_BYTES])),
                _ => DecryptError::Damaged,
            };
            assert_eq!(key.decrypt(b"a", &changed), Err(expected));
            let expected = if index < HEADER_BYTES { DecryptError::UnknownFormat } else { DecryptError::Damaged };
            assert_eq!(key.decrypt(b"a", &envelope[..index]), Err(expected));
        }
    }
}
