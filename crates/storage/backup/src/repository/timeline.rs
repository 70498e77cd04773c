//! The objects of a continuous backup. [`super::follower`] writes them, and defines the terms. All functions block.
//!
//! ```text
//! moments/ID.PREVIOUS.SERVER.KEY   The changes of a moment. It is written last, so a listed moment is whole
//! changes/ID.part.NUMBER           The rest of a moment that exceeds one part
//! changes/ID.PACK                  Changed chunks that were uploaded after the moment ID
//! ```
//!
//! The IDs of moments and checkpoints have the form of a backup's ID, and end with the ID of their timeline instead of
//! the server's. The first checkpoint is read from the host, as any backup is. Each later one has the ID and exactly the
//! content of a moment. A release without continuous backups therefore takes a checkpoint for the backup of another
//! server and keeps its chunks, and it ignores the two directories.
//!
//! # Invariants
//!
//! - A moment is written after all packs and parts that it names, and after its predecessor. No object is changed.
//! - A moment can be restored if an unbroken chain of moments leads to it from a checkpoint that has not expired.
//! - One server writes a timeline, with one key. Its IDs ascend, even if the host's clock does not.
//! - A moment or a pack is deleted only when no checkpoint that is live, or within its grace period, leads to it.

pub(super) mod change;
pub(super) mod checkpoint;
pub(super) mod chunk_map;
pub(super) mod expiry;
pub(super) mod lost;
pub(super) mod presence;
pub(super) mod replay;
pub(super) mod verify;

use super::catalog::Paths;
use super::lineage::Ancestry;
use super::manifest::{Backup, ClusterInfo, exact_time_of, server_of};
use super::{KEY_ID_LENGTH, Session, is_hex};
use crate::{Error, Result};
use archive_format::stored_messages::{self, Loss};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const MOMENTS: &str = "moments";
pub(super) const CHANGES: &str = "changes";
pub(super) const NO_MOMENTS: &str = "the repository has no continuous backup";
/// In the path of a delay, this name stands for all volumes of a cluster that is being restored. No image has it.
const REPLACED_VOLUMES: &str = "replaced";
/// The server may have had changes between two timelines, so the last moment of one stands for only this long.
const MAX_TIME_AFTER_END: SignedDuration = SignedDuration::from_mins(10);

/// The moments of one server that can be restored, without a gap in between.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Timeline {
    /// The end of the IDs of its moments.
    pub id: String,
    /// The ID of the server that has written it.
    pub server: String,
    /// The ID of the key that encrypts it.
    pub key_id: String,
    /// The time of its first moment.
    pub from: Timestamp,
    /// The time of its last moment. An idle server adds none.
    pub to: Timestamp,
    /// The ID of its last moment.
    pub last_moment: String,
    /// The number of its moments.
    pub moments: u64,
    /// The number of later moments that cannot be restored, because one before them is missing.
    pub lost_moments: u64,
    /// The stored size of the chunks that it has added for each directory in `clusters`, up to its last checkpoint.
    pub added_bytes: BTreeMap<String, u64>,
}

/// The part of a backup's description that only a moment or a checkpoint has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MomentInfo {
    /// The ID of the server.
    pub server: String,
    /// It has every write that was acknowledged before this time, except in `delays`.
    pub captured_at: Timestamp,
    /// The files that it has in an earlier state.
    pub delays: Vec<Delay>,
    /// Later moments need no pack whose name starts with an earlier ID. `None` in the first checkpoint of a timeline.
    pub(super) packs_since: Option<String>,
}

/// Files that a moment has in an earlier state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Delay {
    /// A file or a directory below the state directory, or `vault` for the secrets in an external vault.
    /// `clusters/NAME/volumes/replaced` means that those volumes do not belong to the objects, so a restore omits them.
    pub path: String,
    /// The moment has the writes before this time.
    pub since: Timestamp,
    /// The error, unless the changes were still being read or uploaded.
    pub reason: Option<String>,
}

impl Delay {
    /// Whether the server had lost the file or its end. The moment then has its last known content.
    pub fn is_missing_on_host(&self) -> bool {
        matches!(self.reason.as_deref().and_then(stored_messages::loss), Some(Loss::Missing | Loss::Truncated))
    }

    /// Describes the volumes of a logical cluster that a restore has separated from its objects after `since`.
    pub(super) fn of_replaced_volumes(cluster: &str, since: Timestamp) -> Self {
        let directory = stored_files::Kind::Volumes.relative_path(cluster);
        Self { path: format!("{directory}/{REPLACED_VOLUMES}"), since, reason: None }
    }

    /// Returns the logical cluster, if this is a result of [`Self::of_replaced_volumes`].
    pub(super) fn replaced_cluster(&self) -> Option<&str> {
        match stored_files::Kind::parse(&self.path)? {
            (stored_files::Kind::Volumes, cluster, REPLACED_VOLUMES) => Some(cluster),
            _ => None,
        }
    }
}

impl ClusterInfo {
    /// Returns the time of which a moment with these `delays` has the cluster's volumes, if they are delayed.
    pub fn delayed_since(&self, delays: &[Delay]) -> Option<Timestamp> {
        let directory = stored_files::Kind::Volumes.relative_path(&self.logical_cluster);
        let is_own = |delay: &&Delay| delay.path.starts_with(&directory) || directory.starts_with(&delay.path);
        delays.iter().filter(is_own).map(|delay| delay.since).min()
    }
}

/// The properties of a moment that are in the name of its object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Moment {
    pub(super) id: String,
    /// The ID of the moment or the checkpoint to which its changes apply.
    pub(super) previous: String,
    pub(super) server: String,
    pub(super) key_id: String,
    pub(super) time: Timestamp,
}

impl Moment {
    fn parse(name: &str) -> Option<Self> {
        let [id, previous, server, key_id] = Vec::from_iter(name.split('.')).try_into().ok()?;
        let is_valid = previous < id && server_of(previous) == server_of(id) && is_hex(key_id, KEY_ID_LENGTH);
        if !is_valid {
            return None;
        }
        let time = exact_time_of(id)?;
        Some(Self { id: id.into(), previous: previous.into(), server: server.into(), key_id: key_id.into(), time })
    }

    pub(super) fn path(&self) -> String {
        format!("{MOMENTS}/{}.{}.{}.{}", self.id, self.previous, self.server, self.key_id)
    }

    pub(super) fn parts(&self) -> Paths {
        Paths { first: self.path(), stem: format!("{CHANGES}/{}.part", self.id) }
    }

    pub(super) fn timeline(&self) -> &str {
        server_of(&self.id)
    }
}

/// A listing of the moments and the backups.
pub(super) struct History {
    /// By ID, and therefore oldest first.
    pub(super) moments: BTreeMap<String, Moment>,
    /// Includes the checkpoints, and the expired ones.
    pub(super) backups: Vec<Backup>,
    /// The checkpoint from which each moment is replayed. A moment without one cannot be restored.
    pub(super) roots: BTreeMap<String, String>,
}

impl History {
    /// Iterates over the moments that can be restored, oldest first.
    pub(super) fn restorable(&self) -> impl DoubleEndedIterator<Item = &Moment> {
        self.moments.values().filter(|moment| self.roots.contains_key(&moment.id))
    }

    /// Returns the checkpoint of a moment, and the moments that follow it up to that one.
    pub(super) fn path_to(&self, id: &str) -> Result<(&Backup, Vec<&Moment>)> {
        let not_found = || Error::NoSuchBackup(id.escape_debug().to_string());
        let root = self.roots.get(id).map_or(id, String::as_str);
        let checkpoint = self.backups.iter().find(|backup| backup.id == root && backup.expired_at.is_none());
        let checkpoint = checkpoint.ok_or_else(not_found)?;
        let mut moments = Vec::new();
        let mut next = id;
        while next != root {
            let moment = self.moments.get(next).ok_or_else(not_found)?;
            moments.push(moment);
            next = &moment.previous;
        }
        moments.reverse();
        Ok((checkpoint, moments))
    }
}

/// Returns the checkpoint of each moment that has one. Two leaders can write moments with the same predecessor. Each
/// branch is then valid on its own.
fn roots(moments: &BTreeMap<String, Moment>, checkpoints: &BTreeSet<&str>) -> BTreeMap<String, String> {
    let mut roots = BTreeMap::new();
    for Moment { id, previous, .. } in moments.values() {
        let checkpoint = [id, previous].into_iter().find(|id| checkpoints.contains(id.as_str()));
        if let Some(root) = checkpoint.or_else(|| roots.get(previous)).cloned() {
            roots.insert(id.clone(), root);
        }
    }
    roots
}

/// Returns the moments in `ancestry`, oldest first, without those of the servers that had been replaced by `time`.
fn candidates<'a>(history: &'a History, ancestry: &Ancestry, time: Timestamp) -> Result<Vec<&'a Moment>> {
    let mut moments: Vec<&Moment> = history.moments.values().collect();
    moments.retain(|moment| ancestry.contains(&moment.server, moment.time));
    for (index, span) in ancestry.spans.iter().enumerate() {
        if moments.iter().any(|moment| moment.server == span.server && moment.time <= time) {
            moments.retain(|moment| ancestry.spans[..=index].iter().any(|span| span.server == moment.server));
            break;
        }
        if let Some(restored_at) = span.restored_at
            && restored_at <= time
        {
            let reason = format!("the server was restored at {restored_at:.0}, and has no moment before {time:.0}");
            return Err(Error::NoSuchMoment(reason));
        }
    }
    Ok(moments)
}

impl Session {
    /// The moments are listed first, so that the listing of the backups has their checkpoints.
    pub(super) fn history(&self) -> Result<History> {
        self.history_of(&self.objects.wait(self.objects.list(MOMENTS))?)
    }

    /// Like [`Self::history`], after the moments have been listed.
    pub(super) fn history_of(&self, listed: &[super::objects::Object]) -> Result<History> {
        let moments = listed.iter().filter_map(|object| Moment::parse(&object.name));
        let moments = moments.map(|moment| (moment.id.clone(), moment)).collect();
        let backups = self.backups()?;
        let live = backups.iter().filter(|backup| backup.expired_at.is_none());
        let roots = roots(&moments, &live.map(|backup| backup.id.as_str()).collect());
        Ok(History { moments, backups, roots })
    }

    /// Lists the timelines whose key is known, by the time of their last moment.
    pub(super) fn timelines(&self) -> Result<Vec<Timeline>> {
        let history = self.history()?;
        let mut timelines = BTreeMap::new();
        for moment in history.restorable().filter(|moment| self.key(&moment.key_id).is_ok()) {
            let timeline = timelines.entry(moment.timeline()).or_insert_with(|| Timeline {
                id: moment.timeline().to_owned(),
                server: moment.server.clone(),
                key_id: moment.key_id.clone(),
                from: moment.time,
                to: moment.time,
                last_moment: String::new(),
                moments: 0,
                lost_moments: 0,
                added_bytes: BTreeMap::new(),
            });
            timeline.to = moment.time;
            timeline.last_moment.clone_from(&moment.id);
            timeline.moments += 1;
        }
        for moment in history.moments.values() {
            if let Some(timeline) = timelines.get_mut(moment.timeline()) {
                timeline.lost_moments += u64::from(moment.id > timeline.last_moment);
            }
        }
        for backup in history.backups.iter().filter(|backup| backup.expired_at.is_none()) {
            let Some(timeline) = timelines.get_mut(server_of(&backup.id)) else { continue };
            let spaces = match self.read_manifest(backup) {
                Err(Error::DamagedBackup(_)) => None,
                info => info?.space,
            };
            for (directory, space) in spaces.into_iter().flatten() {
                *timeline.added_bytes.entry(directory).or_default() += space.added_bytes;
            }
        }
        let mut timelines = Vec::from_iter(timelines.into_values());
        timelines.sort_by_key(|timeline| timeline.to);
        Ok(timelines)
    }

    /// Returns the ID of the last moment in `ancestry` that has no write after `time`.
    pub(super) fn moment_at(&self, history: &History, ancestry: &Ancestry, time: Timestamp) -> Result<String> {
        let moments = candidates(history, ancestry, time)?;
        let mut readable = moments.iter().filter(|moment| self.key(&moment.key_id).is_ok());
        let first = readable.clone().find(|moment| history.roots.contains_key(&moment.id));
        let Some(first) = first else {
            moments.last().map(|moment| self.key(&moment.key_id)).transpose()?;
            return Err(Error::NoSuchMoment(NO_MOMENTS.to_owned()));
        };
        match readable.rfind(|moment| moment.time <= time) {
            Some(moment) if history.roots.contains_key(&moment.id) => {
                let mut up_to_time = moments.iter().filter(|other| other.time <= time);
                if let Some(last) = up_to_time.rfind(|other| other.server == moment.server) {
                    // The server may have rotated its key since.
                    self.key(&last.key_id)?;
                }
                let mut later = moments.iter().filter(|other| other.id > moment.id).peekable();
                let has_ended = later.peek().is_some() && later.all(|other| other.timeline() != moment.timeline());
                if has_ended && time.duration_since(moment.time) > MAX_TIME_AFTER_END {
                    let reason =
                        format!("the last moment before {time:.0} is {}, with which its timeline ends", moment.id);
                    return Err(Error::NoSuchMoment(reason));
                }
                Ok(moment.id.clone())
            }
            Some(moment) if moment.id > first.id => {
                Err(Error::NoSuchMoment(format!("the continuous backup has a gap at {time:.0}")))
            }
            _ => Err(Error::NoSuchMoment(format!("the continuous backup starts at {:.3}", first.time))),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::repository) fn id(second: i64, timeline: char) -> String {
        let timeline = String::from_iter([timeline; 8]);
        crate::repository::manifest::new_id(Timestamp::from_second(second).unwrap(), &timeline).unwrap()
    }

    /// Takes the seconds of each moment and of its predecessor.
    pub(in crate::repository) fn moments(timeline: char, seconds: &[(i64, i64)]) -> BTreeMap<String, Moment> {
        let name = |(own, previous): &(i64, i64)| {
            format!("{}.{}.00000000.{}", id(*own, timeline), id(*previous, timeline), "0".repeat(KEY_ID_LENGTH))
        };
        let moments = seconds.iter().map(|seconds| Moment::parse(&name(seconds)).unwrap());
        moments.map(|moment| (moment.id.clone(), moment)).collect()
    }

    #[test]
    fn a_moment_needs_an_unbroken_path_to_a_checkpoint() {
        // 3 and 4 are two branches, and 6 is lost.
        let moments = moments('a', &[(2, 1), (3, 2), (4, 2), (5, 4), (7, 6), (8, 7), (9, 8)]);
        let checkpoints = [1, 4, 8].map(|second| id(second, 'a'));
        let expected =
            [(2, 1), (3, 1), (4, 4), (5, 4), (8, 8), (9, 8)].map(|(own, root)| (id(own, 'a'), id(root, 'a')));
        assert_eq!(roots(&moments, &checkpoints.iter().map(String::as_str).collect()), expected.into());
    }
}
