//! Who signs what: Ed25519 keys for one purpose each, the identities they prove, and the files they are kept in.

#[cfg(test)]
mod tests;

use crate::Digest;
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

/// The longest key file that is read.
const MOST_KEY_FILE_BYTES: u64 = 4096;

/// What a key is for. Identities and signatures of one role mean nothing in another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Idunn itself, which activates instances.
    Idunn,
    /// A service, for as long as its operator keeps the key.
    Service,
    /// One start of a service; Idunn makes the key and forgets it.
    Activation,
    /// Odin, which correlates what it sees.
    Odin,
}

impl Role {
    /// What identities and signatures of this role begin with before they are hashed or signed.
    const fn domains(self) -> (&'static str, &'static str) {
        match self {
            Self::Idunn => ("idunn.service-identity.id.v1\0", "idunn.service-identity.signature.v1\0"),
            Self::Service => ("gamecult.provider-health.identity.v1\0", "gamecult.provider-health.signature.v1\0"),
            Self::Activation => ("idunn.runtime-activation.id.v1\0", "idunn.runtime-activation.signature.v1\0"),
            Self::Odin => ("odin.topology-identity.id.v1\0", "odin.topology-identity.signature.v1\0"),
        }
    }
}

/// Names a key in its role: 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IdentityId(Digest);

impl IdentityId {
    /// The identity that a key has in a role.
    #[must_use]
    pub fn of(role: Role, key: &PublicKey) -> Self {
        Self(Digest::of([role.domains().0.as_bytes(), key.0.as_slice()].concat()))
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

/// The text is no identity.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is no identity: expected 64 lower-case hexadecimal digits")]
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

/// The public half of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PublicKey(ByteArray<32>);

impl PublicKey {
    /// Whether `signature` is this key's, in this role, for this purpose, over exactly this payload.
    #[must_use]
    pub fn verifies(&self, role: Role, purpose: &str, payload: &[u8], signature: &[u8]) -> bool {
        let key = UnparsedPublicKey::new(&ED25519, self.0.as_slice());
        key.verify(&signed_bytes(role, purpose, payload), signature).is_ok()
    }
}

/// A whole key, which signs in one role. What it prints does not tell it.
pub struct SigningKey {
    role: Role,
    pair: Ed25519KeyPair,
}

impl SigningKey {
    /// The key that grows from a secret seed.
    #[must_use]
    pub fn from_seed(role: Role, seed: &[u8; 32]) -> Self {
        let pair = Ed25519KeyPair::from_seed_unchecked(seed).expect("a seed of Ed25519 has 32 bytes");
        Self { role, pair }
    }

    /// The public half.
    #[must_use]
    pub fn public_key(&self) -> PublicKey {
        let bytes: [u8; 32] = self.pair.public_key().as_ref().try_into().expect("a key of Ed25519 has 32 bytes");
        PublicKey(ByteArray::new(bytes))
    }

    /// The identity that it proves.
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

/// Lengths stand before what they measure, so that no two purposes and payloads make the same bytes.
fn signed_bytes(role: Role, purpose: &str, payload: &[u8]) -> Vec<u8> {
    let mut bytes = role.domains().1.as_bytes().to_vec();
    for part in [purpose.as_bytes(), payload] {
        bytes.extend((part.len() as u64).to_be_bytes());
        bytes.extend(part);
    }
    bytes
}

/// New secret bytes from the system.
///
/// # Errors
/// When it has none.
pub fn new_seed() -> io::Result<[u8; 32]> {
    let mut seed = [0; 32];
    let filled = ring::rand::SystemRandom::new().fill(&mut seed);
    filled.map_err(|_| io::Error::other("the system gives no random bytes"))?;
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

const KEY: &str = "key";

/// Why there is no key.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    /// The system refused.
    #[error("cannot read the key file {path}")]
    Read {
        /// The file.
        path: PathBuf,
        /// What went wrong.
        source: io::Error,
    },
    /// Others could have read the key or put it there.
    #[error("the key file {path} is refused: {why}")]
    Exposed {
        /// The file.
        path: PathBuf,
        /// What is wrong with it, and what it must be.
        why: &'static str,
    },
    /// The bytes are no key of this role.
    #[error("this is no key of the role {role:?}")]
    Malformed {
        /// The role that was asked for.
        role: Role,
    },
    /// A new key could not be stored.
    #[error("cannot write a key file")]
    Write(#[from] cultcache::CommitError),
    /// There is a key already, which is not lost by writing over it.
    #[error("the key file {0} exists")]
    Exists(PathBuf),
    /// There are no random bytes to make a key of.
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
        let exists = || KeyFileError::Exists(path.to_owned());
        let file = cultcache::File::new(path, cultcache::Options::default());
        let nothing = file.read().map_err(|_| exists())?;
        if nothing.owner().is_some() {
            return Err(exists());
        }
        let mut change = nothing.change();
        change.put(KEY, &KeyRecord { role, seed: ByteArray::new(seed) }).expect("a seed can be written");
        match file.commit(change) {
            Ok(_) => Ok(Self::from_seed(role, &seed)),
            Err(cultcache::CommitError::Conflict(_)) => Err(exists()),
            Err(error) => Err(error.into()),
        }
    }

    /// Opens the key in a file, if the file can have been read and written by its owner alone: it belongs to this user
    /// or root, nobody else may open it (mode 0600 or less), and it has one name.
    ///
    /// # Errors
    /// When the file is anything else, or holds no key of this role.
    pub fn open(path: &Path, role: Role) -> Result<Self, KeyFileError> {
        let failed = |source| KeyFileError::Read { path: path.to_owned(), source };
        let exposed = |why| Err(KeyFileError::Exposed { path: path.to_owned(), why });
        let flags = (rustix::fs::OFlags::NOFOLLOW | rustix::fs::OFlags::NONBLOCK).bits().cast_signed();
        let file = OpenOptions::new().read(true).custom_flags(flags).open(path).map_err(failed)?;
        let metadata = file.metadata().map_err(failed)?;
        let user = rustix::process::geteuid().as_raw();
        if !metadata.is_file() {
            return exposed("it is no regular file");
        } else if metadata.mode() & 0o077 != 0 {
            return exposed("others may open it; make its mode 0600, and a new key if they did");
        } else if metadata.nlink() != 1 {
            return exposed("it has more than one name; remove the other hard links");
        } else if ![user, 0].contains(&metadata.uid()) {
            return exposed("it belongs to another user");
        }
        let mut bytes = Vec::new();
        file.take(MOST_KEY_FILE_BYTES).read_to_end(&mut bytes).map_err(failed)?;
        Self::from_file_bytes(&bytes, role)
    }

    /// Takes the key from the bytes of a key file, which came by a way that is private itself.
    ///
    /// # Errors
    /// When they hold no key of this role.
    pub fn from_file_bytes(bytes: &[u8], role: Role) -> Result<Self, KeyFileError> {
        let snapshot = cultcache::Snapshot::parse(bytes).ok();
        let record = snapshot.and_then(|snapshot| snapshot.get::<KeyRecord>(KEY).ok().flatten());
        let record = record.filter(|record| record.role == role).ok_or(KeyFileError::Malformed { role })?;
        Ok(Self::from_seed(role, &record.seed))
    }
}
