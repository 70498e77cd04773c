//! The content that the timeline has for one file, and the changes that are not in a moment yet. All methods block.

use super::directory::Context;
use crate::Result;
use crate::archive::{Record, Writer};
use crate::disk::read_unless_hole;
use crate::repository::pack::{CHUNK_BYTES, Encoder, Packer};
use crate::repository::timeline::CHANGES;
use crate::repository::timeline::change::{Change, ChangePack};
use crate::repository::timeline::chunk_map::{BATCH_CHUNKS, ChunkMap, HOLE, batches, chunks_in};
use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;

static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];

/// The relation between a file's map and the file on the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Basis {
    Unknown,
    /// The map has the content of the file with this stamp, except where the file has been written since.
    Stamp(String),
    /// The map has the content at this mark, except where the file has been written since.
    Mark(String),
}

impl Basis {
    pub(super) fn mark(&self) -> Option<String> {
        match self {
            Self::Unknown => None,
            Self::Stamp(mark) | Self::Mark(mark) => Some(mark.clone()),
        }
    }

    pub(super) fn is_stamp(&self, stamp: &str) -> bool {
        matches!(self, Self::Stamp(own) if own == stamp)
    }
}

pub(super) struct FollowedFile {
    map: ChunkMap,
    pub(super) basis: Basis,
    /// Whether the map is the file's content at one instant. A moment gets only such a content.
    pub(super) is_consistent: bool,
    /// Present if the map differs from the last moment.
    unpublished: Option<Unpublished>,
}

struct Unpublished {
    /// The changed chunks, by the number of their batch.
    chunks: BTreeMap<u64, Box<[bool; BATCH_CHUNKS as usize]>>,
    packs: Vec<ChangePack>,
    /// The size of the packs that no account has been charged for yet.
    uncharged_bytes: u64,
    /// The ID of the moment with which the names of `packs` start.
    since: String,
}

impl FollowedFile {
    /// Takes the state of a file in the last moment.
    pub(super) fn published(map: ChunkMap, stamp: Option<String>) -> Self {
        Self { map, basis: stamp.map_or(Basis::Unknown, Basis::Stamp), is_consistent: true, unpublished: None }
    }

    /// Creates the state of a file that the last moment lacks.
    pub(super) fn new(context: &Context) -> Result<Self> {
        Ok(Self {
            map: ChunkMap::new(&context.maps, 0)?,
            basis: Basis::Unknown,
            is_consistent: false,
            unpublished: None,
        })
    }

    pub(super) fn size(&self) -> u64 {
        self.map.size()
    }

    /// Returns the ID in the names of the packs that no moment lists yet.
    pub(super) fn unpublished_since(&self) -> Option<&str> {
        self.unpublished.as_ref().map(|unpublished| unpublished.since.as_str())
    }

    /// Reads all of `source`, which may be written meanwhile, and uploads the chunks that differ from the map. The next
    /// moment with a consistent content then has the file.
    pub(super) fn compare(&mut self, context: &Context, source: &File, size: u64, basis: Basis) -> Result<()> {
        self.unpublished(context);
        self.update(context, source, size, std::slice::from_ref(&(0..size)), basis)
    }

    /// Uploads the chunks in `ranges` that differ from the map. The file now has `size` bytes, and `source` has zeros after
    /// its end. After an error, the basis is unknown.
    pub(super) fn update(
        &mut self,
        context: &Context,
        source: &File,
        size: u64,
        ranges: &[Range<u64>],
        basis: Basis,
    ) -> Result<()> {
        self.basis = Basis::Unknown;
        self.is_consistent = false;
        if size != self.map.size() {
            // If the file grows again before a moment has it, these chunks must be known as changed.
            let removed = chunks_in(size)..self.map.chunks();
            let unpublished = self.unpublished(context);
            removed.for_each(|chunk| unpublished.add(chunk));
            self.map.resize(size)?;
        }
        let since = self.unpublished_since().map_or_else(|| context.last_moment(), str::to_owned);
        let mut packer = Packer::new(&context.objects, &context.key).with_prefix(format!("{CHANGES}/{since}."));
        let mut encoder = Encoder::new(&context.key);
        let chunk_ranges = ranges.iter().map(|range| range.start / CHUNK_BYTES as u64..chunks_in(range.end.min(size)));
        let result = chunk_ranges
            .flat_map(batches)
            .try_for_each(|batch| self.update_batch(context, source, batch, &since, &mut encoder, &mut packer));
        // The map refers to these chunks even after an error. An upload fails only if its task is cancelled.
        let packs = packer.finish_packs()?;
        if let Some(unpublished) = &mut self.unpublished {
            unpublished.uncharged_bytes += packs.iter().map(|pack| pack.size).sum::<u64>();
            unpublished.packs.extend(packs.iter().map(|pack| ChangePack { path: pack.path(), size: pack.size }));
        }
        result?;
        self.basis = basis;
        Ok(())
    }

    fn update_batch(
        &mut self,
        context: &Context,
        source: &File,
        batch: Range<u64>,
        since: &str,
        encoder: &mut Encoder,
        packer: &mut Packer,
    ) -> Result<()> {
        context.objects.check_cancelled()?;
        let bytes = batch.start * CHUNK_BYTES as u64..self.map.size().min(batch.end * CHUNK_BYTES as u64);
        let content = read_unless_hole(source, bytes)?;
        let mut chunks = content.chunks(CHUNK_BYTES);
        let mut ids = self.map.get(batch.clone())?;
        let mut has_changed = false;
        for (number, old_id) in batch.clone().zip(&mut ids) {
            let chunk = chunks.next().filter(|chunk| *chunk != &ZEROS[..chunk.len()]);
            let id = chunk.map_or(HOLE, |chunk| encoder.id(chunk));
            if id == *old_id {
                continue;
            }
            if let Some(chunk) = chunk {
                packer.add(&id, &encoder.seal(&id, chunk)?)?;
            }
            self.unpublished.get_or_insert_with(|| Unpublished::new(since.to_owned())).add(number);
            *old_id = id;
            has_changed = true;
        }
        if has_changed {
            self.map.set(batch.start, &ids)?;
        }
        Ok(())
    }

    fn unpublished(&mut self, context: &Context) -> &mut Unpublished {
        self.unpublished.get_or_insert_with(|| Unpublished::new(context.last_moment()))
    }

    /// Returns the size of the packs that were uploaded since the last call. It must precede [`Self::publish`].
    pub(super) fn take_uncharged_bytes(&mut self) -> u64 {
        self.unpublished.as_mut().map_or(0, |unpublished| std::mem::take(&mut unpublished.uncharged_bytes))
    }

    /// Appends the changes to a moment, if the content is consistent. Returns the number of their packs if it did.
    pub(super) fn publish(&mut self, path: String, moment: &mut Writer<File>) -> Result<Option<u64>> {
        // Invariant: a file enters a moment only with its content at one instant.
        if !self.is_consistent {
            return Ok(None);
        }
        let Some(Unpublished { chunks, packs, .. }) = self.unpublished.take() else { return Ok(None) };
        moment.write(&Record::File { path, size: self.map.size() })?;
        for (number, is_changed) in chunks {
            let batch = number * BATCH_CHUNKS..self.map.chunks().min((number + 1) * BATCH_CHUNKS);
            if !batch.is_empty() {
                let is_selected = |chunk: u64, _: &_| is_changed[(chunk % BATCH_CHUNKS) as usize];
                self.map.write_runs(batch, is_selected, |record| moment.write(&record))?;
            }
        }
        let pack_count = packs.len() as u64;
        packs.into_iter().try_for_each(|pack| moment.write(&Change::Pack(pack).to_record()?))?;
        if let Basis::Stamp(stamp) = &self.basis {
            moment.write(&Change::Stamp(stamp.clone()).to_record()?)?;
        }
        Ok(Some(pack_count))
    }
}

impl Unpublished {
    fn new(since: String) -> Self {
        Self { chunks: BTreeMap::new(), packs: Vec::new(), uncharged_bytes: 0, since }
    }

    fn add(&mut self, chunk: u64) {
        let batch = self.chunks.entry(chunk / BATCH_CHUNKS).or_insert_with(|| Box::new([false; _]));
        batch[(chunk % BATCH_CHUNKS) as usize] = true;
    }
}
