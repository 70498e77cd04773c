//! Authenticates the moments and their packs. All functions block.

use super::change::Change;
use super::{History, Moment};
use crate::archive::Record;
use crate::repository::Session;
use crate::repository::catalog::Catalog;
use crate::repository::pack::Pack;
use crate::repository::verify::{DamagedBackup, Verification};
use crate::{Error, Result};
use std::collections::BTreeSet;
use vault::Key;

/// Adds the first moment of each sequence that cannot be restored to `result`. The checkpoints have been verified.
pub(in crate::repository) fn verify(
    session: &Session,
    key: &Key,
    history: &History,
    result: &mut Verification,
) -> Result<()> {
    let key_id = key.id();
    let mut moments: Vec<&Moment> = history.moments.values().filter(|moment| moment.key_id == key_id).collect();
    let mut started_timelines = BTreeSet::new();
    for moment in &moments {
        if history.roots.contains_key(&moment.id) {
            started_timelines.insert(moment.timeline());
            continue;
        }
        let is_live = |id: &str| history.backups.iter().any(|backup| backup.id == id && backup.expired_at.is_none());
        let follows_checkpoint = started_timelines.contains(moment.timeline())
            || history.backups.iter().any(|backup| {
                is_live(&backup.id) && backup.id.ends_with(moment.timeline()) && backup.id < moment.previous
            });
        if follows_checkpoint && !history.moments.contains_key(&moment.previous) {
            let reason = format!("the moment {} before it is missing", moment.previous);
            result.damaged.push(DamagedBackup { id: moment.id.clone(), reason: Some(reason), files: Vec::new() });
        }
    }
    moments.retain(|moment| history.roots.contains_key(&moment.id));

    let mut affected: BTreeSet<String> = result.damaged.iter().map(|backup| backup.id.clone()).collect();
    session.for_each_moment(key, &moments, |moment, catalog| {
        let is_checkpoint = history.roots[&moment.id] == moment.id;
        if affected.contains(if is_checkpoint { &moment.id } else { &moment.previous }) {
            affected.insert(moment.id.clone());
            return Ok(());
        }
        // A checkpoint needs neither the object of its moment nor its packs.
        let checked =
            if is_checkpoint { Ok(()) } else { catalog.and_then(|catalog| check(session, key, catalog, result)) };
        match checked {
            Ok(()) => result.intact_moments += 1,
            Err(Error::DamagedBackup(cause)) => {
                let reason = format!("{cause}, which also affects the moments up to the next checkpoint");
                result.damaged.push(DamagedBackup { id: moment.id.clone(), reason: Some(reason), files: Vec::new() });
                affected.insert(moment.id.clone());
            }
            Err(error) => return Err(error),
        }
        Ok(())
    })
}

fn check(session: &Session, key: &Key, mut catalog: Catalog, result: &mut Verification) -> Result<()> {
    while let Some(record) = catalog.next_record()? {
        let Record::Manifest(json) = record else { continue };
        let Change::Pack(listed) = Change::parse(&json)? else { continue };
        let mut pack = Pack::in_changes(&listed)?;
        let content = session.objects.wait(session.objects.get(&listed.path))?;
        let content = content.ok_or_else(|| Error::DamagedBackup(format!("the object {} is missing", listed.path)))?;
        pack.check(key, &content);
        result.pack_bytes += pack.size;
        if pack.is_damaged {
            result.damaged_packs.push(listed.path.clone());
            return Err(Error::DamagedBackup(format!("the object {} fails authentication", listed.path)));
        }
    }
    Ok(())
}
