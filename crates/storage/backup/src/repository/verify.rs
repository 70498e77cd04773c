//! Authenticates every object, and finds the backups and files that damage affects. All functions block.

use super::Session;
use super::catalog::{Catalog, Content, chunk_ids};
use super::index::{DAMAGED, Index};
use super::lock::Lock;
use super::manifest::{Backup, UnreadableBackup, server_of};
use super::pack::Pack;
use crate::archive::Record;
use crate::{Error, Result};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use vault::Key;

const MAX_CONCURRENT_READS: usize = 3;

/// The result of a verification.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Verification {
    /// The IDs of the backups that can be restored whole.
    pub intact: Vec<String>,
    /// Those of them that lack files which the server could not copy.
    #[serde(default)]
    pub incomplete: Vec<String>,
    /// The backups that cannot be restored whole.
    pub damaged: Vec<DamagedBackup>,
    /// The backups that were not checked, because their key is unknown.
    pub skipped: Vec<UnreadableBackup>,
    /// The paths of the damaged packs. One affects no backup if its chunks are unused or have another copy.
    pub damaged_packs: Vec<String>,
    /// The size of the packs that were read.
    pub pack_bytes: u64,
    /// The number of the moments of continuous backups that can be restored.
    #[serde(default)]
    pub intact_moments: u64,
}

/// A backup that cannot be restored whole.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DamagedBackup {
    /// The backup's ID.
    pub id: String,
    /// The error, if its manifest or a catalog is damaged. No later backup repairs those.
    pub reason: Option<String>,
    /// The files with a missing or damaged chunk.
    pub files: Vec<String>,
}

pub(super) fn verify(session: &Session) -> Result<Verification> {
    let _lock = (!session.objects.is_read_only).then(|| Lock::shared(&session.objects)).transpose()?;
    session.manifests.lock().clear();
    // The backups are listed before the packs, so that all their packs are in the index.
    let history = session.history()?;
    let backups: Vec<&Backup> = history.backups.iter().filter(|backup| backup.expired_at.is_none()).collect();
    let mut result = Verification::default();
    for backup in &backups {
        if let Err(error) = session.key(&backup.key_id) {
            result.skipped.push(UnreadableBackup { id: backup.id.clone(), reason: error.to_string() });
        }
    }
    for key in session.keys.iter() {
        let index = check_packs(session, key, &mut result)?;
        for backup in backups.iter().filter(|backup| backup.key_id == key.id()) {
            let id = backup.id.clone();
            match damaged_files(session, key, &index, backup) {
                Ok(files) if files.is_empty() => {
                    let info = session.read_manifest(backup)?;
                    if info.moment.is_some() {
                        continue;
                    }
                    if !info.omissions.is_empty() {
                        result.incomplete.push(id.clone());
                    }
                    result.intact.push(id);
                }
                Ok(files) => result.damaged.push(DamagedBackup { id, reason: None, files }),
                Err(Error::DamagedBackup(reason)) => {
                    result.damaged.push(DamagedBackup { id, reason: Some(reason), files: Vec::new() });
                }
                Err(error) => return Err(error),
            }
        }
        super::timeline::verify::verify(session, key, &history, &mut result)?;
    }
    for UnreadableBackup { id, reason } in super::timeline::lost::find(session)? {
        let is_reported = result.damaged.iter().any(|damaged| server_of(&damaged.id) == server_of(&id));
        if !is_reported {
            result.damaged.push(DamagedBackup { id, reason: Some(reason), files: Vec::new() });
        }
    }
    Ok(result)
}

/// Returns an index of the intact chunks, and updates the markers of damaged packs.
fn check_packs(session: &Session, key: &Key, result: &mut Verification) -> Result<Index> {
    let (objects, packs) = (&session.objects, session.packs(&key.id())?);
    let mut index = Index::with_capacity(session, &packs)?;
    let read = |pack: Pack| async move { objects.get(&pack.path()).await.map(|content| (pack, content)) };
    let mut downloads = stream::iter(packs).map(read).buffered(MAX_CONCURRENT_READS);
    while let Some((mut pack, content)) = objects.wait(downloads.try_next())? {
        let deleted = || Error::Repository(format!("{} was deleted during the verification; try again", pack.path()));
        let (content, was_marked) = (content.ok_or_else(deleted)?, pack.is_damaged);
        let table = pack.check(key, &content);
        if pack.is_damaged != was_marked && !objects.is_read_only {
            let marker = format!("{DAMAGED}/{}", pack.name);
            if pack.is_damaged {
                objects.wait(objects.put_marker(&marker))
            } else {
                objects.wait(objects.delete(&marker))
            }?;
        }
        result.damaged_packs.extend(pack.is_damaged.then(|| pack.path()));
        result.pack_bytes += pack.size;
        index.add(pack, table)?;
    }
    Ok(index)
}

fn damaged_files(session: &Session, key: &Key, index: &Index, backup: &Backup) -> Result<Vec<String>> {
    let has_stamps = session.read_manifest(backup)?.moment.is_some_and(|moment| moment.packs_since.is_some());
    let (mut damaged, mut file) = (Vec::new(), None);
    for content in [Content::Entries, Content::Files].into_iter().chain(has_stamps.then_some(Content::Stamps)) {
        let mut catalog = Catalog::open(&session.objects, key, &backup.id, content)?;
        while let Some(record) = catalog.next_record()? {
            match record {
                Record::File { path, .. } => file = Some(path),
                Record::Data { bytes, .. } => {
                    for id in chunk_ids(&bytes) {
                        if index.find(id)?.is_empty() {
                            damaged.extend(file.take());
                        }
                    }
                }
                _ => {}
            }
        }
    }
    Ok(damaged)
}
