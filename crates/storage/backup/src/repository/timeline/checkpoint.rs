//! Turns a moment into a checkpoint, so that the moments before it can be deleted. All functions block.
//!
//! It reads only the repository. The chunks that have changed since the previous checkpoint are copied to ordinary packs.

use super::change::Change;
use super::replay::{Purpose, Replayed};
use crate::archive::{Kind, Record, Writer};
use crate::repository::Session;
use crate::repository::catalog::{self, Catalog, Content, chunk_ids};
use crate::repository::index::Index;
use crate::repository::lock::Lock;
use crate::repository::manifest::BackupInfo;
use crate::repository::pack::{ChunkId, Packer, open_chunk};
use crate::{Error, Result};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::ops::Range;

/// This many chunks are grouped by their packs, and are then downloaded.
const MAX_WAITING_CHUNKS: usize = 16_384;
const MAX_CONCURRENT_READS: usize = 8;

/// The chunks to copy, by the number of their pack.
type Waiting = BTreeMap<u32, (Vec<ChunkId>, Vec<Range<u64>>)>;

pub(in crate::repository) fn create(session: &Session, moment: &str) -> Result<BackupInfo> {
    let objects = &session.objects;
    let lock = Lock::shared(objects)?;
    let history = session.history()?;
    if let (checkpoint, moments) = history.path_to(moment)?
        && moments.is_empty()
    {
        return session.read_manifest(checkpoint);
    }
    let mut replayed = session.replay(&history, moment)?;
    let catalogs = replayed.write_catalogs(session, Purpose::Checkpoint)?;
    let packs = copy_chunks(session, &replayed, Catalog::open_file(catalogs.files.try_clone()?, &replayed.key)?)?;
    catalog::upload(objects, &replayed.key, moment, Content::Entries, catalogs.entries)?;
    catalog::upload(objects, &replayed.key, moment, Content::Files, catalogs.files)?;
    catalog::upload(objects, &replayed.key, moment, Content::Stamps, write_stamps(session, &replayed)?)?;
    session.require_packs(&replayed.key.id(), &packs)?;
    lock.check()?;
    session.write_manifest(&catalogs.info)?;
    Ok(catalogs.info)
}

/// Copies the chunks of `files` that no ordinary pack has. Returns the names of the packs that the checkpoint needs.
fn copy_chunks(session: &Session, replayed: &Replayed, mut files: Catalog) -> Result<Vec<String>> {
    let mut index = Index::load(session, &replayed.key)?;
    let ordinary_packs = index.packs.len();
    index.add_changes(session, &replayed.key, replayed.files.values().flat_map(|file| &file.packs))?;
    let mut packer = Packer::new(&session.objects, &replayed.key);
    let mut reused_packs = BTreeSet::new();
    let mut waiting = Waiting::new();
    let mut waiting_chunks = 0;
    while let Some(record) = files.next_record()? {
        let Record::Data { bytes, .. } = record else { continue };
        for id in chunk_ids(&bytes) {
            let copies = index.find(id)?;
            let missing = || Error::DamagedBackup(format!("a chunk of the moment {} is missing", replayed.info.id));
            let copy = copies.first().ok_or_else(missing)?;
            let number = copy.position.pack as usize;
            if number < ordinary_packs {
                reused_packs.insert(number);
                continue;
            }
            if copy.is_needed {
                continue;
            }
            index.chunks.mark_needed(copy)?;
            let (ids, ranges) = waiting.entry(copy.position.pack).or_default();
            ids.push(*id);
            ranges.push(copy.position.range());
            waiting_chunks += 1;
        }
        if waiting_chunks >= MAX_WAITING_CHUNKS {
            download(session, replayed, &index, std::mem::take(&mut waiting), &mut packer)?;
            waiting_chunks = 0;
        }
    }
    download(session, replayed, &index, waiting, &mut packer)?;
    let mut names = packer.finish()?;
    names.extend(reused_packs.into_iter().map(|number| index.packs[number].name.clone()));
    Ok(names)
}

fn download(
    session: &Session,
    replayed: &Replayed,
    index: &Index,
    waiting: Waiting,
    packer: &mut Packer,
) -> Result<()> {
    let objects = &session.objects;
    let read = |(pack, (ids, ranges)): (u32, (Vec<ChunkId>, Vec<Range<u64>>))| async move {
        let path = index.packs[pack as usize].path();
        let chunks = objects.get_ranges(&path, &ranges).await?.unwrap_or_default();
        Ok::<_, Error>((path, ids, chunks))
    };
    let mut reads = stream::iter(waiting).map(read).buffered(MAX_CONCURRENT_READS);
    while let Some((path, ids, chunks)) = objects.wait(reads.try_next())? {
        for (number, id) in ids.iter().enumerate() {
            let sealed = chunks.get(number).filter(|sealed| open_chunk(&replayed.key, id, sealed).is_some());
            let damaged = || Error::DamagedBackup(format!("the object {path} is missing or fails authentication"));
            packer.add(id, sealed.ok_or_else(damaged)?)?;
        }
    }
    Ok(())
}

/// The stamps save a restarted server from reading the files that have not changed.
fn write_stamps(session: &Session, replayed: &Replayed) -> Result<File> {
    let mut stamps = Writer::new(session.scratch.scratch_file()?, Kind::Server, Some(replayed.key.clone()))?;
    for (path, file) in &replayed.files {
        if let Some(stamp) = &file.stamp {
            stamps.write(&Record::File { path: path.clone(), size: file.map.size() })?;
            stamps.write(&Change::Stamp(stamp.clone()).to_record()?)?;
        }
    }
    stamps.finish()
}
