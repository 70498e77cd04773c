//! The Ed25519 keys with which Idunn, the deployment daemon, and its services sign their messages, and the files that
//! store them.
//!
//! Each key has a [`Role`], which is mixed into its fingerprint and its signatures (domain separation), so that a
//! signature made in one role is invalid in another.

#[cfg(test)]
mod tests;

use crate::{Digest, cultlib};
use cultcache::Record;
use ring::rand::SecureRandom;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use serde_bytes::ByteArray;
use std::fmt;
use std::fs::OpenOptions;
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::str::FromStr;

const MAX_KEY_FILE_BYTES: u64 = 4096;

/// The role of a key. Identities and signatures are valid in one role only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// The deployment daemon, which signs the certificate of each process that it starts.
    Idunn,
    /// A service's long-lived key.
    Service,
    /// A key generated for one process. Idunn does not retain it.
    #[serde(rename = "activation")]
    Instance,
    /// The discovery service, which signs its readiness reports.
    Odin,
}

impl Role {
    /// Returns the domain separation prefixes for identities and for signatures.
    const fn domain_prefixes(self) -> (&'static str, &'static str) {
        match self {
            Self::Idunn => ("idunn.service-identity.id.v1\0", "idunn.service-identity.signature.v1\0"),
            Self::Service => ("gamecult.provider-health.identity.v1\0", "gamecult.provider-health.signature.v1\0"),
            Self::Instance => ("idunn.runtime-activation.id.v1\0", "idunn.runtime-activation.signature.v1\0"),
            Self::Odin => ("odin.topology-identity.id.v1\0", "odin.topology-identity.signature.v1\0"),
        }
    }
}

/// The fingerprint of a key and its role, written as 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IdentityId(Digest);

impl IdentityId {
    /// The identity that a key has in a role.
    #[must_use]
    pub fn of(role: Role, key: &PublicKey) -> Self {
        let (identity_prefix, _) = role.domain_prefixes();
        Self(Digest::of([identity_prefix.as_bytes(), key.0.as_slice()].concat()))
    }
}

impl fmt::Display for IdentityId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.hex())
    }
}

impl fmt::Debug for IdentityId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The string is not a valid identity.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid identity: expected 64 lower-case hexadecimal digits")]
pub struct ParseIdentityError(String);

impl FromStr for IdentityId {
    type Err = ParseIdentityError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let digest = format!("sha256-{text}").parse();
        digest.map(Self).map_err(|_| ParseIdentityError(text.chars().take(80).collect()))
    }
}

impl Serialize for IdentityId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for IdentityId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

/// An Ed25519 public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PublicKey(ByteArray<32>);

impl PublicKey {
    pub(crate) fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(ByteArray::new(bytes))
    }

    pub(crate) fn to_bytes(self) -> [u8; 32] {
        self.0.into_array()
    }

    /// Verifies `signature` for the given role, purpose and payload.
    #[must_use]
    pub fn verifies(&self, role: Role, purpose: &str, payload: &[u8], signature: &[u8]) -> bool {
        let key = UnparsedPublicKey::new(&ED25519, self.0.as_slice());
        key.verify(&signed_bytes(role, purpose, payload), signature).is_ok()
    }
}

/// A key pair for one role. Its `Debug` output omits the private key.
pub struct SigningKey {
    role: Role,
    pair: Ed25519KeyPair,
}

impl SigningKey {
    /// Derives a key pair from a secret seed.
    #[must_use]
    pub fn from_seed(role: Role, seed: &[u8; 32]) -> Self {
        let pair = Ed25519KeyPair::from_seed_unchecked(seed).expect("a seed of Ed25519 has 32 bytes");
        Self { role, pair }
    }

    /// Returns the public key.
    #[must_use]
    pub fn public_key(&self) -> PublicKey {
        let bytes: [u8; 32] = self.pair.public_key().as_ref().try_into().expect("a key of Ed25519 has 32 bytes");
        PublicKey::from_bytes(bytes)
    }

    /// Returns the key's identity.
    #[must_use]
    pub fn id(&self) -> IdentityId {
        IdentityId::of(self.role, &self.public_key())
    }

    /// Signs a payload for a purpose.
    #[must_use]
    pub fn sign(&self, purpose: &str, payload: &[u8]) -> Vec<u8> {
        self.pair.sign(&signed_bytes(self.role, purpose, payload)).as_ref().to_vec()
    }
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SigningKey({:?} {})", self.role, self.id())
    }
}

/// Builds the message to sign. Length prefixes make the boundary between purpose and payload unambiguous.
fn signed_bytes(role: Role, purpose: &str, payload: &[u8]) -> Vec<u8> {
    let (_, signature_prefix) = role.domain_prefixes();
    let mut bytes = signature_prefix.as_bytes().to_vec();
    for part in [purpose.as_bytes(), payload] {
        bytes.extend((part.len() as u64).to_be_bytes());
        bytes.extend(part);
    }
    bytes
}

/// Generates a random seed.
///
/// # Errors
/// If the system's random number generator fails.
pub fn new_seed() -> io::Result<[u8; 32]> {
    let mut seed = [0; 32];
    let filled = ring::rand::SystemRandom::new().fill(&mut seed);
    filled.map_err(|_| io::Error::other("the system's random number generator failed"))?;
    Ok(seed)
}

/// The one record of a key file.
#[derive(Serialize, Deserialize)]
struct KeyRecord {
    role: Role,
    seed: ByteArray<32>,
}

impl Record for KeyRecord {
    const TYPE: &'static str = "idunn.identity_key";
    const SCHEMA: &'static str = "idunn.identity_key.v1";
}

const RECORD_KEY: &str = "key";

/// An error creating or loading a key file.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    /// An I/O error.
    #[error("cannot read the key file {path}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// Other users could have read or replaced the key.
    #[error("the key file {path} is refused: {why}")]
    Exposed {
        /// The file.
        path: PathBuf,
        /// The problem and a suggested fix.
        why: &'static str,
    },
    /// The file does not contain a valid key for this role.
    #[error("not a valid key for the role {role:?}")]
    Malformed {
        /// The expected role.
        role: Role,
    },
    /// A new key could not be stored.
    #[error("cannot write a key file")]
    Write(#[from] cultcache::CommitError),
    /// The key file already exists and was not overwritten.
    #[error("the key file {0} exists")]
    Exists(PathBuf),
    /// The system's random number generator failed.
    #[error("cannot make a key")]
    Random(#[source] io::Error),
}

impl SigningKey {
    /// Makes a key and stores it in a new file that only this user can read.
    ///
    /// # Errors
    /// When the file exists or cannot be written.
    pub fn create(path: &Path, role: Role) -> Result<Self, KeyFileError> {
        let seed = new_seed().map_err(KeyFileError::Random)?;
        let exists_error = || KeyFileError::Exists(path.to_owned());
        let file = cultcache::File::new(path, cultcache::Options::default());
        let snapshot = file.read().map_err(|_| exists_error())?;
        if snapshot.file_exists() {
            return Err(exists_error());
        }
        let mut change = snapshot.change();
        change.put(RECORD_KEY, &KeyRecord { role, seed: ByteArray::new(seed) }).expect("a seed can be written");
        match file.commit(change) {
            Ok(_) => Ok(Self::from_seed(role, &seed)),
            Err(cultcache::CommitError::Conflict(_)) => Err(exists_error()),
            Err(error) => Err(error.into()),
        }
    }

    /// Loads a key file. It must be owned by this user or root, be inaccessible to group and others, and have exactly
    /// one hard link.
    ///
    /// # Errors
    /// If the file fails these checks or contains no key for this role.
    pub fn open(path: &Path, role: Role) -> Result<Self, KeyFileError> {
        let read_error = |source| KeyFileError::Read { path: path.to_owned(), source };
        let reject_as_exposed = |reason| Err(KeyFileError::Exposed { path: path.to_owned(), why: reason });
        let flags = (rustix::fs::OFlags::NOFOLLOW | rustix::fs::OFlags::NONBLOCK).bits().cast_signed();
        let file = OpenOptions::new().read(true).custom_flags(flags).open(path).map_err(read_error)?;
        let metadata = file.metadata().map_err(read_error)?;
        let uid = rustix::process::geteuid().as_raw();
        if !metadata.is_file() {
            return reject_as_exposed("it is not a regular file");
        } else if metadata.mode() & 0o077 != 0 {
            return reject_as_exposed(
                "others may open it; set its mode to 0600, and replace the key if it was exposed",
            );
        } else if metadata.nlink() != 1 {
            return reject_as_exposed("it has more than one name; remove the other hard links");
        } else if ![uid, 0].contains(&metadata.uid()) {
            return reject_as_exposed("it belongs to another user");
        }
        let mut bytes = Vec::new();
        file.take(MAX_KEY_FILE_BYTES).read_to_end(&mut bytes).map_err(read_error)?;
        if cultlib::is_key_file(&bytes) {
            return cultlib::parse_key(&bytes, role).map_err(read_error);
        }
        Self::from_file_bytes(&bytes, role)
    }

    /// Parses the contents of a key file. The caller must have obtained them over a private channel.
    ///
    /// # Errors
    /// When they hold no key of this role.
    pub(crate) fn from_file_bytes(bytes: &[u8], role: Role) -> Result<Self, KeyFileError> {
        if cultlib::is_key_file(bytes) {
            return cultlib::parse_key(bytes, role).map_err(|_| KeyFileError::Malformed { role });
        }
        let snapshot = cultcache::Snapshot::parse(bytes).ok();
        let record = snapshot.and_then(|snapshot| snapshot.get::<KeyRecord>(RECORD_KEY).ok().flatten());
        let record = record.filter(|record| record.role == role).ok_or(KeyFileError::Malformed { role })?;
        Ok(Self::from_seed(role, &record.seed))
    }
}
