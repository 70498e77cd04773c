//! Decides which checkpoints expire, and which moments and changes no checkpoint leads to any more. All functions block.

use super::{CHANGES, History, MOMENTS, Moment};
use crate::repository::Session;
use crate::repository::inspection::Inspection;
use crate::repository::manifest::{Backup, server_of, time_of};
use crate::repository::retention::{Retention, newest_complete, newest_restorable};
use crate::{Error, Result};
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The changes after an expired checkpoint remain for this long, or for the window or the grace period if that is shorter. They can be
/// many times as large as the volumes.
const MAX_GRACE_PERIOD: Duration = Duration::from_secs(3600);

/// Returns the oldest checkpoint that each timeline needs. `moments` are the restorable ones of a server with their
/// checkpoints, oldest first. The last one before `start` is the state at that time, and stays unless a complete backup
/// of the time `replacement` is newer.
fn oldest_needed<'a>(
    moments: &[(&'a Moment, &'a str)],
    start: Timestamp,
    replacement: Option<Timestamp>,
) -> BTreeMap<&'a str, &'a str> {
    let mut first = moments.partition_point(|(moment, _)| moment.time <= start);
    if first > 0 && replacement.is_none_or(|time| time <= moments[first - 1].0.time) {
        first -= 1;
    }
    let mut oldest = BTreeMap::new();
    for (moment, root) in &moments[first..] {
        let checkpoint = oldest.entry(moment.timeline()).or_insert(*root);
        *checkpoint = (*checkpoint).min(*root);
    }
    oldest
}

/// Returns the IDs of the checkpoints of `server` that no moment in the window needs.
pub(in crate::repository) fn unneeded_checkpoints(
    session: &Session,
    server: &str,
    retention: Retention,
    damaged: &BTreeSet<String>,
) -> Result<Vec<String>> {
    let history = session.history()?;
    let now = Timestamp::now();
    let start = now.checked_sub(retention.window.unwrap_or(retention.temporary_lifetime)).unwrap_or(Timestamp::MIN);
    // An idle server that still follows its changes continues from its last moment, however old that is.
    let mut replacement = None;
    if retention.window.is_none() {
        let mut backups = session.list()?.backups;
        backups.retain(|info| server_of(&info.id) == server && !damaged.contains(&info.id));
        replacement = newest_complete(&backups, now).map(|info| info.created_at);
    }
    let own = history.restorable().filter(|moment| moment.server == server);
    let own: Vec<_> = own.map(|moment| (moment, history.roots[&moment.id].as_str())).collect();
    let oldest = oldest_needed(&own, start, replacement);

    let own_moments = history.moments.values().filter(|moment| moment.server == server);
    let own_timelines: BTreeSet<&str> = own_moments.map(Moment::timeline).collect();
    let mut unneeded = Vec::new();
    for backup in history.backups.iter().filter(|backup| backup.expired_at.is_none()) {
        let timeline = server_of(&backup.id);
        let is_unneeded = if own_timelines.contains(timeline) {
            oldest.get(timeline).is_none_or(|oldest| backup.id.as_str() < *oldest)
        } else {
            // The first checkpoint of a timeline has no moment for a short time, or for ever after a crash.
            let is_old = retention.has_outlived(backup.time, now);
            is_old && readable_moment(session, backup)?.is_some_and(|moment| moment.server == server)
        };
        if is_unneeded {
            unneeded.push(backup.id.clone());
        }
    }
    if !unneeded.is_empty() {
        spare_last_copies(session, server, damaged, now, &mut unneeded)?;
    }
    Ok(unneeded)
}

/// Removes from `unneeded` the checkpoints of the last moment that can be restored, and of the last complete one, unless
/// a complete backup that can be restored is newer. `damaged` has the results of the last verification.
///
/// Only the last intact moment of each timeline counts, because it has all files of the earlier ones that still exist.
fn spare_last_copies(
    session: &Session,
    server: &str,
    damaged: &BTreeSet<String>,
    now: Timestamp,
    unneeded: &mut Vec<String>,
) -> Result<()> {
    let mut backups = session.list()?.backups;
    backups.retain(|info| server_of(&info.id) == server && !damaged.contains(&info.id));
    let backup_time = newest_restorable(session, backups, now)?.map(|info| info.created_at);
    let (mut inspection, history) = Inspection::with_history(session)?;
    let mut intact_timelines = BTreeSet::new();
    for moment in history.restorable().rev().filter(|moment| moment.server == server) {
        if backup_time > Some(moment.time) {
            break;
        }
        let root = &history.roots[&moment.id];
        let is_of_timeline = |id: &str| server_of(id) == moment.timeline();
        let is_damaged = damaged.iter().any(|id| is_of_timeline(id) && root <= id && *id <= moment.id);
        if is_damaged || intact_timelines.contains(moment.timeline()) || session.key(&moment.key_id).is_err() {
            continue;
        }
        let Some(content) = inspection.moment(&history, &moment.id)? else { continue };
        let is_complete = content.omissions.is_empty();
        if is_complete || intact_timelines.is_empty() {
            unneeded.retain(|id| !is_of_timeline(id) || id < root);
        }
        intact_timelines.insert(moment.timeline());
        if is_complete {
            break;
        }
    }
    // Each checkpoint may then have the only copy of some file.
    if backup_time.is_none() && intact_timelines.is_empty() {
        unneeded.clear();
    }
    Ok(())
}

pub(super) fn readable_moment(session: &Session, backup: &Backup) -> Result<Option<super::MomentInfo>> {
    match session.read_manifest(backup) {
        Err(Error::MissingKey(_) | Error::DamagedBackup(_)) => Ok(None),
        info => Ok(info?.moment),
    }
}

/// Returns the IDs of the checkpoints of the timeline that has this ID or this checkpoint.
pub(in crate::repository) fn checkpoints_of(session: &Session, id: &str) -> Result<Vec<String>> {
    let History { moments, backups, .. } = session.history()?;
    let timeline = server_of(id);
    let is_named = id == timeline || backups.iter().any(|backup| backup.id == id);
    if !is_named && moments.contains_key(id) {
        let message = format!(
            "{id} is a moment, which expires with the window; only its whole timeline, {timeline}, can be deleted"
        );
        return Err(Error::Repository(message));
    }
    if !is_named || moments.values().all(|moment| moment.timeline() != timeline) {
        return Ok(Vec::new());
    }
    let live = backups.into_iter().filter(|backup| backup.expired_at.is_none());
    Ok(live.map(|backup| backup.id).filter(|id| server_of(id) == timeline).collect())
}

/// Returns the paths of the moments and changes that precede the oldest checkpoint of their timeline. `now` is the Unix
/// time of the storage.
pub(in crate::repository) fn unneeded_objects(
    session: &Session,
    retention: Retention,
    now: i64,
) -> Result<Vec<String>> {
    // A timeline that starts meanwhile has its checkpoint in the later listing.
    let changes = session.objects.wait(session.objects.list(CHANGES))?;
    let history = session.history()?;
    let grace_period = retention.grace_period.min(retention.window.unwrap_or(Duration::MAX)).min(MAX_GRACE_PERIOD);
    let deadline = now.saturating_sub_unsigned(grace_period.as_secs());
    let mut oldest = BTreeMap::new();
    for backup in history.backups.iter().filter(|backup| backup.expired_at.is_none_or(|time| time > deadline)) {
        oldest.entry(server_of(&backup.id)).or_insert(backup);
    }
    let mut paths = Vec::new();
    for moment in history.moments.values() {
        if oldest.get(moment.timeline()).is_none_or(|checkpoint| moment.id < checkpoint.id) {
            paths.push(moment.path());
        }
    }
    let mut packs_since = BTreeMap::new();
    for (timeline, checkpoint) in &oldest {
        let since = readable_moment(session, checkpoint)?.and_then(|moment| moment.packs_since);
        packs_since.insert(*timeline, since.unwrap_or_default());
    }
    for object in changes {
        let Some((id, _)) = object.name.split_once('.').filter(|(id, _)| time_of(id).is_some()) else { continue };
        if packs_since.get(server_of(id)).is_none_or(|since| id < since.as_str()) {
            paths.push(format!("{CHANGES}/{}", object.name));
        }
    }
    for directory in [MOMENTS, CHANGES] {
        let is_of_no_timeline = |name: &str| {
            name.split_once('.').is_some_and(|(id, _)| time_of(id).is_some() && !oldest.contains_key(server_of(id)))
        };
        session.objects.delete_partial_files(directory, is_of_no_timeline)?;
    }
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::repository::timeline::roots;
    use crate::repository::timeline::tests::{id, moments};

    #[test]
    fn the_state_at_the_start_of_the_window_stays() {
        let mut all = moments('a', &[(20, 10), (30, 20), (40, 30), (50, 40)]);
        all.extend(moments('b', &[(70, 60), (80, 70)]));
        let checkpoints = [id(10, 'a'), id(40, 'a'), id(60, 'b')];
        let roots = roots(&all, &checkpoints.iter().map(String::as_str).collect());
        let own: Vec<_> = all.values().map(|moment| (moment, roots[&moment.id].as_str())).collect();
        let time = |second| Timestamp::from_second(second).unwrap();
        for (start, replacement, expected) in [
            (0, None, &[0, 2][..]),
            (39, None, &[0, 2]),
            (40, None, &[1, 2]),
            (69, None, &[1, 2]),
            (70, None, &[2]),
            (999, None, &[2]),
            (999, Some(75), &[2]),
            (999, Some(85), &[]),
        ] {
            let needed = Vec::from_iter(oldest_needed(&own, time(start), replacement.map(time)).into_values());
            assert_eq!(needed, Vec::from_iter(expected.iter().map(|index| &checkpoints[*index])), "{start}");
        }
    }
}
