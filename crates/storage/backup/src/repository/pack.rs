//! Chunks, and the *packs* that hold many of them.
//!
//! ```text
//! pack    sealed table, sealed chunks, sealed table
//! table   for each chunk: its ID, and its sealed length as a big-endian u32
//! chunk   0 and the content, or 1 and the content compressed with DEFLATE
//! ```
//!
//! The table is stored twice, so that damage to one place costs only the chunks there. A chunk is sealed with its ID,
//! and can therefore move to another pack unchanged.

use super::objects::{Object, Objects};
use super::timeline::change::ChangePack;
use super::{KEY_ID_LENGTH, is_hex, random_hex, seal, unseal};
use crate::{Error, Result};
use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};
use ring::hmac;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use tokio::task::JoinHandle;
use vault::Key;

pub(super) const PACKS: &str = "packs";
/// Files are split at multiples of this. A changed block of 4 KiB then costs an upload of at most four times its size.
pub(super) const CHUNK_BYTES: usize = 16 << 10;
pub(super) const ID_BYTES: usize = 16;
pub(super) const TABLE_ENTRY_BYTES: usize = ID_BYTES + 4;
/// A pack is uploaded when its chunks reach this size.
const PACK_BYTES: usize = 8 << 20;
const MAX_CONCURRENT_UPLOADS: usize = 3;
const UNCOMPRESSED: u8 = 0;
const DEFLATE: u8 = 1;

/// The start of the HMAC-SHA256 of a chunk. An attacker needs the key to test for known content or to construct a
/// collision.
pub(super) type ChunkId = [u8; ID_BYTES];

/// Names, compresses and encrypts chunks.
pub(super) struct Encoder {
    key: Key,
    id_key: hmac::Key,
    compressor: Compress,
}

impl Encoder {
    pub(super) fn new(key: &Key) -> Self {
        let compressor = Compress::new(Compression::fast(), false);
        Self { key: key.clone(), id_key: key.mac_key("backup chunk"), compressor }
    }

    pub(super) fn id(&self, content: &[u8]) -> ChunkId {
        *hmac::sign(&self.id_key, content).as_ref().first_chunk().expect("a digest is longer than an ID")
    }

    pub(super) fn seal(&mut self, id: &ChunkId, content: &[u8]) -> Result<Vec<u8>> {
        // With space for the worst case, the stream always ends.
        let mut encoded = Vec::with_capacity(2 * CHUNK_BYTES);
        encoded.push(DEFLATE);
        self.compressor.reset();
        let status = self.compressor.compress_vec(content, &mut encoded, FlushCompress::Finish);
        if status.map_err(io::Error::other)? != Status::StreamEnd || encoded.len() > content.len() {
            encoded = [&[UNCOMPRESSED], content].concat();
        }
        seal(&self.key, &chunk_name(id), &encoded)
    }
}

fn chunk_name(id: &ChunkId) -> Vec<u8> {
    [b"chunk ".as_slice(), id].concat()
}

/// Returns the content of a chunk, or `None` if it is damaged.
pub(super) fn open_chunk(key: &Key, id: &ChunkId, sealed: &[u8]) -> Option<Vec<u8>> {
    match unseal(key, &chunk_name(id), sealed)?.split_first()? {
        (&UNCOMPRESSED, content) => Some(content.to_vec()),
        (&DEFLATE, compressed) => {
            let mut content = Vec::with_capacity(CHUNK_BYTES + 1);
            let status = Decompress::new(false).decompress_vec(compressed, &mut content, FlushDecompress::Finish);
            (status.ok()? == Status::StreamEnd).then_some(content)
        }
        _ => None,
    }
}

/// The chunks of a pack, and their positions in it.
pub(super) type Table = Vec<(ChunkId, Range<u64>)>;

/// A pack in the repository.
#[derive(Clone, Debug)]
pub(super) struct Pack {
    /// The part of its path before `name`.
    prefix: String,
    pub(super) name: String,
    pub(super) size: u64,
    pub(super) table_bytes: u64,
    /// Whether a part of it is known to be damaged. Backups then do not rely on any of its chunks.
    pub(super) is_damaged: bool,
}

impl Pack {
    /// Returns `None` for an object that is not a pack.
    pub(super) fn new(object: Object) -> Option<Self> {
        let (_, table_bytes) = parse_name(&object.name)?;
        let prefix = format!("{PACKS}/");
        Some(Self { prefix, name: object.name, size: object.size, table_bytes: table_bytes.into(), is_damaged: false })
    }

    /// Returns the pack that a moment lists.
    pub(super) fn in_changes(ChangePack { path, size }: &ChangePack) -> Result<Self> {
        let parse = || {
            let (moment, name) = path.split_once('.')?;
            let (_, table_bytes) = parse_name(name)?;
            let prefix = format!("{moment}.");
            Some(Self {
                prefix,
                name: name.to_owned(),
                size: *size,
                table_bytes: table_bytes.into(),
                is_damaged: false,
            })
        };
        parse().ok_or_else(|| Error::DamagedBackup(format!("a moment lists the invalid pack {path}")))
    }

    pub(super) fn path(&self) -> String {
        format!("{}{}", self.prefix, self.name)
    }

    pub(super) fn key_id(&self) -> &str {
        &self.name[..KEY_ID_LENGTH]
    }

    /// The positions of the two copies of the table. The list is empty if the pack is too short for a table.
    fn table_ranges(&self) -> Vec<Range<u64>> {
        let last_start = self.size.checked_sub(self.table_bytes);
        last_start.map_or_else(Vec::new, |start| vec![0..self.table_bytes, start..self.size])
    }

    /// Downloads the first intact copy of the table, and sets `is_damaged` if it notices damage.
    pub(super) async fn read_table(&mut self, objects: &Objects, key: &Key) -> Result<Option<Table>> {
        for range in self.table_ranges() {
            let sealed = objects.get_ranges(&self.path(), &[range]).await?.and_then(|mut parts| parts.pop());
            if let Some(table) = self.open_table(key, &sealed.unwrap_or_default()) {
                return Ok(Some(table));
            }
        }
        self.is_damaged = true;
        Ok(None)
    }

    /// Authenticates a downloaded pack, and sets `is_damaged` unless all of it is intact. Returns the intact chunks.
    pub(super) fn check(&mut self, key: &Key, content: &[u8]) -> Table {
        let slice = |range: &Range<u64>| content.get(range.start as usize..range.end as usize).unwrap_or_default();
        (self.size, self.is_damaged) = (content.len() as u64, false);
        let tables: Vec<_> =
            self.table_ranges().iter().filter_map(|range| self.open_table(key, slice(range))).collect();
        self.is_damaged |= tables.is_empty();
        let mut table = tables.into_iter().next().unwrap_or_default();
        let listed = table.len();
        table.retain(|(id, range)| unseal(key, &chunk_name(id), slice(range)).is_some());
        self.is_damaged |= table.len() < listed;
        table
    }

    /// Decodes a copy of the table, without the chunks that a truncation has removed.
    fn open_table(&mut self, key: &Key, sealed: &[u8]) -> Option<Table> {
        let (stem, _) = parse_name(&self.name)?;
        let Some(entries) = unseal(key, stem.as_bytes(), sealed) else {
            self.is_damaged = true;
            return None;
        };
        let (mut table, mut end) = (Table::new(), self.table_bytes);
        for entry in entries.as_chunks::<TABLE_ENTRY_BYTES>().0 {
            let start = end;
            end += u64::from(u32::from_be_bytes(*entry.last_chunk()?));
            if end <= self.size {
                table.push((*entry.first_chunk()?, start..end));
            }
        }
        self.is_damaged |= end + self.table_bytes != self.size;
        Some(table)
    }
}

/// Splits the name of a pack into its stem, `KEY.RANDOM`, and the length of its sealed table.
pub(super) fn parse_name(name: &str) -> Option<(&str, u32)> {
    let (stem, table_bytes) = name.rsplit_once('.')?;
    stem.split_once('.').filter(|(key_id, random)| is_hex(key_id, KEY_ID_LENGTH) && is_hex(random, 32))?;
    Some((stem, table_bytes.parse().ok().filter(|bytes| *bytes > 0)?))
}

/// Collects sealed chunks into packs, and uploads them in the background. All methods block.
pub(super) struct Packer {
    objects: Objects,
    key: Key,
    table: Vec<u8>,
    chunks: Vec<u8>,
    uploads: VecDeque<JoinHandle<Result<()>>>,
    prefix: String,
    packs: Vec<Pack>,
}

impl Packer {
    pub(super) fn new(objects: &Objects, key: &Key) -> Self {
        Self {
            objects: objects.clone(),
            key: key.clone(),
            table: Vec::new(),
            chunks: Vec::new(),
            uploads: VecDeque::new(),
            prefix: format!("{PACKS}/"),
            packs: Vec::new(),
        }
    }

    /// Starts the paths of the packs with `prefix`.
    pub(super) fn with_prefix(mut self, prefix: String) -> Self {
        self.prefix = prefix;
        self
    }

    pub(super) fn add(&mut self, id: &ChunkId, sealed: &[u8]) -> Result<()> {
        self.table.extend_from_slice(id);
        self.table.extend_from_slice(&(sealed.len() as u32).to_be_bytes());
        self.chunks.extend_from_slice(sealed);
        if self.chunks.len() >= PACK_BYTES { self.upload() } else { Ok(()) }
    }

    /// Waits until all chunks are stored, and returns the names of the new packs.
    pub(super) fn finish(self) -> Result<Vec<String>> {
        Ok(self.finish_packs()?.into_iter().map(|pack| pack.name).collect())
    }

    /// Like [`Self::finish`], and returns the packs.
    pub(super) fn finish_packs(mut self) -> Result<Vec<Pack>> {
        if !self.table.is_empty() {
            self.upload()?;
        }
        self.wait_for_uploads(0)?;
        Ok(std::mem::take(&mut self.packs))
    }

    fn upload(&mut self) -> Result<()> {
        self.wait_for_uploads(MAX_CONCURRENT_UPLOADS - 1)?;
        let stem = format!("{}.{}", self.key.id(), random_hex::<16>());
        let table = seal(&self.key, stem.as_bytes(), &self.table)?;
        let (name, content) = (format!("{stem}.{}", table.len()), [&table[..], &self.chunks, &table].concat());
        self.table.clear();
        self.chunks.clear();
        let size = content.len() as u64;
        let pack = Pack { prefix: self.prefix.clone(), name, size, table_bytes: table.len() as u64, is_damaged: false };
        let objects = self.objects.clone();
        let path = pack.path();
        self.uploads.push_back(self.objects.runtime.spawn(async move { objects.put(&path, content.into()).await }));
        self.packs.push(pack);
        Ok(())
    }

    fn wait_for_uploads(&mut self, remaining: usize) -> Result<()> {
        while self.uploads.len() > remaining {
            let upload = &mut self.uploads[0];
            self.objects.wait(async { upload.await.map_err(|error| Error::Io(io::Error::other(error)))? })?;
            self.uploads.pop_front();
        }
        Ok(())
    }
}

impl Drop for Packer {
    fn drop(&mut self) {
        self.uploads.iter().for_each(JoinHandle::abort);
    }
}
