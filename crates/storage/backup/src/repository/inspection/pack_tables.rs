//! Keeps the chunk IDs of each pack in a temporary file, so that its table is downloaded only once. All methods block.

use crate::Result;
use crate::repository::Session;
use crate::repository::chunk_table::{ChunkTable, Position};
use crate::repository::pack::{ID_BYTES, Pack, TABLE_ENTRY_BYTES};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use vault::Key;

const MAX_CONCURRENT_READS: usize = 16;

/// The name and the size of a pack. A truncated pack has fewer chunks.
type Version = (String, u64);

#[derive(Default)]
pub(super) struct PackTables {
    file: Option<File>,
    file_bytes: u64,
    /// The position of each pack's IDs in the file.
    ranges: HashMap<Version, Range<u64>>,
}

impl PackTables {
    /// Returns the chunks that are encrypted with `key`. Their positions have only the pack's number in `packs`.
    pub(super) fn index(&mut self, session: &Session, key: &Key, packs: &[Pack]) -> Result<ChunkTable> {
        self.forget_deleted(packs);
        let key_id = key.id();
        let own: Vec<&Pack> = packs.iter().filter(|pack| pack.key_id() == key_id).collect();
        self.download(session, key, &own)?;

        let table_bytes: u64 = own.iter().map(|pack| pack.table_bytes.min(pack.size)).sum();
        let mut chunks = ChunkTable::with_capacity(&session.scratch, table_bytes / TABLE_ENTRY_BYTES as u64)?;
        for (number, pack) in packs.iter().enumerate().filter(|(_, pack)| pack.key_id() == key_id) {
            session.objects.check_cancelled()?;
            let Some(file) = &self.file else { break };
            let Some(range) = self.ranges.get(&version(pack)) else { continue };
            let mut ids = vec![0; (range.end - range.start) as usize];
            file.read_exact_at(&mut ids, range.start)?;
            for id in ids.as_chunks::<ID_BYTES>().0 {
                chunks.insert(id, Position { pack: number as u32, offset: 0, length: 0 })?;
            }
        }
        Ok(chunks)
    }

    /// Starts again with an empty file once most of it belongs to deleted packs.
    fn forget_deleted(&mut self, packs: &[Pack]) {
        let listed: HashSet<Version> = packs.iter().map(version).collect();
        self.ranges.retain(|version, _| listed.contains(version));
        let used_bytes: u64 = self.ranges.values().map(|range| range.end - range.start).sum();
        if 2 * used_bytes < self.file_bytes {
            *self = Self::default();
        }
    }

    /// Adds the tables that the file lacks. A pack without a readable table has no chunks.
    fn download(&mut self, session: &Session, key: &Key, packs: &[&Pack]) -> Result<()> {
        let mut unread: Vec<Pack> = Vec::new();
        for pack in packs {
            if !self.ranges.contains_key(&version(pack)) {
                unread.push(Pack::clone(pack));
            }
        }
        let read = |mut pack: Pack| async move {
            let table = pack.read_table(&session.objects, key).await;
            table.map(|table| (pack, table))
        };
        let mut tables = stream::iter(unread).map(read).buffered(MAX_CONCURRENT_READS);
        while let Some((pack, table)) = session.objects.wait(tables.try_next())? {
            let Some(table) = table else { continue };
            let ids: Vec<u8> = table.into_iter().flat_map(|(id, _)| id).collect();
            session.scratch.reserve(ids.len())?;
            let file = match self.file.take() {
                Some(file) => file,
                None => session.scratch.scratch_file()?,
            };
            let start = self.file_bytes;
            self.file.insert(file).write_all_at(&ids, start)?;
            self.file_bytes += ids.len() as u64;
            self.ranges.insert(version(&pack), start..self.file_bytes);
        }
        Ok(())
    }
}

fn version(pack: &Pack) -> Version {
    (pack.name.clone(), pack.size)
}
