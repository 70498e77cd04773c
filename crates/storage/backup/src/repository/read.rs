//! Reads a backup as the records of an archive.

use super::Session;
use super::catalog::{Catalog, Content, chunk_ids};
use super::index::Index;
use super::manifest::BackupInfo;
use super::pack::{ChunkId, open_chunk};
use super::timeline::change::ChangePack;
use super::timeline::replay::{Purpose, Replayed};
use crate::archive::{Record, RecordSource};
use crate::{Error, Result};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;
use std::ops::Range;
use vault::Key;

const MAX_CONCURRENT_READS: usize = 8;
/// How often the index is built for one record, while pruning moves its chunks.
const MAX_INDEX_LOADS: usize = 4;

type FileFilter = Box<dyn Fn(&str) -> bool + Send>;

/// Yields a backup's entries, and then its files and omissions. Each record is authenticated when it is returned.
///
/// The reader writes nothing to the repository. If the backup expires meanwhile, its objects remain for the grace
/// period of [`Retention`](super::Retention).
pub struct BackupReader {
    session: Session,
    info: BackupInfo,
    key: Key,
    filter: FileFilter,
    /// The catalogs that have not been opened, in reverse order.
    remaining: Vec<Content>,
    /// The catalog of a moment's files, which follows `catalog`.
    replayed_files: Option<Catalog>,
    /// The packs with the chunks of a moment that its checkpoint lacks.
    change_packs: Vec<ChangePack>,
    catalog: Option<Catalog>,
    /// The path of the current file, unless the filter has rejected it.
    file: Option<String>,
    index: Option<Index>,
}

impl BackupReader {
    pub(super) fn new(session: Session, info: BackupInfo, filter: FileFilter) -> Result<Self> {
        let (key, remaining) = (session.key(&info.key_id)?.clone(), vec![Content::Files, Content::Entries]);
        Ok(Self {
            session,
            info,
            key,
            filter,
            remaining,
            replayed_files: None,
            change_packs: Vec::new(),
            catalog: None,
            file: None,
            index: None,
        })
    }

    /// Reads a moment of a continuous backup. `replaying` is the session of the current operation. This function blocks.
    pub(super) fn of_moment(
        session: Session,
        replaying: &Session,
        mut replayed: Replayed,
        filter: FileFilter,
    ) -> Result<Self> {
        let catalogs = replayed.write_catalogs(replaying, Purpose::Restore)?;
        let wanted = replayed.files.into_iter().filter(|(path, _)| filter(path));
        let change_packs = wanted.flat_map(|(_, file)| file.packs).collect();
        Ok(Self {
            remaining: Vec::new(),
            catalog: Some(Catalog::open_file(catalogs.entries, &replayed.key)?),
            replayed_files: Some(Catalog::open_file(catalogs.files, &replayed.key)?),
            change_packs,
            ..Self::new(session, catalogs.info, filter)?
        })
    }

    /// The backup's description.
    pub fn info(&self) -> &BackupInfo {
        &self.info
    }

    /// Reads the rest, and returns the paths of the files that have a missing or damaged chunk. This function blocks.
    pub fn damaged_files(mut self) -> Result<Vec<String>> {
        let mut damaged = Vec::new();
        while let Some(record) = self.next_in_catalogs()? {
            match record {
                Record::File { path, .. } => self.file = Some(path),
                Record::Data { bytes, .. } if self.file.is_some() && self.download(chunk_ids(&bytes))?.is_none() => {
                    damaged.extend(self.file.take());
                }
                _ => {}
            }
        }
        Ok(damaged)
    }

    fn next_in_catalogs(&mut self) -> Result<Option<Record>> {
        loop {
            if let Some(record) = self.catalog.as_mut().map(Catalog::next_record).transpose()?.flatten() {
                return Ok(Some(record));
            }
            self.catalog = self.replayed_files.take();
            if self.catalog.is_some() {
                continue;
            }
            let Some(content) = self.remaining.pop() else { return Ok(None) };
            self.catalog = Some(Catalog::open(&self.session.objects, &self.key, &self.info.id, content)?);
        }
    }

    /// Returns the concatenated chunks, or `None` if one is missing or damaged.
    fn download(&mut self, ids: &[ChunkId]) -> Result<Option<Vec<u8>>> {
        for _ in 0..MAX_INDEX_LOADS {
            let index = self.index.take().map_or_else(|| self.load_index(), Ok)?;
            if let Some(content) = self.download_with(&index, ids)? {
                self.index = Some(index);
                return Ok(Some(content));
            }
            let packs = self.session.packs(&self.info.key_id)?;
            let indexed = &index.packs[..index.packs.len() - self.change_packs.len()];
            if packs.iter().map(|pack| &pack.name).eq(indexed.iter().map(|pack| &pack.name)) {
                break;
            }
        }
        Ok(None)
    }

    fn load_index(&self) -> Result<Index> {
        let mut index = Index::load(&self.session, &self.key)?;
        index.add_changes(&self.session, &self.key, &self.change_packs)?;
        Ok(index)
    }

    /// Tries the first copy of each chunk, then the second copy of those that failed, and so on.
    fn download_with(&self, index: &Index, ids: &[ChunkId]) -> Result<Option<Vec<u8>>> {
        let objects = &self.session.objects;
        let copies = ids.iter().map(|id| index.find(id)).collect::<Result<Vec<_>>>()?;
        let mut chunks: Vec<Option<Vec<u8>>> = vec![None; ids.len()];
        for attempt in 0.. {
            let mut by_pack = BTreeMap::<u32, (Vec<usize>, Vec<Range<u64>>)>::new();
            for number in (0..ids.len()).filter(|number| chunks[*number].is_none()) {
                let Some(copy) = copies[number].get(attempt) else { return Ok(None) };
                let (numbers, ranges) = by_pack.entry(copy.position.pack).or_default();
                numbers.push(number);
                ranges.push(copy.position.range());
            }
            if by_pack.is_empty() {
                break;
            }
            let reads = stream::iter(by_pack).map(|(pack, (numbers, ranges))| async move {
                let parts = objects.get_ranges(&index.packs[pack as usize].path(), &ranges).await;
                parts.map(|parts| numbers.into_iter().zip(parts.unwrap_or_default()))
            });
            let mut reads = reads.buffer_unordered(MAX_CONCURRENT_READS);
            while let Some(parts) = objects.wait(reads.try_next())? {
                parts.for_each(|(number, sealed)| chunks[number] = open_chunk(&self.key, &ids[number], &sealed));
            }
        }
        Ok(chunks.into_iter().collect::<Option<Vec<_>>>().map(|chunks| chunks.concat()))
    }
}

impl RecordSource for BackupReader {
    fn next_record(&mut self) -> Result<Option<Record>> {
        loop {
            match self.next_in_catalogs()? {
                Some(Record::File { path, size }) => {
                    self.file = (self.filter)(&path).then(|| path.clone());
                    if self.file.is_some() {
                        return Ok(Some(Record::File { path, size }));
                    }
                }
                Some(Record::Data { offset, bytes }) => {
                    let Some(path) = self.file.clone() else { continue };
                    let damaged =
                        || Error::DamagedBackup(format!("a part of {path} is missing or fails authentication"));
                    let content = self.download(chunk_ids(&bytes))?.ok_or_else(damaged)?;
                    return Ok(Some(Record::Data { offset, bytes: content.into() }));
                }
                other => return Ok(other),
            }
        }
    }
}
