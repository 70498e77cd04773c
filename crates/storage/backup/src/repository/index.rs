//! Finds the packs that have a chunk. Each operation builds the index from the packs' tables. All methods block.

use super::Session;
use super::chunk_table::{ChunkTable, Position, StoredChunk};
use super::pack::{ChunkId, PACKS, Pack, TABLE_ENTRY_BYTES, Table};
use super::timeline::change::ChangePack;
use crate::{Error, Result};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::HashSet;
use vault::Key;

/// The directory of the markers of damaged packs.
pub(super) const DAMAGED: &str = "damaged";
const MAX_CONCURRENT_READS: usize = 16;

/// The chunks that are encrypted with one key.
pub(super) struct Index {
    pub(super) packs: Vec<Pack>,
    /// The numbers of the packs in which neither copy of the table can be read.
    pub(super) packs_without_table: HashSet<usize>,
    pub(super) chunks: ChunkTable,
}

impl Session {
    /// Lists the packs of a key by name. `is_damaged` is set for those with a marker.
    pub(super) fn packs(&self, key_id: &str) -> Result<Vec<Pack>> {
        let objects = &self.objects;
        let marked: HashSet<_> = objects.wait(objects.list(DAMAGED))?.into_iter().map(|marker| marker.name).collect();
        let packs = objects.wait(objects.list(PACKS))?.into_iter().filter_map(Pack::new);
        let mut packs: Vec<Pack> = packs.filter(|pack| pack.key_id() == key_id).collect();
        packs.iter_mut().for_each(|pack| pack.is_damaged = marked.contains(&pack.name));
        Ok(packs)
    }

    /// Fails unless all these packs exist. Call this before writing a manifest, because a pruner may have had no lock.
    pub(super) fn require_packs<'a>(&self, key_id: &str, names: impl IntoIterator<Item = &'a String>) -> Result<()> {
        let existing: HashSet<String> = self.packs(key_id)?.into_iter().map(|pack| pack.name).collect();
        if let Some(name) = names.into_iter().find(|name| !existing.contains(*name)) {
            return Err(Error::Repository(format!("the pack {name} was deleted during the backup; try again")));
        }
        Ok(())
    }
}

impl Index {
    /// Creates an empty index with space for the chunks of `packs`.
    pub(super) fn with_capacity(session: &Session, packs: &[Pack]) -> Result<Self> {
        let table_bytes: u64 = packs.iter().map(|pack| pack.table_bytes.min(pack.size)).sum();
        let chunks = ChunkTable::with_capacity(&session.scratch, table_bytes / TABLE_ENTRY_BYTES as u64)?;
        Ok(Self { packs: Vec::new(), packs_without_table: HashSet::new(), chunks })
    }

    pub(super) fn load(session: &Session, key: &Key) -> Result<Self> {
        let packs = session.packs(&key.id())?;
        let mut index = Self::with_capacity(session, &packs)?;
        Self::for_each_table(session, key, packs, |pack, table| {
            index.packs_without_table.extend(table.is_none().then_some(index.packs.len()));
            index.add(pack, table.unwrap_or_default())
        })?;
        Ok(index)
    }

    /// Adds the packs of moments, without the chunks of which it has an intact copy. A tenant can make those packs repeat
    /// one chunk without limit.
    pub(super) fn add_changes<'a>(
        &mut self,
        session: &Session,
        key: &Key,
        packs: impl IntoIterator<Item = &'a ChangePack>,
    ) -> Result<()> {
        let packs = packs.into_iter().map(Pack::in_changes).collect::<Result<_>>()?;
        Self::for_each_table(session, key, packs, |pack, table| {
            let mut new_chunks = Table::new();
            let mut seen = HashSet::new();
            for (id, range) in table.unwrap_or_default() {
                if seen.insert(id) && self.find(&id)?.first().is_none_or(|copy| self.is_damaged(copy)) {
                    new_chunks.push((id, range));
                }
            }
            self.add(pack, new_chunks)
        })
    }

    fn for_each_table(
        session: &Session,
        key: &Key,
        packs: Vec<Pack>,
        mut visit: impl FnMut(Pack, Option<Table>) -> Result<()>,
    ) -> Result<()> {
        let read = |mut pack: Pack| async move {
            let table = pack.read_table(&session.objects, key).await;
            table.map(|table| (pack, table))
        };
        let mut tables = stream::iter(packs).map(read).buffered(MAX_CONCURRENT_READS);
        while let Some((pack, table)) = session.objects.wait(tables.try_next())? {
            visit(pack, table)?;
        }
        Ok(())
    }

    pub(super) fn add(&mut self, pack: Pack, table: Table) -> Result<()> {
        let number = self.packs.len() as u32;
        self.packs.push(pack);
        for (id, range) in table {
            let (offset, length) = (range.start as u32, (range.end - range.start) as u32);
            self.chunks.insert(&id, Position { pack: number, offset, length })?;
        }
        Ok(())
    }

    /// Returns the copies of a chunk. Those in damaged packs come last.
    pub(super) fn find(&self, id: &ChunkId) -> Result<Vec<StoredChunk>> {
        let mut copies = self.chunks.find(id)?;
        copies.sort_by_key(|copy| self.is_damaged(copy));
        Ok(copies)
    }

    /// Whether a copy is in a damaged pack. A pack that is not in the index is being written.
    pub(super) fn is_damaged(&self, copy: &StoredChunk) -> bool {
        self.packs.get(copy.position.pack as usize).is_some_and(|pack| pack.is_damaged)
    }
}
