//! Applies the changes of moments to their checkpoint. It downloads no chunk. All functions block.

use super::change::{Change, ChangePack, is_deletion};
use super::chunk_map::{ChunkMap, HOLE, MapFile, batches};
use super::{Delay, History, Moment, MomentInfo};
use crate::archive::{Kind as ArchiveKind, Record, Writer};
use crate::repository::Session;
use crate::repository::catalog::{Catalog, Content, chunk_ids};
use crate::repository::manifest::{BackupInfo, Space};
use crate::repository::pack::CHUNK_BYTES;
use crate::server::{CLUSTER_OBJECT_PREFIX, Omission, Report, omission};
use crate::{Error, Result};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::sync::Arc;
use store::Entry;
use store::keys::KeyKind;
use stored_files::{Kind, Owner};
use vault::Key;

const MAX_CONCURRENT_READS: usize = 16;
const NOT_UPLOADED: &str = "the continuous backup had not uploaded it yet";
const REPLACED: &str = "the cluster was being restored, and the continuous backup had not uploaded the result yet";

/// A file in a moment.
pub(in crate::repository) struct ReplayedFile {
    pub(in crate::repository) map: ChunkMap,
    pub(in crate::repository) stamp: Option<String>,
    /// The packs that have its chunks which the checkpoint lacks.
    pub(in crate::repository) packs: Vec<ChangePack>,
}

/// The state of a moment.
pub(in crate::repository) struct Replayed {
    pub(in crate::repository) key: Key,
    pub(in crate::repository) maps: Arc<MapFile>,
    pub(in crate::repository) files: BTreeMap<String, ReplayedFile>,
    pub(in crate::repository) moment: MomentInfo,
    /// The path of the object that makes the moment exist.
    pub(in crate::repository) object: String,
    /// The description of the checkpoint, with the ID and the time of the moment.
    pub(in crate::repository) info: BackupInfo,
    /// The checkpoint's ID, unless a moment has replaced its whole store.
    base_of_entries: Option<String>,
    /// All entries of the moments, and the number of the one that each key has last.
    entries: Option<Writer<File>>,
    last_entries: HashMap<Bytes, u64>,
    entry_count: u64,
    /// The size of the moments' packs, by the directory in `clusters`.
    added_bytes: BTreeMap<String, u64>,
}

/// The catalogs of a moment, in temporary files.
pub(in crate::repository) struct Catalogs {
    pub(in crate::repository) info: BackupInfo,
    pub(in crate::repository) entries: File,
    pub(in crate::repository) files: File,
}

/// The reader of [`Catalogs`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::repository) enum Purpose {
    /// It gets only the files of the clusters and accounts that exist, and no volume that a restore has replaced.
    Restore,
    /// It gets all files, because later moments may change any of them.
    Checkpoint,
}

impl Session {
    /// Replays a moment or a checkpoint.
    pub(in crate::repository) fn replay(&self, history: &History, id: &str) -> Result<Replayed> {
        let (checkpoint, moments) = history.path_to(id)?;
        let info = self.read_manifest(checkpoint)?;
        let key = self.key(&info.key_id)?;
        let moment = info.moment.clone().ok_or_else(|| Error::NoSuchBackup(id.to_owned()))?;
        let mut replayed = Replayed {
            key: key.clone(),
            maps: MapFile::new(&self.scratch)?,
            files: BTreeMap::new(),
            moment,
            object: checkpoint.manifest_path(),
            info,
            base_of_entries: Some(checkpoint.id.clone()),
            entries: Some(Writer::new(self.scratch.scratch_file()?, ArchiveKind::Server, Some(key.clone()))?),
            last_entries: HashMap::new(),
            entry_count: 0,
            added_bytes: BTreeMap::new(),
        };
        let mut files = Catalog::open(&self.objects, key, &checkpoint.id, Content::Files)?;
        let mut selected = String::new();
        while let Some(record) = files.next_record()? {
            if !matches!(record, Record::Manifest(_)) {
                replayed.apply(self, record, &mut selected)?;
            }
        }
        if replayed.moment.packs_since.is_some() {
            replayed.apply_all(self, Catalog::open(&self.objects, key, &checkpoint.id, Content::Stamps)?)?;
        }
        self.for_each_moment(key, &moments, |moment, catalog| {
            replayed.object = moment.path();
            replayed.info.id.clone_from(&moment.id);
            replayed.info.created_at = moment.time;
            replayed.apply_all(self, catalog?)
        })?;
        Ok(replayed)
    }

    /// Downloads moments concurrently, and visits them in order.
    pub(super) fn for_each_moment(
        &self,
        key: &Key,
        moments: &[&Moment],
        mut visit: impl FnMut(&Moment, Result<Catalog>) -> Result<()>,
    ) -> Result<()> {
        let paths: Vec<String> = moments.iter().map(|moment| moment.path()).collect();
        let mut downloads = stream::iter(&paths).map(|path| self.objects.get(path)).buffered(MAX_CONCURRENT_READS);
        for moment in moments {
            let first_part = self.objects.wait(downloads.try_next())?.flatten();
            visit(moment, Catalog::open_parts(&self.objects, key, moment.parts(), first_part))?;
        }
        Ok(())
    }
}

impl Replayed {
    fn apply_all(&mut self, session: &Session, mut catalog: Catalog) -> Result<()> {
        let mut selected = String::new();
        while let Some(record) = catalog.next_record()? {
            self.apply(session, record, &mut selected)?;
        }
        Ok(())
    }

    /// `selected` is the path of the last `File` record.
    fn apply(&mut self, session: &Session, record: Record, selected: &mut String) -> Result<()> {
        let out_of_place = || Error::DamagedBackup("a record of a moment is out of place".to_owned());
        match record {
            Record::Entry(entry) => {
                session.scratch.reserve(entry.value.len())?;
                // The key shares its buffer with a whole block of the archive.
                self.last_entries.insert(Bytes::copy_from_slice(&entry.key), self.entry_count);
                self.entry_count += 1;
                self.entries.as_mut().ok_or_else(out_of_place)?.write(&Record::Entry(entry))?;
            }
            Record::File { path, size } => {
                selected.clone_from(&path);
                if let Some(file) = self.files.get_mut(&path) {
                    file.map.resize(size)?;
                    file.stamp = None;
                } else {
                    let map = ChunkMap::new(&self.maps, size)?;
                    self.files.insert(path, ReplayedFile { map, stamp: None, packs: Vec::new() });
                }
            }
            Record::Data { offset, bytes } => {
                let file = self.files.get(selected).ok_or_else(out_of_place)?;
                file.map.set(offset / CHUNK_BYTES as u64, chunk_ids(&bytes))?;
            }
            Record::Manifest(json) => match Change::parse(&json)? {
                Change::ClearStore => {
                    self.base_of_entries = None;
                    self.last_entries.clear();
                }
                Change::RemoveFile(path) => drop(self.files.remove(&path)),
                Change::Pack(pack) => {
                    if let Some(directory) = directory_in_clusters(selected) {
                        *self.added_bytes.entry(directory.to_owned()).or_default() += pack.size;
                    }
                    self.files.get_mut(selected).ok_or_else(out_of_place)?.packs.push(pack);
                }
                Change::Stamp(stamp) => self.files.get_mut(selected).ok_or_else(out_of_place)?.stamp = Some(stamp),
                Change::End(moment) => self.moment = moment,
            },
            Record::Object { .. } => return Err(out_of_place()),
        }
        Ok(())
    }

    /// Writes the catalogs that a backup with the same content would have. Call it once.
    pub(in crate::repository) fn write_catalogs(&mut self, session: &Session, purpose: Purpose) -> Result<Catalogs> {
        let key = self.key.clone();
        let new_writer = || Writer::new(session.scratch.scratch_file()?, ArchiveKind::Server, Some(key.clone()));
        let mut report = Report::default();
        let mut clusters = Vec::new();
        let mut owners = BTreeSet::new();
        let mut recorded = Vec::new();
        let mut entries = new_writer()?;
        self.for_each_entry(session, |entry| {
            let text_after = |kind: KeyKind| {
                let rest = entry.key.strip_prefix(kind.prefix().as_bytes())?;
                Some(String::from_utf8_lossy(rest).into_owned())
            };
            owners.extend(text_after(KeyKind::LogicalCluster));
            recorded.extend(text_after(KeyKind::File));
            if entry.key.starts_with(CLUSTER_OBJECT_PREFIX) {
                clusters.extend((session.describe_cluster)(&entry));
            }
            session.scratch.reserve(entry.value.len())?;
            let record = Record::Entry(entry);
            report.add(&record)?;
            entries.write(&record)
        })?;

        let has_owner = |path: &str| {
            Kind::parse(path)
                .is_some_and(|(kind, owner, _)| kind.declaration().owner == Owner::ImageStore || owners.contains(owner))
        };
        let replaced: BTreeSet<&str> = self.moment.delays.iter().filter_map(Delay::replaced_cluster).collect();
        let mut files = new_writer()?;
        let mut file_bytes = 0;
        let mut space = BTreeMap::<String, Space>::new();
        for (path, file) in &self.files {
            if purpose == Purpose::Restore && (!has_owner(path) || self.is_superseded(path)) {
                continue;
            }
            // Invariant: no restore mixes restored objects with replaced volumes.
            let is_replaced = matches!(Kind::parse(path), Some((Kind::Volumes, owner, _)) if replaced.contains(owner));
            if purpose == Purpose::Restore && is_replaced {
                let record = omission::to_record(&Omission::new(path.clone(), REPLACED.to_owned()))?;
                report.add(&record)?;
                files.write(&record)?;
                continue;
            }
            let record = Record::File { path: path.clone(), size: file.map.size() };
            report.add(&record)?;
            files.write(&record)?;
            let bytes = write_chunks(&file.map, &mut files)?;
            file_bytes += bytes;
            if let Some(directory) = directory_in_clusters(path) {
                space.entry(directory.to_owned()).or_default().file_bytes += bytes;
            }
        }
        for path in recorded.into_iter().filter(|path| has_owner(path) && !self.files.contains_key(path)) {
            let mut delays = self.moment.delays.iter().filter(|delay| path.starts_with(&delay.path));
            let reason = delays.find_map(|delay| delay.reason.clone()).unwrap_or_else(|| NOT_UPLOADED.to_owned());
            let record = omission::to_record(&Omission::new(path, reason))?;
            report.add(&record)?;
            files.write(&record)?;
        }
        for (directory, bytes) in &self.added_bytes {
            space.entry(directory.clone()).or_default().added_bytes = *bytes;
        }
        let info = BackupInfo {
            summary: report.summary,
            omissions: report.omissions,
            file_bytes,
            clusters,
            space: Some(space),
            moment: Some(self.moment.clone()),
            ..self.info.clone()
        };
        Ok(Catalogs { info, entries: entries.finish()?, files: files.finish()? })
    }

    /// Whether `path` is a pending image that has been committed. A moment has both names, because a removal comes last.
    fn is_superseded(&self, path: &str) -> bool {
        path.strip_suffix(".pending").is_some_and(|stem| self.files.contains_key(&stored_files::image_name(stem)))
    }

    /// Visits the entries of the store. Call it once, and instead of [`Self::write_catalogs`].
    pub(in crate::repository) fn for_each_entry(
        &mut self,
        session: &Session,
        mut visit: impl FnMut(Entry) -> Result<()>,
    ) -> Result<()> {
        if let Some(checkpoint) = &self.base_of_entries {
            let mut base = Catalog::open(&session.objects, &self.key, checkpoint, Content::Entries)?;
            while let Some(Record::Entry(entry)) = base.next_record()? {
                if !self.last_entries.contains_key(&entry.key) {
                    visit(entry)?;
                }
            }
        }
        let entries = self.entries.take().ok_or_else(|| std::io::Error::other("the entries were read already"))?;
        let mut changed = Catalog::open_file(entries.finish()?, &self.key)?;
        let mut number = 0;
        while let Some(Record::Entry(entry)) = changed.next_record()? {
            if self.last_entries.get(&entry.key) == Some(&number) && !is_deletion(&entry) {
                visit(entry)?;
            }
            number += 1;
        }
        Ok(())
    }
}

/// Writes the IDs of the chunks that are not holes, and returns the size of these chunks.
fn write_chunks(map: &ChunkMap, catalog: &mut Writer<File>) -> Result<u64> {
    let mut file_bytes = 0;
    for batch in batches(0..map.chunks()) {
        map.write_runs(
            batch,
            |_, id| *id != HOLE,
            |record| {
                if let Record::Data { offset, bytes } = &record {
                    file_bytes += ((chunk_ids(bytes).len() * CHUNK_BYTES) as u64).min(map.size() - offset);
                }
                catalog.write(&record)
            },
        )?;
    }
    Ok(file_bytes)
}

fn directory_in_clusters(path: &str) -> Option<&str> {
    let (kind, owner, _) = Kind::parse(path)?;
    (kind.declaration().owner != Owner::ImageStore).then_some(owner)
}
