//! Finds out whether the repository has every object that a backup or a moment needs. All methods block.
//!
//! An *inspection* compares the names and sizes in fresh listings with what the catalogs, the moments and the tables of
//! the packs require. Those never change, so a process downloads them once. It downloads no chunk, and therefore only
//! a [verification](super::verify) finds an object whose content has changed but whose size has not.
//!
//! A moment counts as damaged if a pack of its checkpoint or of an earlier moment is, even if it has replaced all chunks
//! of that pack.

mod pack_tables;

use super::Session;
use super::catalog::{CATALOGS, Catalog, Content, Paths, chunk_ids};
use super::chunk_table::ChunkTable;
use super::manifest::{Backup, BackupInfo};
use super::objects::Object;
use super::outline::{Outline, absent_files};
use super::pack::{PACKS, Pack};
use super::timeline::{CHANGES, Delay, History, MOMENTS, Moment};
use crate::archive::Record;
use crate::{Error, Result};
use jiff::Timestamp;
use pack_tables::PackTables;
use parking_lot::Mutex;
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::{Duration, Instant};
use vault::Key;

/// The verdict on a backup is forgotten if no inspection has used it for this long.
const MAX_UNUSED_TIME: Duration = Duration::from_secs(2 * 3600);

/// The results of earlier inspections.
#[derive(Default)]
pub(super) struct InspectionCache {
    /// By the ID of a backup or a checkpoint, with the time of the last use.
    verdicts: Mutex<HashMap<String, (Instant, Verdict)>>,
    pack_tables: Mutex<PackTables>,
}

impl InspectionCache {
    fn verdict(&self, id: &str) -> Option<Verdict> {
        let mut verdicts = self.verdicts.lock();
        verdicts.retain(|_, (used_at, _)| used_at.elapsed() < MAX_UNUSED_TIME);
        let (used_at, verdict) = verdicts.get_mut(id)?;
        *used_at = Instant::now();
        Some(verdict.clone())
    }

    fn record(&self, id: &str, verdict: Verdict) {
        self.verdicts.lock().insert(id.to_owned(), (Instant::now(), verdict));
    }
}

#[derive(Clone)]
enum Verdict {
    /// It holds while the listings have these paths and sizes.
    Intact { objects: Arc<[(String, u64)]>, outline: Arc<Outline> },
    /// It holds while the listings have this digest. A later backup may upload the lost chunks.
    Damaged { reason: String, digest: u64 },
}

/// The state that a restore of a moment gives.
pub(super) struct MomentContent {
    pub(super) captured_at: Timestamp,
    pub(super) delays: Vec<Delay>,
    /// The files that it lacks because the server could not copy them.
    pub(super) omissions: Vec<String>,
    /// The files that it lacks because they are new.
    pub(super) pending: Vec<String>,
}

pub(super) struct Inspection<'a> {
    session: &'a Session,
    /// The sizes of the listed objects, by their path.
    sizes: HashMap<String, u64>,
    packs: Vec<Pack>,
    /// The hash of the listings of the catalogs and the packs.
    digest: u64,
    /// Whether `changes` was listed after the moments.
    has_listed_changes: bool,
    /// The chunks of `packs`, by the ID of their key.
    indexes: HashMap<String, ChunkTable>,
    damage: BTreeMap<String, String>,
}

impl<'a> Inspection<'a> {
    /// Starts an inspection of the backups that the caller has already listed.
    pub(super) fn new(session: &'a Session) -> Result<Self> {
        let catalogs = session.objects.wait(session.objects.list(CATALOGS))?;
        let packs = session.objects.wait(session.objects.list(PACKS))?;
        let mut hasher = DefaultHasher::new();
        catalogs.hash(&mut hasher);
        packs.hash(&mut hasher);
        let mut inspection = Self {
            session,
            sizes: HashMap::new(),
            packs: packs.iter().cloned().filter_map(Pack::new).collect(),
            digest: hasher.finish(),
            has_listed_changes: false,
            indexes: HashMap::new(),
            damage: BTreeMap::new(),
        };
        inspection.add_listing(CATALOGS, &catalogs);
        inspection.add_listing(PACKS, &packs);
        Ok(inspection)
    }

    /// Lists the moments and the backups, and starts an inspection of them.
    pub(super) fn with_history(session: &'a Session) -> Result<(Self, History)> {
        Self::with_moments(session, &session.objects.wait(session.objects.list(MOMENTS))?)
    }

    /// Like [`Self::with_history`], after the moments have been listed.
    pub(super) fn with_moments(session: &'a Session, moments: &[Object]) -> Result<(Self, History)> {
        let history = session.history_of(moments)?;
        session.added_packs.forget_superseded(&history);
        let mut inspection = Self::new(session)?;
        inspection.add_listing(MOMENTS, moments);
        Ok((inspection, history))
    }

    /// With an earlier listing of `changes`, the inspection lists that directory only if it misses an object.
    pub(super) fn add_listing(&mut self, directory: &str, objects: &[Object]) {
        self.sizes.extend(objects.iter().map(|object| (format!("{directory}/{}", object.name), object.size)));
    }

    /// The description of the damage that was found so far, by the ID of each backup and moment that it affects.
    pub(super) fn damage(&self) -> &BTreeMap<String, String> {
        &self.damage
    }

    /// Inspects a backup or a checkpoint. Returns `None` if it is damaged.
    pub(super) fn backup(&mut self, backup: &Backup) -> Result<Option<Arc<Outline>>> {
        if self.damage.contains_key(&backup.id) {
            return Ok(None);
        }
        match self.check_backup(backup) {
            Err(Error::DamagedBackup(reason)) => {
                self.damage.insert(backup.id.clone(), reason);
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// Inspects a moment, its checkpoint and the moments in between. Returns `None` if one of them is damaged.
    pub(super) fn moment(&mut self, history: &History, id: &str) -> Result<Option<MomentContent>> {
        if self.damage.contains_key(id) {
            return Ok(None);
        }
        let session = self.session;
        let (checkpoint, moments) = history.path_to(id)?;
        let Some(mut last) = self.backup(checkpoint)? else {
            let reason = format!("{}, in the checkpoint {}", self.damage[&checkpoint.id], checkpoint.id);
            self.record_damage(&moments, &reason);
            return Ok(None);
        };
        let key = session.key(&checkpoint.key_id)?;
        let loaded = session.added_packs.load(session, key, &moments)?;
        let mut outlines = vec![last.clone()];
        for (index, moment) in moments.iter().enumerate() {
            let damage = match &loaded[&moment.id] {
                Ok(outline) => {
                    last = outline.clone();
                    self.find_lost_object(key, moment, outline)?
                }
                Err(reason) => Some(reason.clone()),
            };
            if let Some(cause) = damage {
                let reason = format!("{cause}, which affects the moments after {}", moment.previous);
                self.record_damage(&moments[index..], &reason);
                return Ok(None);
            }
            outlines.push(last.clone());
        }

        let omitted = session.read_manifest(checkpoint)?.omissions;
        let has_failed = |path: &String| {
            let is_failing = last.delays.iter().any(|delay| delay.reason.is_some() && path.starts_with(&delay.path));
            is_failing || omitted.iter().any(|omission| path.starts_with(&omission.path))
        };
        let (omissions, mut pending): (Vec<String>, Vec<String>) =
            absent_files(&outlines).into_iter().partition(has_failed);
        let replaced = last.delays.iter().filter(|delay| delay.replaced_cluster().is_some());
        pending.extend(replaced.map(|delay| delay.path.clone()));
        Ok(Some(MomentContent { captured_at: last.captured_at, delays: last.delays.to_vec(), omissions, pending }))
    }

    fn record_damage(&mut self, moments: &[&Moment], reason: &str) {
        self.damage.extend(moments.iter().map(|moment| (moment.id.clone(), reason.to_owned())));
    }

    /// Describes the first object of a moment that the listings lack.
    fn find_lost_object(&mut self, key: &Key, moment: &Moment, outline: &Outline) -> Result<Option<String>> {
        let mut objects = moment.parts().objects(key, outline.archive_bytes)?;
        objects.extend(outline.packs.iter().map(|pack| (pack.path.clone(), pack.size)));
        if self.first_unlisted(&objects).is_some() && !self.has_listed_changes {
            let changes = self.session.objects.wait(self.session.objects.list(CHANGES))?;
            self.add_listing(CHANGES, &changes);
            self.has_listed_changes = true;
        }
        Ok(self.first_unlisted(&objects).map(|path| format!("the object {path} is missing or has another size")))
    }

    fn first_unlisted<'b>(&self, objects: &'b [(String, u64)]) -> Option<&'b str> {
        objects.iter().find(|(path, size)| self.sizes.get(path) != Some(size)).map(|(path, _)| path.as_str())
    }

    fn check_backup(&mut self, backup: &Backup) -> Result<Arc<Outline>> {
        let session = self.session;
        let info = session.read_manifest(backup)?;
        let verdict = match session.inspections.verdict(&backup.id) {
            Some(verdict) if self.holds(&verdict) => verdict,
            _ => {
                let verdict = match self.read_catalogs(&info) {
                    Err(Error::DamagedBackup(reason)) => Verdict::Damaged { reason, digest: self.digest },
                    result => result?,
                };
                session.inspections.record(&backup.id, verdict.clone());
                verdict
            }
        };
        match verdict {
            Verdict::Intact { outline, .. } => Ok(outline),
            Verdict::Damaged { reason, .. } => Err(Error::DamagedBackup(reason)),
        }
    }

    fn holds(&self, verdict: &Verdict) -> bool {
        match verdict {
            Verdict::Intact { objects, .. } => self.first_unlisted(objects).is_none(),
            Verdict::Damaged { digest, .. } => *digest == self.digest,
        }
    }

    /// Downloads the catalogs, and looks for each of their chunks in the tables of the packs.
    fn read_catalogs(&mut self, info: &BackupInfo) -> Result<Verdict> {
        let session = self.session;
        let key = session.key(&info.key_id)?;
        let chunks = match self.indexes.entry(info.key_id.clone()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                entry.insert(session.inspections.pack_tables.lock().index(session, key, &self.packs)?)
            }
        };
        let mut contents = vec![Content::Entries, Content::Files];
        let mut outline = Outline::default();
        if let Some(moment) = &info.moment {
            outline.set_info(moment);
            if moment.packs_since.is_some() {
                contents.push(Content::Stamps);
            }
        }
        let mut objects = Vec::new();
        let mut used_packs = BTreeSet::new();
        let mut file = String::new();
        for content in contents {
            let mut catalog = Catalog::open(&session.objects, key, &info.id, content)?;
            while let Some(record) = catalog.next_record()? {
                session.objects.check_cancelled()?;
                // The manifest of an ordinary backup has its omissions, so it needs no outline.
                if info.moment.is_some() {
                    outline.add(&record);
                }
                match record {
                    Record::File { path, .. } => file = path,
                    Record::Data { bytes, .. } => {
                        for id in chunk_ids(&bytes) {
                            let missing = || Error::DamagedBackup(format!("a part of {file} is missing"));
                            used_packs.insert(chunks.find(id)?.first().ok_or_else(missing)?.position.pack);
                        }
                    }
                    _ => {}
                }
            }
            objects.extend(Paths::of_catalog(&info.id, content).objects(key, catalog.archive_bytes())?);
        }
        for number in used_packs {
            let pack = &self.packs[number as usize];
            objects.push((pack.path(), pack.size));
        }
        Ok(Verdict::Intact { objects: objects.into(), outline: Arc::new(outline) })
    }
}
