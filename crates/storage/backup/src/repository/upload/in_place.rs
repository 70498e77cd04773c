//! Uploads volumes that are read in place. Their chunks arrive in any order, so the IDs wait in a map. All functions block.

use super::{Chunker, fatal};
use crate::Result;
use crate::archive::Record;
use crate::disk::read_unless_hole;
use crate::repository::pack::CHUNK_BYTES;
use crate::repository::timeline::chunk_map::{ChunkMap, HOLE, MapFile, batches, chunks_in};
use crate::volumes::{Failure, ImageSink, Volumes};
use std::fs::File;
use std::ops::Range;
use std::sync::Arc;
use stored_files::Kind;

const CHUNK: u64 = CHUNK_BYTES as u64;

pub(super) fn write_volumes(
    chunker: &mut Chunker<'_>,
    volumes: &Volumes,
    cluster: &str,
    check: &dyn Fn() -> Result<()>,
) -> Result<Vec<Failure>> {
    chunker.end_file().map_err(fatal)?;
    chunker.directory = Some(cluster.to_owned());
    let maps = MapFile::new(chunker.disk)?;
    let (images, failures) = volumes.read_in_place(cluster, &mut MapSink { chunker, maps })?;
    check()?;
    for (name, map) in images {
        append(chunker, format!("{}/{name}", Kind::Volumes.relative_path(cluster)), &map).map_err(fatal)?;
    }
    Ok(failures)
}

fn append(chunker: &mut Chunker<'_>, path: String, map: &ChunkMap) -> Result<()> {
    chunker.add(&Record::File { path, size: map.size() })?;
    for batch in batches(0..map.chunks()) {
        for (number, id) in batch.clone().zip(map.get(batch)?) {
            if id != HOLE {
                chunker.append_chunk(number * CHUNK, &id)?;
            }
        }
    }
    Ok(())
}

struct MapSink<'a, 'b> {
    chunker: &'a mut Chunker<'b>,
    maps: Arc<MapFile>,
}

impl ImageSink for MapSink<'_, '_> {
    type Content = ChunkMap;

    fn create(&mut self, size: u64) -> Result<ChunkMap> {
        Ok(ChunkMap::new(&self.maps, size)?)
    }

    fn update(&mut self, map: &mut ChunkMap, source: &File, range: Range<u64>) -> Result<()> {
        for batch in batches(range.start / CHUNK..chunks_in(range.end.min(map.size()))) {
            self.chunker.objects.check_cancelled()?;
            let content = read_unless_hole(source, batch.start * CHUNK..map.size().min(batch.end * CHUNK))?;
            let mut ids = vec![HOLE; (batch.end - batch.start) as usize];
            for (id, chunk) in ids.iter_mut().zip(content.chunks(CHUNK_BYTES)) {
                *id = self.chunker.store_chunk(chunk).map_err(fatal)?.unwrap_or(HOLE);
            }
            // The map of a sparse image stays sparse.
            if ids != map.get(batch.clone())? {
                map.set(batch.start, &ids)?;
            }
        }
        Ok(())
    }
}
