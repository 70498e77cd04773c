//! The X25519 recipient type of the age format, as <https://age-encryption.org/v1> specifies it.
//!
//! The market protocol requires this type. The `age` crate deprecates its own implementation in favor of post-quantum
//! keys and builds it only with the `legacy` feature.

use age::secrecy::ExposeSecret;
use age::{DecryptError, EncryptError};
use age_core::format::{FILE_KEY_BYTES, FileKey, Stanza};
use age_core::primitives::{aead_decrypt, aead_encrypt, hkdf};
use bech32::primitives::decode::CheckedHrpstring;
use bech32::{Bech32, Hrp};
use data_encoding::BASE64_NOPAD;
use std::collections::HashSet;
use x25519_dalek::{PublicKey, SharedSecret, StaticSecret};

const STANZA_TAG: &str = "X25519";
const KEY_LABEL: &[u8] = b"age-encryption.org/v1/X25519";
const RECIPIENT_PREFIX: Hrp = Hrp::parse_unchecked("age");
const IDENTITY_PREFIX: Hrp = Hrp::parse_unchecked("age-secret-key-");

#[derive(Clone)]
pub(super) struct Identity(StaticSecret);

pub(super) struct Recipient(PublicKey);

impl Identity {
    pub(super) fn generate() -> Self {
        Self(atproto::random_bytes::<32>().into())
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        Some(Self(decode_key(IDENTITY_PREFIX, text)?.into()))
    }

    pub(super) fn encode(&self) -> String {
        encode_key(IDENTITY_PREFIX, self.0.as_bytes()).to_uppercase()
    }

    pub(super) fn recipient(&self) -> Recipient {
        Recipient(PublicKey::from(&self.0))
    }
}

impl Recipient {
    /// Rejects points of low order, with which the shared secret would be zero for every sender.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let key = PublicKey::from(decode_key(RECIPIENT_PREFIX, text)?);
        StaticSecret::from([1; 32]).diffie_hellman(&key).was_contributory().then_some(Self(key))
    }

    pub(super) fn encode(&self) -> String {
        encode_key(RECIPIENT_PREFIX, self.0.as_bytes())
    }
}

impl age::Recipient for Recipient {
    fn wrap_file_key(&self, file_key: &FileKey) -> Result<(Vec<Stanza>, HashSet<String>), EncryptError> {
        let ephemeral = Identity::generate().0;
        let share = PublicKey::from(&ephemeral);
        let key = wrapping_key(&ephemeral.diffie_hellman(&self.0), &share, &self.0);
        let stanza = Stanza {
            tag: STANZA_TAG.into(),
            args: vec![BASE64_NOPAD.encode(share.as_bytes())],
            body: aead_encrypt(&key, file_key.expose_secret()),
        };
        Ok((vec![stanza], HashSet::new()))
    }
}

impl age::Identity for Identity {
    /// Returns `None` if the stanza is for another recipient.
    fn unwrap_stanza(&self, stanza: &Stanza) -> Option<Result<FileKey, DecryptError>> {
        if stanza.tag != STANZA_TAG {
            return None;
        }
        let agreement = ephemeral_share(stanza).map(|share| (self.0.diffie_hellman(&share), share));
        let Some((shared, share)) = agreement.filter(|(shared, _)| shared.was_contributory()) else {
            return Some(Err(DecryptError::InvalidHeader));
        };
        let key = wrapping_key(&shared, &share, &self.recipient().0);
        // Decryption fails unless the plaintext has exactly this size.
        let plaintext = aead_decrypt(&key, FILE_KEY_BYTES, &stanza.body).ok()?;
        Some(Ok(FileKey::init_with_mut(|file_key| file_key.copy_from_slice(plaintext.expose_secret()))))
    }
}

fn ephemeral_share(stanza: &Stanza) -> Option<PublicKey> {
    let [share] = &stanza.args[..] else { return None };
    <[u8; 32]>::try_from(BASE64_NOPAD.decode(share.as_bytes()).ok()?).ok().map(PublicKey::from)
}

fn wrapping_key(shared: &SharedSecret, share: &PublicKey, recipient: &PublicKey) -> [u8; 32] {
    hkdf(&[share.to_bytes(), recipient.to_bytes()].concat(), KEY_LABEL, shared.as_bytes())
}

fn decode_key(prefix: Hrp, text: &str) -> Option<[u8; 32]> {
    let decoded = CheckedHrpstring::new::<Bech32>(text).ok().filter(|decoded| decoded.hrp() == prefix)?;
    decoded.byte_iter().collect::<Vec<_>>().try_into().ok()
}

fn encode_key(prefix: Hrp, key: &[u8; 32]) -> String {
    bech32::encode::<Bech32>(prefix, key).expect("a key is shorter than the Bech32 length limit")
}
