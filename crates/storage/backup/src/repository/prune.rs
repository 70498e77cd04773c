//! Expires backups, and deletes the objects that no remaining backup needs. All functions block.
//!
//! A backup's manifest is deleted after its packs, so that the next run completes an interrupted one. A deletion
//! that the storage refuses does not prevent the others, and is reported at the end.

use super::catalog::{self, CATALOGS, Catalog, Content, chunk_ids};
use super::index::{DAMAGED, Index};
use super::lock::{Lock, Mode};
use super::manifest::{Backup, EXPIRED, server_of, time_of};
use super::pack::{self, PACKS, Packer};
use super::retention::{Candidate, Retention, TEMPORARY_SECONDS, lacks_disk, last_good_backups, newest_restorable};
use super::timeline::expiry;
use super::{KEY_ID_LENGTH, Session};
use crate::archive::Record;
use crate::{Error, Result};
use futures_util::future::join_all;
use jiff::Timestamp;
use std::cell::RefCell;
use std::collections::BTreeSet;
use vault::Key;

/// A pack is rewritten if backups need less than this share of it.
const MIN_NEEDED_PERCENT: u64 = 50;
const MAX_CONCURRENT_DELETIONS: usize = 16;

type NameFilter<'a> = &'a dyn Fn(&str) -> bool;

/// The result of pruning.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pruned {
    /// The IDs of the backups that have now expired.
    pub expired: Vec<String>,
    /// The IDs of the backups whose objects were deleted.
    pub deleted: Vec<String>,
    /// Whether the deletion was left to a later run, because another process is using the repository.
    pub is_postponed: bool,
    /// The IDs of the backups whose list of chunks is damaged. No pack with their key is deleted while they exist.
    pub blocked_by: Vec<String>,
}

pub(super) fn expire(session: &Session, id: &str) -> Result<()> {
    session.manifests.lock().clear();
    let checkpoints = expiry::checkpoints_of(session, id)?;
    if !checkpoints.is_empty() {
        return mark_expired(session, &checkpoints);
    }
    if !session.backups()?.iter().any(|backup| backup.id == id && backup.expired_at.is_none()) {
        return Err(Error::NoSuchBackup(id.escape_debug().to_string()));
    }
    if newest_restorable(session, session.current_backups()?, Timestamp::now())?.is_some_and(|info| info.id == id) {
        return Err(Error::Repository(format!("{id} is the newest complete backup; take another one first")));
    }
    mark_expired(session, &[id.to_owned()])
}

fn mark_expired(session: &Session, ids: &[String]) -> Result<()> {
    ids.iter().try_for_each(|id| session.objects.wait(session.objects.put_marker(&format!("{EXPIRED}/{id}"))))
}

pub(super) fn prune(
    session: &Session,
    server: &str,
    retention: Retention,
    damaged: &BTreeSet<String>,
) -> Result<Pruned> {
    let mut pruned = Pruned { expired: apply_retention(session, server, retention, damaged)?, ..Pruned::default() };
    let Some(lock) = Lock::try_take(&session.objects, Mode::Exclusive)? else {
        return Ok(Pruned { is_postponed: true, ..pruned });
    };
    let objects = &session.objects;
    let pruner = Pruner::new(session, lock);
    pruned.expired.extend(pruner.prune_timelines(server, retention, damaged)?);
    let deadline = pruner.lock.taken_at.saturating_sub_unsigned(retention.grace_period.as_secs());
    let (due, mut remaining): (Vec<_>, Vec<_>) =
        session.backups()?.into_iter().partition(|backup| backup.expired_at.is_some_and(|time| time <= deadline));

    let markers = objects.wait(objects.list(DAMAGED))?;
    let keys_with_damage = markers.iter().filter_map(|marker| marker.name.get(..KEY_ID_LENGTH));
    let keys_with_damage = keys_with_damage.filter(|key_id| session.key(key_id).is_ok());
    let key_ids: BTreeSet<&str> = due.iter().map(|backup| backup.key_id.as_str()).chain(keys_with_damage).collect();
    let mut blocked_keys = BTreeSet::new();
    for key_id in key_ids {
        let backups: Vec<&Backup> = remaining.iter().filter(|backup| backup.key_id == key_id).collect();
        if backups.is_empty() {
            // This needs no key, so it also frees the packs of a retired one.
            for pack in session.packs(key_id)? {
                if !pruner.delete(&pack.path())? {
                    blocked_keys.insert(key_id.to_owned());
                }
            }
        } else if let Ok(key) = session.key(key_id)
            && let Some(blocking) = pruner.collect_packs(key, &backups)?
        {
            pruned.blocked_by.push(blocking);
            blocked_keys.insert(key_id.to_owned());
        }
    }

    for backup in due {
        if blocked_keys.contains(&backup.key_id) || !pruner.delete(&backup.manifest_path())? {
            remaining.push(backup);
        } else {
            pruned.deleted.push(backup.id);
        }
    }
    pruner.delete_orphans(&remaining)?;
    pruner.finish().map(|()| pruned)
}

/// A crash leaves only a shared lock, which holds up no backup.
pub(super) fn prune_timelines(
    session: &Session,
    server: &str,
    retention: Retention,
    damaged: &BTreeSet<String>,
) -> Result<()> {
    let pruner = Pruner::new(session, Lock::shared(&session.objects)?);
    pruner.prune_timelines(server, retention, damaged)?;
    pruner.finish()
}

/// Marks the backups of `server` that `retention` does not keep, and returns their IDs.
fn apply_retention(
    session: &Session,
    server: &str,
    retention: Retention,
    damaged: &BTreeSet<String>,
) -> Result<Vec<String>> {
    session.manifests.lock().clear();
    let mut backups = session.backups()?;
    backups.retain(|backup| server_of(&backup.id) == server && backup.expired_at.is_none());
    let (readable, now) = (session.list()?.backups, Timestamp::now());
    let is_temporary = |backup: &mut Backup| readable.iter().any(|info| info.id == backup.id && info.is_temporary);
    let mut temporary = Vec::from_iter(backups.extract_if(.., is_temporary));
    temporary.retain(|backup| now.as_second() - backup.time.as_second() > TEMPORARY_SECONDS);
    let describe = |backup: &Backup| {
        let info = readable.iter().find(|info| info.id == backup.id);
        Candidate {
            time: backup.time,
            is_intact: info.is_some_and(|info| !lacks_disk(info)) && !damaged.contains(&backup.id),
            has_omissions: info.is_some_and(|info| !info.omissions.is_empty()),
        }
    };
    let expired = retention.expired(&backups.iter().map(describe).collect::<Vec<_>>(), now);
    let intact = readable.iter().filter(|info| server_of(&info.id) == server && !damaged.contains(&info.id));
    let is_any_due = !expired.is_empty() || !temporary.is_empty();
    if !is_any_due {
        return Ok(Vec::new());
    }
    let last_copies = last_good_backups(session, intact.cloned().collect(), now)?;
    let ids = expired.into_iter().map(|index| backups[index].id.clone());
    let ids = ids.chain(temporary.into_iter().map(|backup| backup.id));
    let ids: Vec<String> = ids.filter(|id| !last_copies.contains(id.as_str())).collect();
    mark_expired(session, &ids)?;
    Ok(ids)
}

/// Deletes objects. The lock is exclusive if packs are among them.
struct Pruner<'a> {
    session: &'a Session,
    lock: Lock,
    /// The number of the objects that could not be deleted, and the first error.
    refused: RefCell<Option<(usize, Error)>>,
}

/// The use of the packs by the remaining backups.
struct Usage {
    /// The size of the needed chunks, by the number of their pack.
    needed_bytes: Vec<u64>,
    /// Whether a needed chunk is in no table.
    has_missing_chunks: bool,
}

impl<'a> Pruner<'a> {
    fn new(session: &'a Session, lock: Lock) -> Self {
        Self { session, lock, refused: RefCell::default() }
    }

    /// Returns whether the storage has deleted the object.
    fn delete(&self, path: &str) -> Result<bool> {
        self.delete_all(&[path.to_owned()])
    }

    /// Returns whether the storage has deleted all of the objects.
    fn delete_all(&self, paths: &[String]) -> Result<bool> {
        self.lock.check()?;
        let objects = &self.session.objects;
        let results = objects.wait(async { Ok(join_all(paths.iter().map(|path| objects.delete(path))).await) })?;
        let is_complete = results.iter().all(Result::is_ok);
        for error in results.into_iter().filter_map(Result::err) {
            self.refused.borrow_mut().get_or_insert((0, error)).0 += 1;
        }
        Ok(is_complete)
    }

    /// Fails if a deletion has.
    fn finish(self) -> Result<()> {
        let Some((count, error)) = self.refused.take() else { return Ok(()) };
        Err(Error::Repository(format!("at least {count} unneeded object(s) remain until a later pruning: {error}")))
    }

    /// Deletes the moments that have left the window, and returns the checkpoints that have now expired.
    fn prune_timelines(&self, server: &str, retention: Retention, damaged: &BTreeSet<String>) -> Result<Vec<String>> {
        let expired = expiry::unneeded_checkpoints(self.session, server, retention, damaged)?;
        mark_expired(self.session, &expired)?;
        let mut paths = expiry::unneeded_objects(self.session, retention, self.lock.taken_at)?;
        // The names start with a time. A retention lock that protects one object also protects the later ones.
        paths.sort_by_cached_key(|path| path.split_once('/').map(|(_, name)| name.to_owned()));
        for paths in paths.chunks(MAX_CONCURRENT_DELETIONS) {
            if !self.delete_all(paths)? {
                break;
            }
        }
        Ok(expired)
    }

    /// Deletes the unused packs, and rewrites those that are damaged or mostly unused. Deletes nothing, and returns the
    /// backup's ID, if it cannot tell which chunks a backup needs.
    fn collect_packs(&self, key: &Key, backups: &[&Backup]) -> Result<Option<String>> {
        let index = Index::load(self.session, key)?;
        let mut usage = Usage { needed_bytes: vec![0; index.packs.len()], has_missing_chunks: false };
        for backup in backups {
            match self.mark_needed_chunks(key, &index, backup, &mut usage) {
                Err(Error::DamagedBackup(_)) => return Ok(Some(backup.id.clone())),
                result => result?,
            }
        }
        let (unused, used): (Vec<_>, Vec<_>) =
            index.packs.iter().zip(usage.needed_bytes).enumerate().partition(|(_, (_, bytes))| *bytes == 0);
        // The deletions come first, because the storage may be too full for a new pack.
        for (number, (pack, _)) in unused {
            let may_have_missing_chunks = usage.has_missing_chunks && index.packs_without_table.contains(&number);
            if !may_have_missing_chunks {
                self.delete(&pack.path())?;
            }
        }
        // A rewritten pack would only add to the one that cannot be deleted.
        if self.refused.borrow().is_some() {
            return Ok(None);
        }
        let (mut packer, mut rewritten) = (Packer::new(&self.session.objects, key), Vec::new());
        for (number, (pack, needed_bytes)) in used {
            let chunk_bytes = pack.size.saturating_sub(2 * pack.table_bytes);
            if (pack.is_damaged || needed_bytes * 100 < chunk_bytes * MIN_NEEDED_PERCENT)
                && self.copy_needed_chunks(key, &index, number, &mut packer)? == needed_bytes
            {
                rewritten.push(pack);
            }
        }
        packer.finish()?;
        rewritten.into_iter().try_for_each(|pack| self.delete(&pack.path()).map(drop))?;
        Ok(None)
    }

    fn mark_needed_chunks(&self, key: &Key, index: &Index, backup: &Backup, usage: &mut Usage) -> Result<()> {
        let mut catalog = Catalog::open(&self.session.objects, key, &backup.id, Content::Files)?;
        while let Some(record) = catalog.next_record()? {
            let Record::Data { bytes, .. } = record else { continue };
            for id in chunk_ids(&bytes) {
                let mut copies = index.find(id)?;
                usage.has_missing_chunks |= copies.is_empty();
                // If all copies are in damaged packs, any of them may be the intact one.
                if copies.first().is_some_and(|copy| !index.is_damaged(copy)) {
                    copies.truncate(1);
                }
                for copy in copies.iter().filter(|copy| !copy.is_needed) {
                    index.chunks.mark_needed(copy)?;
                    usage.needed_bytes[copy.position.pack as usize] += u64::from(copy.position.length);
                }
            }
        }
        Ok(())
    }

    /// Adds the needed and intact chunks of a pack to `packer`, and returns their size.
    fn copy_needed_chunks(&self, key: &Key, index: &Index, number: usize, packer: &mut Packer) -> Result<u64> {
        let (objects, mut pack) = (&self.session.objects, index.packs[number].clone());
        let content = objects.wait(objects.get(&pack.path()))?.unwrap_or_default();
        let mut copied_bytes = 0;
        for (id, range) in pack.check(key, &content) {
            let copies = index.find(&id)?;
            if copies.iter().any(|copy| copy.is_needed && copy.position.pack as usize == number) {
                packer.add(&id, &content[range.start as usize..range.end as usize])?;
                copied_bytes += range.end - range.start;
            }
        }
        if pack.is_damaged {
            objects.wait(objects.put_marker(&format!("{DAMAGED}/{}", pack.name)))?;
        }
        Ok(copied_bytes)
    }

    /// Deletes the catalogs and markers of deleted and interrupted backups, and the markers of deleted packs. An object
    /// whose name this format does not define is never deleted.
    fn delete_orphans(&self, remaining: &[Backup]) -> Result<()> {
        let objects = &self.session.objects;
        let is_gone = |id: &str| time_of(id).is_some() && !remaining.iter().any(|backup| backup.id == id);
        let is_pack = |name: &str| pack::parse_name(name).is_some();
        let packs: BTreeSet<_> = objects.wait(objects.list(PACKS))?.into_iter().map(|pack| pack.name).collect();
        let rules: [(&str, NameFilter<'_>); 3] = [
            (CATALOGS, &|name| catalog::backup_of(name).is_some_and(is_gone)),
            (EXPIRED, &is_gone),
            (DAMAGED, &|name| is_pack(name) && !packs.contains(name)),
        ];
        for (directory, is_orphan) in rules {
            for object in objects.wait(objects.list(directory))?.iter().filter(|object| is_orphan(&object.name)) {
                self.delete(&format!("{directory}/{}", object.name))?;
            }
        }
        objects.delete_partial_files(PACKS, is_pack)?;
        objects.delete_partial_files(CATALOGS, |name| catalog::backup_of(name).is_some())
    }
}
