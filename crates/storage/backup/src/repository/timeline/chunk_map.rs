//! The IDs of the chunks of many files, in one sparse temporary file. They take 0.1% of the data. All methods block.

use crate::archive::Record;
use crate::repository::pack::{CHUNK_BYTES, ChunkId, ID_BYTES};
use crate::{Disk, Result};
use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// Stands for a chunk of zeros.
pub(in crate::repository) const HOLE: ChunkId = [0; ID_BYTES];
/// The number of chunks that are read or written together.
pub(in crate::repository) const BATCH_CHUNKS: u64 = 256;

/// The temporary file. Each map has a region of it, and no region is used twice.
pub(in crate::repository) struct MapFile {
    disk: Disk,
    file: File,
    length: Mutex<u64>,
}

impl MapFile {
    pub(in crate::repository) fn new(disk: &Disk) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self { disk: disk.clone(), file: disk.scratch_file()?, length: Mutex::new(0) }))
    }
}

/// The chunk IDs of one file.
pub(in crate::repository) struct ChunkMap {
    file: Arc<MapFile>,
    start: u64,
    size: u64,
}

impl ChunkMap {
    /// Creates the map of a file of `size` bytes that are all zero.
    pub(in crate::repository) fn new(file: &Arc<MapFile>, size: u64) -> io::Result<Self> {
        let mut length = file.length.lock();
        let start = *length;
        let end = start + chunks_in(size) * ID_BYTES as u64;
        file.file.set_len(end)?;
        *length = end;
        Ok(Self { file: file.clone(), start, size })
    }

    /// The length of the described file.
    pub(in crate::repository) fn size(&self) -> u64 {
        self.size
    }

    pub(in crate::repository) fn chunks(&self) -> u64 {
        chunks_in(self.size)
    }

    /// Changes the length of the described file. New chunks are holes.
    pub(in crate::repository) fn resize(&mut self, size: u64) -> io::Result<()> {
        if chunks_in(size) != self.chunks() {
            let resized = Self::new(&self.file, size)?;
            for batch in batches(0..self.chunks().min(resized.chunks())) {
                let ids = self.get(batch.clone())?;
                if ids.iter().any(|id| *id != HOLE) {
                    resized.set(batch.start, &ids)?;
                }
            }
            *self = resized;
        }
        self.size = size;
        Ok(())
    }

    pub(in crate::repository) fn get(&self, chunks: Range<u64>) -> io::Result<Vec<ChunkId>> {
        let mut ids = vec![HOLE; (chunks.end - chunks.start) as usize];
        self.file.file.read_exact_at(ids.as_flattened_mut(), self.position(&chunks)?)?;
        Ok(ids)
    }

    pub(in crate::repository) fn set(&self, first_chunk: u64, ids: &[ChunkId]) -> io::Result<()> {
        let position = self.position(&(first_chunk..first_chunk + ids.len() as u64))?;
        self.file.disk.reserve_for(&self.file.file, 0)?;
        self.file.file.write_all_at(ids.as_flattened(), position)
    }

    /// Passes the chunks of a batch that `is_selected` accepts to `write`, as one record for each run.
    pub(in crate::repository) fn write_runs(
        &self,
        batch: Range<u64>,
        is_selected: impl Fn(u64, &ChunkId) -> bool,
        mut write: impl FnMut(Record) -> Result<()>,
    ) -> Result<()> {
        let numbered = batch.clone().zip(self.get(batch)?);
        let selected: Vec<_> = numbered.filter(|(number, id)| is_selected(*number, id)).collect();
        for run in selected.chunk_by(|(first, _), (second, _)| first + 1 == *second) {
            let bytes = run.iter().flat_map(|(_, id)| *id).collect();
            write(Record::Data { offset: run[0].0 * CHUNK_BYTES as u64, bytes })?;
        }
        Ok(())
    }

    fn position(&self, chunks: &Range<u64>) -> io::Result<u64> {
        if chunks.end > self.chunks() {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "a chunk is beyond the end of its file"));
        }
        Ok(self.start + chunks.start * ID_BYTES as u64)
    }
}

impl Drop for ChunkMap {
    fn drop(&mut self) {
        // If the file system cannot punch holes, the space is freed with the file.
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let _ = fallocate(&self.file.file, flags, self.start, self.chunks() * ID_BYTES as u64);
    }
}

pub(in crate::repository) fn chunks_in(bytes: u64) -> u64 {
    bytes.div_ceil(CHUNK_BYTES as u64)
}

/// Splits a range of chunks at the multiples of [`BATCH_CHUNKS`].
pub(in crate::repository) fn batches(chunks: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let numbers = chunks.start / BATCH_CHUNKS..chunks.end.div_ceil(BATCH_CHUNKS);
    let batches =
        numbers.map(move |number| chunks.start.max(number * BATCH_CHUNKS)..chunks.end.min((number + 1) * BATCH_CHUNKS));
    batches.filter(|batch| !batch.is_empty())
}
