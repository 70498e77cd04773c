//! Takes a backup: splits the files into chunks, and uploads those that the repository lacks. All functions block.

mod in_place;

use super::Session;
use super::catalog::{self, Content};
use super::chunk_table::Position;
use super::index::Index;
use super::lock::Lock;
use super::manifest::{self, BackupInfo, ClusterInfo, Space};
use super::objects::Objects;
use super::pack::{CHUNK_BYTES, ChunkId, Encoder, ID_BYTES, Packer};
use super::timeline::MomentInfo;
use crate::archive::{Kind, Reader, Record, RecordSink, Writer};
use crate::server::{self, CLUSTER_OBJECT_PREFIX, ExternalVault, FileWriter, Report};
use crate::volumes::{Failure, Volumes};
use crate::{Disk, Error, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufReader, Seek};
use std::num::NonZeroU64;
use std::sync::Arc;
use store::{Entry, Store};
use vault::Key;

/// The number of chunks in one record of the catalog, which a reader downloads together.
const MAX_RUN_CHUNKS: usize = 256;
/// Stands for the position of a chunk that this backup has added.
const NEW_CHUNK: Position = Position { pack: u32::MAX, offset: 0, length: 0 };
static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];

/// The data of a running server.
#[derive(Clone)]
pub struct Source {
    pub(super) store: Arc<dyn Store>,
    pub(super) vault: Option<ExternalVault>,
    pub(super) volumes: Arc<Volumes>,
    pub(super) describe_cluster: fn(&Entry) -> Option<ClusterInfo>,
    is_temporary: bool,
    replaced_cluster: Option<String>,
    pub(super) account_daily_bytes: Option<NonZeroU64>,
}

impl Source {
    /// `vault` is the server's vault, if that is outside the store.
    pub fn new(store: Arc<dyn Store>, vault: Option<ExternalVault>, volumes: Arc<Volumes>) -> Self {
        Self {
            store,
            vault,
            volumes,
            describe_cluster: |_| None,
            is_temporary: false,
            replaced_cluster: None,
            account_daily_bytes: None,
        }
    }

    /// Applies [`Retention::account_daily_bytes`](super::Retention::account_daily_bytes) to a continuous backup.
    pub fn with_upload_limit(self, account_daily_bytes: Option<NonZeroU64>) -> Self {
        Self { account_daily_bytes, ..self }
    }

    /// Makes the backup [temporary](BackupInfo::is_temporary). With `replaced_cluster`, it undoes that cluster's restore.
    pub fn temporary(self, replaced_cluster: Option<&str>) -> Self {
        Self { is_temporary: true, replaced_cluster: replaced_cluster.map(str::to_owned), ..self }
    }

    /// Sets the function that decodes the entry of a Cluster object for [`BackupInfo::clusters`].
    pub fn with_cluster_decoder(self, describe_cluster: fn(&Entry) -> Option<ClusterInfo>) -> Self {
        Self { describe_cluster, ..self }
    }
}

/// The backup's ID ends with `suffix`. With `checkpoint_of`, it is the first checkpoint of a timeline of that server.
pub(super) fn create(
    session: &Session,
    source: &Source,
    suffix: &str,
    checkpoint_of: Option<String>,
) -> Result<BackupInfo> {
    let (objects, disk) = (&session.objects, source.volumes.disk());
    let key = session.active_key()?;
    let lock = Lock::shared(objects)?;
    let index = Index::load(session, key)?;

    let created_at = jiff::Timestamp::now();
    let id = manifest::new_id(created_at, suffix)?;
    let (entries, logical_clusters, revision) =
        server::write_store_with_retries(&source.store, source.vault.as_ref(), disk, key)?;
    let mut chunker = Chunker {
        objects,
        disk,
        index,
        encoder: Encoder::new(key),
        packer: Packer::new(objects, key),
        catalog: Writer::new(disk.scratch_file()?, Kind::Server, Some(key.clone()))?,
        used_packs: BTreeSet::new(),
        report: Report::default(),
        file_bytes: 0,
        space: BTreeMap::new(),
        directory: None,
        file_size: 0,
        chunk_start: None,
        chunk: ZEROS.to_vec(),
        run_start: 0,
        run: Vec::new(),
    };
    FileWriter::new(&mut chunker, &source.volumes, Some(Box::new(drop)), &objects.runtime)
        .for_revision(&*source.store, revision)
        .write_all(&logical_clusters)?;
    chunker.end_file()?;

    let Chunker { index, packer, catalog, used_packs, mut report, file_bytes, space, .. } = chunker;
    let new_packs = packer.finish()?;
    let entries = entries.finish()?;
    let clusters = count_entries(&entries, key, source, &mut report)?;
    catalog::upload(objects, key, &id, Content::Entries, entries)?;
    catalog::upload(objects, key, &id, Content::Files, catalog.finish()?)?;

    let reused_packs = used_packs.iter().filter_map(|number| index.packs.get(*number as usize)).map(|pack| &pack.name);
    session.require_packs(&key.id(), reused_packs.chain(&new_packs))?;
    lock.check()?;
    let Report { summary, omissions } = report;
    let moment = checkpoint_of.map(|server| MomentInfo {
        server,
        captured_at: created_at,
        delays: Vec::new(),
        packs_since: None,
    });
    let space = Some(space);
    let info = BackupInfo {
        id,
        created_at,
        key_id: key.id(),
        summary,
        file_bytes,
        omissions,
        clusters,
        space,
        is_temporary: source.is_temporary,
        replaced_cluster: source.replaced_cluster.clone(),
        moment,
    };
    session.write_manifest(&info)?;
    Ok(info)
}

/// Adds the entries of an archive to `report`, and returns its clusters.
fn count_entries(mut archive: &File, key: &Key, source: &Source, report: &mut Report) -> Result<Vec<ClusterInfo>> {
    archive.rewind()?;
    let mut reader = Reader::open(BufReader::new(archive))?;
    reader.decrypt_with(std::slice::from_ref(key))?;
    let mut clusters = Vec::new();
    while let Some(record) = reader.next_record()? {
        report.add(&record)?;
        if let Record::Entry(entry) = &record
            && entry.key.starts_with(CLUSTER_OBJECT_PREFIX)
        {
            clusters.extend((source.describe_cluster)(entry));
        }
    }
    Ok(clusters)
}

/// Receives the records of files, and writes their catalog.
struct Chunker<'a> {
    objects: &'a Objects,
    disk: &'a Disk,
    index: Index,
    encoder: Encoder,
    packer: Packer,
    catalog: Writer<File>,
    used_packs: BTreeSet<u32>,
    report: Report,
    file_bytes: u64,
    space: BTreeMap<String, Space>,
    /// The directory in `clusters` that has the current file.
    directory: Option<String>,
    /// The length of the current file.
    file_size: u64,
    /// The offset of the chunk that is being filled, and its content.
    chunk_start: Option<u64>,
    chunk: Vec<u8>,
    /// The offset and the IDs of the consecutive chunks that are not in the catalog yet.
    run_start: u64,
    run: Vec<u8>,
}

impl RecordSink for Chunker<'_> {
    /// Every error is an [`Error::Repository`], so that it fails the backup instead of omitting a file.
    fn write(&mut self, record: &Record) -> Result<()> {
        self.add(record).map_err(fatal)
    }

    fn write_volumes_in_place(
        &mut self,
        volumes: &Volumes,
        cluster: &str,
        check: &dyn Fn() -> Result<()>,
    ) -> Option<Result<Vec<Failure>>> {
        Some(in_place::write_volumes(self, volumes, cluster, check))
    }
}

fn fatal(error: Error) -> Error {
    Error::Repository(error.to_string())
}

impl Chunker<'_> {
    fn add(&mut self, record: &Record) -> Result<()> {
        // This also ends a cancelled backup that has nothing to upload.
        self.objects.check_cancelled()?;
        if let Record::Data { offset, bytes } = record {
            return self.add_data(*offset, bytes);
        }
        self.end_file()?;
        if let Record::File { path, size } = record {
            self.file_size = *size;
            self.directory = path.strip_prefix("clusters/").and_then(|rest| rest.split('/').next()).map(str::to_owned);
        }
        self.report.add(record)?;
        self.catalog.write(record)
    }

    fn add_data(&mut self, mut offset: u64, mut bytes: &[u8]) -> Result<()> {
        while !bytes.is_empty() {
            let position = (offset % CHUNK_BYTES as u64) as usize;
            let start = offset - position as u64;
            if self.chunk_start != Some(start) {
                self.end_chunk()?;
                self.chunk_start = Some(start);
            }
            let (part, rest) = bytes.split_at(bytes.len().min(CHUNK_BYTES - position));
            self.chunk[position..position + part.len()].copy_from_slice(part);
            (offset, bytes) = (offset + part.len() as u64, rest);
        }
        Ok(())
    }

    fn end_chunk(&mut self) -> Result<()> {
        let Some(start) = self.chunk_start.take() else { return Ok(()) };
        let mut chunk = std::mem::take(&mut self.chunk);
        let id = self.store_chunk(&chunk[..self.chunk_length(start)]);
        chunk.copy_from_slice(&ZEROS);
        self.chunk = chunk;
        id?.map_or(Ok(()), |id| self.append_chunk(start, &id))
    }

    /// The length of the current file's chunk at the offset `start`.
    fn chunk_length(&self, start: u64) -> usize {
        (self.file_size - start).min(CHUNK_BYTES as u64) as usize
    }

    /// Uploads a chunk unless the repository has it. Returns `None` for zeros.
    fn store_chunk(&mut self, content: &[u8]) -> Result<Option<ChunkId>> {
        if content == &ZEROS[..content.len()] {
            return Ok(None);
        }
        let id = self.encoder.id(content);
        match self.index.find(&id)?.first().filter(|copy| !self.index.is_damaged(copy)) {
            Some(copy) => self.used_packs.extend([copy.position.pack]),
            None => {
                let sealed = self.encoder.seal(&id, content)?;
                self.packer.add(&id, &sealed)?;
                self.index.chunks.insert(&id, NEW_CHUNK)?;
                if let Some(directory) = &self.directory {
                    self.space.entry(directory.clone()).or_default().added_bytes += sealed.len() as u64;
                }
            }
        }
        Ok(Some(id))
    }

    /// Adds a stored chunk to the current file. The offsets must ascend.
    fn append_chunk(&mut self, start: u64, id: &ChunkId) -> Result<()> {
        let length = self.chunk_length(start) as u64;
        self.file_bytes += length;
        if let Some(directory) = &self.directory {
            self.space.entry(directory.clone()).or_default().file_bytes += length;
        }
        let run_chunks = self.run.len() / ID_BYTES;
        if run_chunks == MAX_RUN_CHUNKS || start != self.run_start + (run_chunks * CHUNK_BYTES) as u64 {
            self.end_run()?;
            self.run_start = start;
        }
        self.run.extend_from_slice(id);
        Ok(())
    }

    fn end_run(&mut self) -> Result<()> {
        if self.run.is_empty() {
            return Ok(());
        }
        self.disk.reserve(self.run.len())?;
        self.catalog.write(&Record::Data { offset: self.run_start, bytes: std::mem::take(&mut self.run).into() })
    }

    fn end_file(&mut self) -> Result<()> {
        self.end_chunk()?;
        self.end_run()
    }
}
