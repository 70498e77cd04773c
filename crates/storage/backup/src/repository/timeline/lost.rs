//! Finds the timelines that have left objects, but of which no moment can be restored. No listing of timelines shows them.
//! All functions block.

use super::expiry::readable_moment;
use super::{CHANGES, History, Moment};
use crate::Result;
use crate::repository::Session;
use crate::repository::manifest::{UnreadableBackup, server_of, time_of};
use crate::repository::objects::Object;
use std::collections::{BTreeMap, BTreeSet};

/// Returns the last known moment of each lost timeline, oldest first.
pub(in crate::repository) fn find(session: &Session) -> Result<Vec<UnreadableBackup>> {
    let changes = list_changes(session)?;
    Ok(find_in(session, &changes, &session.history()?)?.into_iter().map(|(moment, _)| moment).collect())
}

/// This must precede the listing of the history, which then has the moment that each pack names.
pub(in crate::repository) fn list_changes(session: &Session) -> Result<Vec<Object>> {
    session.objects.wait(session.objects.list(CHANGES))
}

/// Like [`find`], and also returns the server of each timeline, if an object still names it.
pub(in crate::repository) fn find_in(
    session: &Session,
    changes: &[Object],
    history: &History,
) -> Result<Vec<(UnreadableBackup, Option<String>)>> {
    let mut servers: BTreeMap<&str, String> =
        history.moments.values().map(|moment| (moment.timeline(), moment.server.clone())).collect();
    let restorable: BTreeSet<&str> = history.restorable().map(Moment::timeline).collect();

    let mut moment_ids: BTreeSet<&str> = history.moments.keys().map(String::as_str).collect();
    for object in changes {
        let Some((id, suffix)) = object.name.split_once('.') else { continue };
        // A timeline uploads packs and parts before it has its first moment.
        let precedes_moment = suffix.starts_with("part") || history.backups.iter().any(|backup| backup.id == id);
        if time_of(id).is_some() && !precedes_moment {
            moment_ids.insert(id);
        }
    }
    let mut has_live_checkpoint = BTreeMap::new();
    for backup in history.backups.iter().filter(|backup| !restorable.contains(server_of(&backup.id))) {
        let is_live = backup.expired_at.is_none();
        *has_live_checkpoint.entry(server_of(&backup.id)).or_insert(false) |= is_live;
        if is_live && let Some(moment) = readable_moment(session, backup)? {
            // Each checkpoint but the first has the ID of a moment.
            if moment.packs_since.is_some() {
                moment_ids.insert(&backup.id);
            }
            servers.insert(server_of(&backup.id), moment.server);
        }
    }

    let last_moments: BTreeMap<&str, &str> = moment_ids.into_iter().map(|id| (server_of(id), id)).collect();
    let mut lost = Vec::new();
    for (timeline, id) in last_moments.into_iter().filter(|(timeline, _)| !restorable.contains(timeline)) {
        let missing = match has_live_checkpoint.get(timeline) {
            Some(true) => "its first moments",
            None => "its checkpoint",
            // The timeline has expired, and pruning will delete its objects.
            Some(false) => continue,
        };
        let reason = format!("the timeline {timeline} has lost {missing}");
        lost.push((UnreadableBackup { id: id.to_owned(), reason }, servers.remove(timeline)));
    }
    lost.sort_by(|(first, _), (second, _)| first.id.cmp(&second.id));
    Ok(lost)
}
