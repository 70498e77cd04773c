//! Expires backups, and deletes the objects that no remaining backup needs. All functions block.
//!
//! A backup's manifest is deleted after its packs, so that the next run completes an interrupted one. A deletion
//! that the storage refuses does not prevent the others, and is reported at the end.
//!
//! # A storage that accepts no write
//!
//! The operator's [`expire`] and [`prune_now`] need only listings, reads and deletions. A backup whose marker cannot be
//! written loses its manifest at once. While no lock can be written, no backup can start or finish either. Before each
//! batch of packs, the pruner tries again to take its lock, and stops if another process has a lock or has added a backup.
//! A backup or a checkpoint that starts during a batch lists its packs before it writes its manifest.

use super::catalog::{self, CATALOGS, Catalog, Content, chunk_ids};
use super::index::{DAMAGED, Index};
use super::lock::{Attempt, Lock, Mode, is_locked};
use super::manifest::{Backup, EXPIRED, server_of, time_of};
use super::pack::{self, PACKS, Pack, Packer};
use super::retention::{Candidate, Retention, lacks_disk, last_good_backups, newest_restorable};
use super::timeline::expiry;
use super::{KEY_ID_LENGTH, Session};
use crate::archive::Record;
use crate::{Error, Result};
use futures_util::future::join_all;
use jiff::Timestamp;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;
use vault::Key;

/// A pack is rewritten if backups need less than this share of it.
const MIN_NEEDED_PERCENT: u64 = 50;
const MAX_CONCURRENT_DELETIONS: usize = 16;

type NameFilter<'a> = &'a dyn Fn(&str) -> bool;

/// The result of pruning.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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

/// Unless `is_forced`, it refuses the newest complete backup.
pub(super) fn expire(session: &Session, id: &str, is_forced: bool) -> Result<()> {
    session.manifests.lock().clear();
    let checkpoints = expiry::checkpoints_of(session, id)?;
    if !checkpoints.is_empty() {
        return mark_expired_or_delete(session, &checkpoints);
    }
    if !session.backups()?.iter().any(|backup| backup.id == id && backup.expired_at.is_none()) {
        return Err(Error::NoSuchBackup(id.escape_debug().to_string()));
    }
    let newest = newest_restorable(session, session.current_backups()?, Timestamp::now())?;
    if !is_forced && newest.is_some_and(|info| info.id == id) {
        let message = format!("{id} is the newest complete backup; take another one first, or pass --force");
        return Err(Error::Repository(message));
    }
    mark_expired_or_delete(session, &[id.to_owned()])
}

fn mark_expired(session: &Session, ids: &[String]) -> Result<()> {
    ids.iter().try_for_each(|id| session.objects.wait(session.objects.put_marker(&format!("{EXPIRED}/{id}"))))
}

/// Deletes the manifest of each backup whose marker cannot be written. That backup has no grace period.
fn mark_expired_or_delete(session: &Session, ids: &[String]) -> Result<()> {
    let objects = &session.objects;
    for id in ids {
        let Err(error) = mark_expired(session, std::slice::from_ref(id)) else { continue };
        tracing::warn!(%id, %error, "cannot mark a backup as expired; deleting its manifest");
        let backups = session.backups()?;
        for backup in backups.iter().filter(|backup| backup.id == *id) {
            objects.wait(objects.delete(&backup.manifest_path()))?;
        }
    }
    Ok(())
}

pub(super) fn prune(
    session: &Session,
    server: &str,
    retention: Retention,
    damaged: &BTreeSet<String>,
) -> Result<Pruned> {
    let expired = unneeded_backups(session, server, retention, damaged)?;
    mark_expired(session, &expired)?;
    let mut pruned = Pruned { expired, ..Pruned::default() };
    let Some(lock) = Lock::try_take(&session.objects, Mode::Exclusive)? else {
        return Ok(Pruned { is_postponed: true, ..pruned });
    };
    let pruner = Pruner::scheduled(session, lock);
    pruned.expired.extend(pruner.prune_timelines(server, retention, damaged)?);
    pruner.prune_backups(retention, pruned)
}

/// Like [`prune`], without a grace period. It also deletes the packs from which a failed backup would resume.
pub(super) fn prune_now(
    session: &Session,
    server: &str,
    retention: Retention,
    damaged: &BTreeSet<String>,
) -> Result<Pruned> {
    let retention = Retention { grace_period: Duration::ZERO, ..retention };
    let pruner = Pruner::immediate(session)?;
    let expired = unneeded_backups(session, server, retention, damaged)?;
    mark_expired_or_delete(session, &expired)?;
    let mut pruned = Pruned { expired, ..Pruned::default() };
    if !pruner.is_exclusive()? {
        return Ok(Pruned { is_postponed: true, ..pruned });
    }
    pruned.expired.extend(pruner.prune_timelines(server, retention, damaged)?);
    let mut pruned = pruner.prune_backups(retention, pruned)?;
    // This also has the backups that could not be marked.
    pruned.deleted = pruner.known_backups.difference(&backup_ids(session)?).cloned().collect();
    Ok(pruned)
}

/// A crash leaves only a shared lock, which holds up no backup.
pub(super) fn prune_timelines(
    session: &Session,
    server: &str,
    retention: Retention,
    damaged: &BTreeSet<String>,
) -> Result<()> {
    let pruner = Pruner::scheduled(session, Lock::shared(&session.objects)?);
    pruner.prune_timelines(server, retention, damaged)?;
    pruner.finish(&[])
}

fn backup_ids(session: &Session) -> Result<BTreeSet<String>> {
    Ok(session.backups()?.into_iter().map(|backup| backup.id).collect())
}

/// Returns the IDs of the backups of `server` that `retention` does not keep.
fn unneeded_backups(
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
    temporary.retain(|backup| retention.has_outlived(backup.time, now));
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
    Ok(ids.filter(|id| !last_copies.contains(id.as_str())).collect())
}

/// Deletes objects. The lock is exclusive if packs are among them.
struct Pruner<'a> {
    session: &'a Session,
    /// Whether it serves [`prune_now`].
    is_immediate: bool,
    /// Only an immediate pruner runs without one.
    lock: RefCell<Option<Lock>>,
    /// The IDs of the backups that existed when an immediate pruner started.
    known_backups: BTreeSet<String>,
    /// The Unix time of the storage with which grace periods are compared.
    now: i64,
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

/// A pack that is to be rewritten.
struct Rewrite {
    number: usize,
    needed_bytes: u64,
}

/// Returns the number of the first `rewrites` whose chunks fit in `free_bytes`, but at least 1.
fn batch_length(rewrites: &[Rewrite], free_bytes: u64) -> usize {
    let mut total_bytes = 0;
    for (index, rewrite) in rewrites.iter().enumerate() {
        total_bytes += rewrite.needed_bytes;
        if total_bytes > free_bytes {
            return index.max(1);
        }
    }
    rewrites.len()
}

impl<'a> Pruner<'a> {
    fn scheduled(session: &'a Session, lock: Lock) -> Self {
        Self {
            session,
            is_immediate: false,
            now: lock.taken_at,
            lock: RefCell::new(Some(lock)),
            known_backups: BTreeSet::new(),
            refused: RefCell::default(),
        }
    }

    fn immediate(session: &'a Session) -> Result<Self> {
        Ok(Self {
            session,
            is_immediate: true,
            // Every grace period has ended.
            now: i64::MAX,
            lock: RefCell::default(),
            known_backups: backup_ids(session)?,
            refused: RefCell::default(),
        })
    }

    /// Whether no other process can have relied on a pack that the known backups do not need. Takes the lock if the
    /// pruner has none, and the storage accepts it.
    fn is_exclusive(&self) -> Result<bool> {
        if self.lock.borrow().is_some() {
            return Ok(true);
        }
        let objects = &self.session.objects;
        let lock = match Lock::attempt(objects, Mode::Exclusive)? {
            Attempt::Taken(lock) => Some(lock),
            Attempt::Conflict => return Ok(false),
            Attempt::Unwritable(_) => None,
        };
        if lock.is_none() && is_locked(objects)? {
            return Ok(false);
        }
        if !backup_ids(self.session)?.is_subset(&self.known_backups) {
            return Ok(false);
        }
        *self.lock.borrow_mut() = lock;
        Ok(true)
    }

    fn require_exclusive(&self) -> Result<()> {
        if !self.is_exclusive()? {
            return Err(Error::Repository("another process has started to use the repository; try again".to_owned()));
        }
        Ok(())
    }

    /// Like [`Self::delete`], for objects on which a running backup could rely.
    fn delete_exclusively(&self, paths: &[String]) -> Result<bool> {
        let mut is_complete = true;
        for batch in paths.chunks(MAX_CONCURRENT_DELETIONS) {
            self.require_exclusive()?;
            is_complete &= self.delete(batch)?;
        }
        Ok(is_complete)
    }

    /// Returns whether the storage has deleted all of the objects.
    fn delete(&self, paths: &[String]) -> Result<bool> {
        if let Some(lock) = self.lock.borrow().as_ref() {
            lock.check()?;
        }
        let objects = &self.session.objects;
        let results = objects.wait(async { Ok(join_all(paths.iter().map(|path| objects.delete(path))).await) })?;
        let is_complete = results.iter().all(Result::is_ok);
        for error in results.into_iter().filter_map(Result::err) {
            self.record_refusal(error);
        }
        Ok(is_complete)
    }

    fn record_refusal(&self, error: Error) {
        self.refused.borrow_mut().get_or_insert((0, error)).0 += 1;
    }

    /// Fails if a deletion has. `overdue` has the IDs of the backups that remain after their grace period, oldest first.
    fn finish(&self, overdue: &[String]) -> Result<()> {
        let Some((count, error)) = self.refused.take() else { return Ok(()) };
        let backups = match overdue.first() {
            Some(oldest) => format!("{} expired backup(s), starting with {oldest}, and ", overdue.len()),
            None => String::new(),
        };
        let message = format!("{backups}at least {count} unneeded object(s) remain until a later pruning: {error}");
        Err(Error::Repository(message))
    }

    /// Deletes the moments that have left the window, and returns the checkpoints that have now expired.
    fn prune_timelines(&self, server: &str, retention: Retention, damaged: &BTreeSet<String>) -> Result<Vec<String>> {
        let expired = expiry::unneeded_checkpoints(self.session, server, retention, damaged)?;
        if self.is_immediate {
            mark_expired_or_delete(self.session, &expired)?;
        } else {
            mark_expired(self.session, &expired)?;
        }
        let mut paths = expiry::unneeded_objects(self.session, retention, self.now)?;
        // The names start with a time. A retention lock that protects one object also protects the later ones.
        paths.sort_by_cached_key(|path| path.split_once('/').map(|(_, name)| name.to_owned()));
        for paths in paths.chunks(MAX_CONCURRENT_DELETIONS) {
            if !self.delete(paths)? {
                break;
            }
        }
        Ok(expired)
    }

    /// Deletes the backups whose grace period has ended and what only they need, and adds them to `pruned`.
    fn prune_backups(&self, retention: Retention, mut pruned: Pruned) -> Result<Pruned> {
        let session = self.session;
        let deadline = self.now.saturating_sub_unsigned(retention.grace_period.as_secs());
        let (due, mut remaining): (Vec<_>, Vec<_>) =
            session.backups()?.into_iter().partition(|backup| backup.expired_at.is_some_and(|time| time <= deadline));

        let mut blocked_keys = BTreeSet::new();
        for key_id in self.keys_to_collect(&due)? {
            let backups: Vec<&Backup> = remaining.iter().filter(|backup| backup.key_id == key_id).collect();
            if backups.is_empty() {
                // This needs no key, so it also frees the packs of a retired one.
                let paths: Vec<String> = session.packs(&key_id)?.iter().map(Pack::path).collect();
                if !self.delete_exclusively(&paths)? {
                    blocked_keys.insert(key_id);
                }
            } else if let Ok(key) = session.key(&key_id)
                && let Some(blocking) = self.collect_packs(key, &backups)?
            {
                pruned.blocked_by.push(blocking);
                blocked_keys.insert(key_id);
            }
        }

        let mut overdue = Vec::new();
        for backup in due {
            if blocked_keys.contains(&backup.key_id) || !self.delete(&[backup.manifest_path()])? {
                overdue.push(backup.id.clone());
                remaining.push(backup);
            } else {
                pruned.deleted.push(backup.id);
            }
        }
        self.delete_orphans(&remaining)?;
        self.finish(&overdue).map(|()| pruned)
    }

    /// Returns the IDs of the keys whose packs are examined.
    fn keys_to_collect(&self, due: &[Backup]) -> Result<BTreeSet<String>> {
        let objects = &self.session.objects;
        let mut key_ids: BTreeSet<String> = due.iter().map(|backup| backup.key_id.clone()).collect();
        if self.is_immediate {
            let packs = objects.wait(objects.list(PACKS))?.into_iter().filter_map(Pack::new);
            key_ids.extend(packs.map(|pack| pack.key_id().to_owned()));
        }
        let markers = objects.wait(objects.list(DAMAGED))?;
        let keys_with_damage = markers.iter().filter_map(|marker| marker.name.get(..KEY_ID_LENGTH));
        key_ids.extend(keys_with_damage.filter(|key_id| self.session.key(key_id).is_ok()).map(str::to_owned));
        Ok(key_ids)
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
        let mut unused = Vec::new();
        let mut unused_bytes = 0;
        let mut rewrites = Vec::new();
        for (number, (pack, needed_bytes)) in index.packs.iter().zip(usage.needed_bytes).enumerate() {
            let chunk_bytes = pack.size.saturating_sub(2 * pack.table_bytes);
            let may_have_missing_chunks = usage.has_missing_chunks && index.packs_without_table.contains(&number);
            let is_mostly_unused = needed_bytes * 100 < chunk_bytes * MIN_NEEDED_PERCENT;
            if needed_bytes == 0 && !may_have_missing_chunks {
                unused.push(pack.path());
                unused_bytes += pack.size;
            } else if needed_bytes > 0 && (pack.is_damaged || is_mostly_unused) {
                rewrites.push(Rewrite { number, needed_bytes });
            }
        }
        // The deletions come first, because the storage may be too full for a new pack.
        self.delete_exclusively(&unused)?;
        // A rewritten pack would only add to the one that cannot be deleted.
        if self.refused.borrow().is_some() {
            return Ok(None);
        }
        // With one batch, a running restore has to find the moved chunks only once.
        let free_bytes = if self.is_immediate { unused_bytes } else { u64::MAX };
        if let Err(error) = self.rewrite_packs(key, &index, rewrites, free_bytes) {
            self.record_refusal(error);
        }
        Ok(None)
    }

    /// Rewrites packs in batches. Each one fits in `free_bytes` and the space that the earlier ones have freed.
    fn rewrite_packs(&self, key: &Key, index: &Index, mut rewrites: Vec<Rewrite>, mut free_bytes: u64) -> Result<()> {
        rewrites.sort_by_key(|rewrite| rewrite.needed_bytes);
        while !rewrites.is_empty() {
            let length = batch_length(&rewrites, free_bytes);
            let mut packer = Packer::new(&self.session.objects, key);
            let mut rewritten = Vec::new();
            for Rewrite { number, needed_bytes } in rewrites.drain(..length) {
                if self.copy_needed_chunks(key, index, number, &mut packer)? == needed_bytes {
                    let pack = &index.packs[number];
                    free_bytes = free_bytes.saturating_add(pack.size.saturating_sub(needed_bytes));
                    rewritten.push(pack.path());
                }
            }
            packer.finish()?;
            if !self.delete_exclusively(&rewritten)? {
                break;
            }
        }
        Ok(())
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
        let mut paths = Vec::new();
        for (directory, is_orphan) in rules {
            for object in objects.wait(objects.list(directory))?.iter().filter(|object| is_orphan(&object.name)) {
                paths.push(format!("{directory}/{}", object.name));
            }
        }
        self.delete_exclusively(&paths)?;
        self.require_exclusive()?;
        objects.delete_partial_files(PACKS, is_pack)?;
        objects.delete_partial_files(CATALOGS, |name| catalog::backup_of(name).is_some())
    }
}
