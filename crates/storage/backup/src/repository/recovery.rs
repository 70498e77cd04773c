//! Stores copies of the server's key file, which the caller has encrypted to the public key of a recovery secret.
//!
//! ```text
//! recovery/RECIPIENT.SEQUENCE.KEYS.CHECKSUM
//! ```
//!
//! `RECIPIENT` and `KEYS` are digests of the public key and of the IDs of the file's keys. The server cannot decrypt a
//! copy, so it detects damage by the checksum. The public key is not in the repository, so write access to the storage
//! is not enough to forge a copy. Releases without recovery secrets ignore the directory.

use super::{Repository, Session, is_hex};
use crate::Result;
use bytes::Bytes;
use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};
use vault::Key;

const RECOVERY: &str = "recovery";
const DIGEST_LENGTH: usize = 16;
/// Larger objects are not downloaded.
const MAX_COPY_BYTES: u64 = 128 << 10;

/// The name of one copy.
struct Name {
    recipient: String,
    sequence: u32,
    keys: String,
    checksum: String,
}

impl Name {
    fn parse(name: &str) -> Option<Self> {
        let [recipient, sequence, keys, checksum] = Vec::from_iter(name.split('.'))[..] else { return None };
        let field = |text: &str| is_hex(text, DIGEST_LENGTH).then(|| text.to_owned());
        Some(Self {
            recipient: field(recipient)?,
            sequence: sequence.parse().ok()?,
            keys: field(keys)?,
            checksum: field(checksum)?,
        })
    }

    fn path(&self) -> String {
        let Self { recipient, sequence, keys, checksum } = self;
        format!("{RECOVERY}/{recipient}.{sequence}.{keys}.{checksum}")
    }
}

fn short_digest(data: &[u8]) -> String {
    HEXLOWER.encode(&digest(&SHA256, data).as_ref()[..DIGEST_LENGTH / 2])
}

impl Repository {
    /// Whether the repository has an intact copy of this handle's keys for the public key `recipient`.
    pub async fn has_key_copy(&self, recipient: &str) -> Result<bool> {
        let recipient = recipient.to_owned();
        self.run(move |session| session.has_key_copy(&session.key_copy_names(&recipient)?)).await
    }

    /// Stores `sealed`, which has this handle's keys, unless [`Self::has_key_copy`] is true.
    pub async fn add_key_copy(&self, recipient: &str, sealed: Bytes) -> Result<()> {
        let recipient = recipient.to_owned();
        let add = move |session: &Session| {
            let names = session.key_copy_names(&recipient)?;
            if session.has_key_copy(&names)? {
                return Ok(());
            }
            session.objects.initialize()?;
            let name = Name {
                recipient: short_digest(recipient.as_bytes()),
                sequence: names.last().map_or(1, |last| last.sequence.saturating_add(1)),
                keys: session.keys_digest(),
                checksum: short_digest(&sealed),
            };
            session.objects.wait(session.objects.put(&name.path(), sealed))
        };
        self.run(add).await
    }

    /// Returns the intact copies for `recipient`, oldest first. It needs no key.
    pub async fn key_copies(&self, recipient: &str) -> Result<Vec<Bytes>> {
        let recipient = recipient.to_owned();
        let read = move |session: &Session| {
            let mut copies = Vec::new();
            for name in session.key_copy_names(&recipient)? {
                copies.extend(session.read_key_copy(&name)?);
            }
            Ok(copies)
        };
        self.run(read).await
    }

    /// Deletes the copies for `recipient`.
    pub async fn delete_key_copies(&self, recipient: &str) -> Result<()> {
        let recipient = recipient.to_owned();
        let delete = move |session: &Session| {
            for name in session.key_copy_names(&recipient)? {
                session.objects.wait(session.objects.delete(&name.path()))?;
            }
            Ok(())
        };
        self.run(delete).await
    }
}

/// All methods block.
impl Session {
    fn keys_digest(&self) -> String {
        let ids: String = self.keys.iter().map(Key::id).collect();
        short_digest(ids.as_bytes())
    }

    /// Lists the copies for `recipient`, oldest first.
    fn key_copy_names(&self, recipient: &str) -> Result<Vec<Name>> {
        let recipient = short_digest(recipient.as_bytes());
        let mut objects = self.objects.wait(self.objects.list(RECOVERY))?;
        objects.retain(|object| object.size <= MAX_COPY_BYTES);
        let mut names: Vec<Name> = objects.iter().filter_map(|object| Name::parse(&object.name)).collect();
        names.retain(|name| name.recipient == recipient);
        names.sort_by_key(|name| name.sequence);
        Ok(names)
    }

    /// Only the newest copy counts, because a restore takes the primary key from it.
    fn has_key_copy(&self, names: &[Name]) -> Result<bool> {
        match names.last() {
            Some(newest) if newest.keys == self.keys_digest() => Ok(self.read_key_copy(newest)?.is_some()),
            _ => Ok(false),
        }
    }

    /// Returns `None` if the copy is missing or damaged.
    fn read_key_copy(&self, name: &Name) -> Result<Option<Bytes>> {
        let content = self.objects.wait(self.objects.get(&name.path()))?;
        Ok(content.filter(|content| short_digest(content) == name.checksum))
    }
}
