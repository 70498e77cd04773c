//! Writes and reads the records of an archive, whose layout [`archive_format`] describes. All functions block.

mod record;
#[cfg(test)]
mod tests;

pub use archive_format::{Kind, MEDIA_TYPE};
pub use record::Record;

use crate::{Error, Result};
use archive_format::{ABORT_MARKER, FORMAT_VERSION, MAGIC, MAX_BLOCK_BYTES, PRIVATE_FORMAT_VERSION};
use bytes::Bytes;
use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use ring::digest::{Context, Digest, SHA256};
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};
use std::io::{self, Read, Write};
use store::Revision;
use vault::Key;

/// A block is written when its records reach this size.
const BLOCK_BYTES: usize = 1 << 20;

/// The unencrypted start of an archive. It differs from [`archive_format::Header`] in the error of [`Self::require`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Header {
    /// The type of the archive's content.
    pub kind: Kind,
    /// When it was written.
    pub created_at: jiff::Timestamp,
    /// The ID of the key that encrypts it, if it is encrypted.
    pub key_id: Option<String>,
    /// The store revision of a backup.
    pub revision: Option<u64>,
    /// Random bytes, so that the blocks of one archive are not valid in another.
    nonce: [u8; 16],
}

impl Header {
    /// Fails unless the archive is of the kind `expected`.
    ///
    /// # Errors
    /// [`Error::WrongKind`], which names the command for this archive.
    pub fn require(&self, expected: Kind) -> Result<()> {
        Ok(self.kind.require(expected)?)
    }
}

/// The associated data of an encrypted block. No store key has this prefix, so a block is never a valid store value.
fn associated_data(header: &Digest, index: u64) -> Vec<u8> {
    [b"\0archive block", header.as_ref(), &index.to_be_bytes()].concat()
}

/// A sequence of records, such as an archive or a backup in a repository.
pub trait RecordSource {
    /// Returns the next record, or `None` after the last one. This function blocks.
    fn next_record(&mut self) -> Result<Option<Record>>;
}

impl<R: Read> RecordSource for Reader<R> {
    fn next_record(&mut self) -> Result<Option<Record>> {
        Reader::next_record(self)
    }
}

/// A receiver of records, such as an archive or a backup in a repository.
pub(crate) trait RecordSink {
    /// Appends a record. This function blocks.
    fn write(&mut self, record: &Record) -> Result<()>;

    /// Appends a file of the state directory. This function blocks.
    fn write_file(&mut self, path: String, file: &std::fs::File) -> Result<()>
    where
        Self: Sized,
    {
        crate::disk::write_file(self, path, file)
    }

    /// Appends the volumes of `cluster` without a copy of them, and returns those that it could not read. It calls `check`
    /// after it has read them and before it appends any. Returns `None` if the sink needs each file's data in order. This
    /// function blocks.
    fn write_volumes_in_place(
        &mut self,
        _volumes: &crate::volumes::Volumes,
        _cluster: &str,
        _check: &dyn Fn() -> Result<()>,
    ) -> Option<Result<Vec<crate::volumes::Failure>>> {
        None
    }
}

impl<W: Write> RecordSink for Writer<W> {
    fn write(&mut self, record: &Record) -> Result<()> {
        Writer::write(self, record)
    }
}

/// Writes an archive.
pub struct Writer<W> {
    output: W,
    checksum: Context,
    header_digest: Digest,
    key: Option<Key>,
    block: Vec<u8>,
    block_index: u64,
}

impl<W: Write> Writer<W> {
    /// Writes the header. With a `key`, everything after it is encrypted.
    pub fn new(output: W, kind: Kind, key: Option<Key>) -> Result<Self> {
        Self::with_revision(output, kind, key, None)
    }

    /// Writes the header of a private cluster's export.
    pub fn for_private_cluster(output: W) -> Result<Self> {
        Self::start(output, PRIVATE_FORMAT_VERSION, Kind::Cluster, None, None)
    }

    pub(crate) fn with_revision(output: W, kind: Kind, key: Option<Key>, revision: Option<Revision>) -> Result<Self> {
        Self::start(output, FORMAT_VERSION, kind, key, revision)
    }

    fn start(mut output: W, version: u32, kind: Kind, key: Option<Key>, revision: Option<Revision>) -> Result<Self> {
        let mut nonce = [0; 16];
        SystemRandom::new().fill(&mut nonce).map_err(|_| random_failed())?;
        let (key_id, revision) = (key.as_ref().map(Key::id), revision.map(|revision| revision.0));
        let header = Header { kind, created_at: jiff::Timestamp::now(), key_id, revision, nonce };
        let header = serde_json::to_vec(&header).map_err(io::Error::other)?;
        let start = [MAGIC.as_slice(), &version.to_be_bytes(), &frame(&header)].concat();
        let mut checksum = Context::new(&SHA256);
        checksum.update(&start);
        output.write_all(&start)?;
        Ok(Self { output, header_digest: checksum.clone().finish(), checksum, key, block: Vec::new(), block_index: 0 })
    }

    /// Appends a record.
    ///
    /// # Errors
    /// If the output fails or the record is too large.
    pub fn write(&mut self, record: &Record) -> Result<()> {
        record.encode(&mut self.block);
        if self.block.len() >= BLOCK_BYTES { self.write_block() } else { Ok(()) }
    }

    /// Continues the archive on another output, and returns the previous one.
    pub fn replace_output<V>(self, output: V) -> (Writer<V>, W) {
        let Self { output: previous, checksum, header_digest, key, block, block_index } = self;
        (Writer { output, checksum, header_digest, key, block, block_index }, previous)
    }

    /// Completes the archive.
    pub fn finish(mut self) -> Result<W> {
        self.block.push(record::END);
        self.write_block()?;
        self.checksum.update(&frame(&[]));
        self.output.write_all(&[&frame(&[]), self.checksum.finish().as_ref()].concat())?;
        self.output.flush()?;
        Ok(self.output)
    }

    /// Ends the archive so that a reader fails with [`Error::Aborted`].
    pub fn abort(mut self, reason: &str) -> Result<()> {
        self.output.write_all(&[&ABORT_MARKER.to_be_bytes(), &frame(reason.as_bytes())[..]].concat())?;
        Ok(self.output.flush()?)
    }

    fn write_block(&mut self) -> Result<()> {
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(&self.block)?;
        let mut bytes = encoder.finish()?;
        if let Some(key) = &self.key {
            bytes =
                key.seal(&associated_data(&self.header_digest, self.block_index), &bytes).ok_or_else(random_failed)?;
        }
        if self.block.len().max(bytes.len()) > MAX_BLOCK_BYTES {
            return Err(io::Error::other("an entry is too large for an archive").into());
        }
        self.block.clear();
        self.block_index += 1;
        let bytes = frame(&bytes);
        self.checksum.update(&bytes);
        Ok(self.output.write_all(&bytes)?)
    }
}

/// Prefixes `bytes`, which are at most [`MAX_BLOCK_BYTES`], with their length.
fn frame(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

pub(crate) fn random_failed() -> io::Error {
    io::Error::other("the random number generator failed")
}

/// Reads an archive, which may be untrusted. Its memory use is bounded by the size limit of a block.
///
/// The checksum is at the end, so the caller must be able to undo what it does with the records until
/// [`Self::next_record`] has returned `None`.
pub struct Reader<R> {
    blocks: archive_format::Reader<R>,
    header: Header,
    key: Option<Key>,
    block: Bytes,
    block_index: u64,
}

impl<R: Read> Reader<R> {
    /// Reads the header.
    ///
    /// # Errors
    /// If the input is not an archive of a known version.
    pub fn open(input: R) -> Result<Self> {
        let blocks = archive_format::Reader::open(input)?;
        let archive_format::Header { kind, created_at, key_id, revision, nonce, .. } = blocks.header().clone();
        let header = Header { kind, created_at, key_id, revision, nonce };
        Ok(Self { blocks, header, key: None, block: Bytes::new(), block_index: 0 })
    }

    /// The archive's header.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Selects the archive's key among `keys`. From then on, every record is known to be written by a holder of the key.
    ///
    /// # Errors
    /// If the key is not among them, or the archive is not encrypted.
    pub fn decrypt_with(&mut self, keys: &[Key]) -> Result<()> {
        let id = self.header.key_id.as_ref().ok_or(Error::Damaged("it is not encrypted"))?;
        let key = keys.iter().find(|key| key.id() == *id);
        self.key = Some(key.ok_or_else(|| Error::MissingKey(id.escape_debug().to_string()))?.clone());
        Ok(())
    }

    /// Returns the next record, or `None` after the end of the archive has been verified.
    pub fn next_record(&mut self) -> Result<Option<Record>> {
        if self.block.is_empty() {
            self.block = self.read_block()?;
        }
        let record = Record::decode(&mut self.block)?;
        if record.is_none() {
            if !self.block.is_empty() || !self.blocks.next_block()?.is_empty() {
                return Err(Error::Damaged("it continues after its last record"));
            }
            self.blocks.verify_end()?;
        }
        Ok(record)
    }

    /// Reads the rest of the archive and verifies only its checksum, which needs no key.
    pub fn verify_checksum(self) -> Result<Header> {
        self.blocks.verify_checksum()?;
        Ok(self.header)
    }

    fn read_block(&mut self) -> Result<Bytes> {
        let mut bytes = self.blocks.next_block()?;
        if let Some(key) = &self.key {
            let opened = key.unseal(&associated_data(self.blocks.header_digest(), self.block_index), &bytes);
            bytes = opened.ok_or(Error::Damaged("a block fails authentication"))?;
        }
        self.block_index += 1;
        let mut block = Vec::new();
        match DeflateDecoder::new(bytes.as_slice()).take(MAX_BLOCK_BYTES as u64 + 1).read_to_end(&mut block) {
            Ok(1..=MAX_BLOCK_BYTES) => Ok(block.into()),
            _ => Err(Error::Damaged("a block cannot be decompressed")),
        }
    }
}
