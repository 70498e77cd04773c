//! The stored state of the serving CA and the token signing key, and the transactions that rotate them.
//!
//! A rotation has two steps. The first adds a new key and starts an *overlap*, in which both keys are trusted. The
//! second retires the old key.
//!
//! - The new token key signs at once, because the server itself verifies the tokens.
//! - The old serving CA signs until it is retired, because clients must first learn to trust the new one.

use super::{Authority, Error};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use jiff::Timestamp;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use store::keys::KeyKind;
use store::{Condition, Entry, KeyRange, Op, RangeOptions, RangeResult, Revision, Store, Txn};

/// The prefix of all keys below.
pub(super) const STORE_PREFIX: &str = KeyKind::Pki.prefix();
/// The CA that signs the serving certificate.
const CA_KEY: &str = KeyKind::ServingAuthority.prefix();
/// Its successor, during an overlap.
const NEXT_CA_KEY: &str = KeyKind::NextServingAuthority.prefix();
/// The PKCS #8 key that signs tokens.
pub(super) const SIGNER_KEY: &str = KeyKind::TokenKey.prefix();
/// Its predecessor in base64, during an overlap.
const PREVIOUS_SIGNER_KEY: &str = KeyKind::PreviousTokenKey.prefix();
/// The serving certificate and its key.
pub(super) const CERTIFICATE_KEY: &str = KeyKind::ServingCertificate.prefix();

/// The serving CA is valid for twenty years, because replacing it invalidates every kubeconfig.
const AUTHORITY_LIFETIME: Duration = Duration::from_secs(20 * 365 * 86_400);
const AUTHORITY_NAME: &str = "socialweb-computer serving CA";

/// A key that is trusted in addition to the one that signs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Overlap<T> {
    pub(crate) key: T,
    /// When the rotation began.
    pub(crate) since: Timestamp,
}

/// A token signing key and its key ID (`kid`).
pub(crate) struct SigningKey {
    pub(crate) id: String,
    pub(crate) pair: EcdsaKeyPair,
    pub(crate) random: SystemRandom,
}

impl SigningKey {
    pub(crate) fn new(pkcs8: &[u8]) -> Result<Self, Error> {
        let random = SystemRandom::new();
        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, pkcs8, &random)
            .map_err(|e| Error::Damaged(SIGNER_KEY, e.to_string()))?;
        let digest = ring::digest::digest(&ring::digest::SHA256, pair.public_key().as_ref());
        Ok(Self { id: URL_SAFE_NO_PAD.encode(digest), pair, random })
    }
}

/// The server's keys at one revision of the store.
pub(crate) struct KeySet {
    pub(crate) authority: Authority,
    pub(crate) next_authority: Option<Overlap<Authority>>,
    pub(crate) signing_key: Arc<SigningKey>,
    pub(crate) previous_signing_key: Option<Overlap<Arc<SigningKey>>>,
    pub(super) revision: Revision,
    /// The stored signing key, for the transactions.
    pub(super) signer_entry: Entry,
    authority_modified: Revision,
}

impl KeySet {
    /// Generates and stores the keys that are missing. If another process does so first, its keys are used.
    pub(super) async fn create_missing(store: &dyn Store) -> Result<(), Error> {
        for key in [CA_KEY, SIGNER_KEY] {
            if store.get(key.as_bytes(), None).await?.is_none() {
                let value = if key == CA_KEY { encode(&new_authority(AUTHORITY_NAME)?)? } else { new_signing_key()? };
                store
                    .commit(Txn { conditions: vec![(key.into(), Condition::Absent)], ops: vec![put(key, value)] })
                    .await?;
            }
        }
        Ok(())
    }

    /// Reads the keys from one snapshot of the store.
    pub(super) async fn load(store: &dyn Store) -> Result<Self, Error> {
        let RangeResult { entries, revision, .. } =
            store.range(&KeyRange::prefix(STORE_PREFIX), RangeOptions::default()).await?;
        let find = |key: &str| entries.iter().find(|entry| entry.key == key.as_bytes());
        let require = |key| find(key).ok_or_else(|| Error::Damaged(key, "it is missing".into()));
        let (authority, signer) = (require(CA_KEY)?, require(SIGNER_KEY)?);
        let previous_signing_key = find(PREVIOUS_SIGNER_KEY).map(|entry| {
            let Overlap { key, since } = decode::<Overlap<String>>(PREVIOUS_SIGNER_KEY, entry)?;
            let pkcs8 = STANDARD.decode(key).map_err(|e| Error::Damaged(PREVIOUS_SIGNER_KEY, e.to_string()))?;
            Ok::<_, Error>(Overlap { key: Arc::new(SigningKey::new(&pkcs8)?), since })
        });
        Ok(Self {
            authority: decode(CA_KEY, authority)?,
            next_authority: find(NEXT_CA_KEY).map(|entry| decode(NEXT_CA_KEY, entry)).transpose()?,
            signing_key: Arc::new(SigningKey::new(&signer.value)?),
            previous_signing_key: previous_signing_key.transpose()?,
            revision,
            signer_entry: signer.clone(),
            authority_modified: authority.modified,
        })
    }

    /// The CA certificates that clients must trust, as PEM.
    pub(crate) fn ca_bundle(&self) -> String {
        let next = self.next_authority.as_ref().map(|next| &next.key);
        std::iter::once(&self.authority).chain(next).map(Authority::certificate_pem).collect()
    }

    /// The keys whose tokens are valid, newest first.
    pub(crate) fn verifying_keys(&self) -> impl Iterator<Item = &SigningKey> {
        let previous = self.previous_signing_key.as_ref().map(|previous| &*previous.key);
        std::iter::once(&*self.signing_key).chain(previous)
    }

    /// The start of the token key's unfinished rotation.
    pub(crate) fn token_key_overlap(&self) -> Option<Timestamp> {
        self.previous_signing_key.as_ref().map(|previous| previous.since)
    }

    /// The start of the serving CA's unfinished rotation.
    pub(crate) fn serving_ca_overlap(&self) -> Option<Timestamp> {
        self.next_authority.as_ref().map(|next| next.since)
    }

    /// Replaces the token signing key, and keeps trusting the old one. Conflicts during an overlap.
    pub(crate) fn rotate_token_key(&self, now: Timestamp) -> Result<Txn, Error> {
        let previous = Overlap { key: STANDARD.encode(&self.signer_entry.value), since: now };
        Ok(Txn {
            conditions: vec![self.signer_is_unchanged(), (PREVIOUS_SIGNER_KEY.into(), Condition::Absent)],
            ops: vec![put(SIGNER_KEY, new_signing_key()?), put(PREVIOUS_SIGNER_KEY, encode(&previous)?)],
        })
    }

    /// Deletes the old token signing key. Conflicts unless there is an overlap.
    pub(crate) fn retire_token_key(&self) -> Txn {
        Txn {
            conditions: vec![self.signer_is_unchanged(), (PREVIOUS_SIGNER_KEY.into(), Condition::Present)],
            ops: vec![Op::Delete { key: PREVIOUS_SIGNER_KEY.into() }],
        }
    }

    /// Adds a new serving CA to the bundle. Conflicts during an overlap.
    pub(crate) fn rotate_serving_ca(&self, now: Timestamp) -> Result<Txn, Error> {
        // Some TLS libraries try only the first CA with a matching name.
        let next = Overlap { key: new_authority(&format!("{AUTHORITY_NAME} {}", now.as_millisecond()))?, since: now };
        Ok(Txn {
            conditions: vec![self.authority_is_unchanged(), (NEXT_CA_KEY.into(), Condition::Absent)],
            ops: vec![put(NEXT_CA_KEY, encode(&next)?)],
        })
    }

    /// Makes the new serving CA the only one, and deletes the certificate of the old one. Conflicts unless there is an
    /// overlap.
    pub(crate) fn retire_serving_ca(&self) -> Result<Txn, Error> {
        let next = self.next_authority.as_ref().ok_or_else(|| Error::Damaged(NEXT_CA_KEY, "it is missing".into()))?;
        Ok(Txn {
            conditions: vec![self.authority_is_unchanged(), (NEXT_CA_KEY.into(), Condition::Present)],
            ops: vec![
                put(CA_KEY, encode(&next.key)?),
                Op::Delete { key: NEXT_CA_KEY.into() },
                Op::Delete { key: CERTIFICATE_KEY.into() },
            ],
        })
    }

    fn signer_is_unchanged(&self) -> (Bytes, Condition) {
        (SIGNER_KEY.into(), Condition::ModifiedAt(self.signer_entry.modified))
    }

    pub(super) fn authority_is_unchanged(&self) -> (Bytes, Condition) {
        (CA_KEY.into(), Condition::ModifiedAt(self.authority_modified))
    }
}

fn new_authority(name: &str) -> Result<Authority, Error> {
    Authority::generate(name, "socialweb-computer", AUTHORITY_LIFETIME)
}

fn new_signing_key() -> Result<Bytes, Error> {
    EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &SystemRandom::new())
        .map(|key| Bytes::copy_from_slice(key.as_ref()))
        .map_err(|_| Error::Certificate("no randomness".into()))
}

pub(super) fn put(key: &'static str, value: Bytes) -> Op {
    Op::Put { key: key.into(), value }
}

pub(super) fn encode(value: &impl Serialize) -> Result<Bytes, Error> {
    serde_json::to_vec(value).map(Bytes::from).map_err(|e| Error::Certificate(e.to_string()))
}

fn decode<T: DeserializeOwned>(key: &'static str, entry: &Entry) -> Result<T, Error> {
    serde_json::from_slice(&entry.value).map_err(|e| Error::Damaged(key, e.to_string()))
}
