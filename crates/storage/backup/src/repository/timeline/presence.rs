//! Remembers the objects that each moment needs, so that listings suffice to find a lost one. All functions block.

use super::{History, Moment};
use crate::repository::Session;
use crate::repository::catalog::Catalog;
use crate::repository::inspection::Inspection;
use crate::repository::manifest::server_of;
use crate::repository::outline::Outline;
use crate::{Error, Result};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use vault::Key;

/// The outline of a moment, or the description of its damage.
type Loaded = Result<Arc<Outline>, String>;

/// The packs and names that each moment has added, by its ID. A moment never changes, so it is read only once.
#[derive(Default)]
pub(in crate::repository) struct AddedPacks(Mutex<BTreeMap<String, Arc<Outline>>>);

impl AddedPacks {
    /// Saves the writer of a moment from downloading it.
    pub(in crate::repository) fn record(&self, moment: &str, catalog: Catalog) -> Result<()> {
        self.add(moment, catalog).map(drop)
    }

    fn add(&self, moment: &str, catalog: Catalog) -> Result<Arc<Outline>> {
        let mut outline = Outline::of_moment(catalog)?;
        let mut outlines = self.0.lock();
        // While files fail, each moment repeats their delays.
        if let Some((_, previous)) = outlines.range(..moment.to_owned()).next_back()
            && previous.delays == outline.delays
        {
            outline.delays = previous.delays.clone();
        }
        let outline = Arc::new(outline);
        outlines.insert(moment.to_owned(), outline.clone());
        Ok(outline)
    }

    /// Returns an item for each of `moments`, by its ID.
    pub(in crate::repository) fn load(
        &self,
        session: &Session,
        key: &Key,
        moments: &[&Moment],
    ) -> Result<BTreeMap<String, Loaded>> {
        let mut outlines = BTreeMap::<String, Loaded>::new();
        let mut unread = Vec::new();
        for moment in moments {
            let known = self.0.lock().get(&moment.id).cloned();
            if let Some(outline) = known {
                outlines.insert(moment.id.clone(), Ok(outline));
            } else {
                unread.push(*moment);
            }
        }
        session.for_each_moment(key, &unread, |moment, catalog| {
            let loaded = match catalog.and_then(|catalog| self.add(&moment.id, catalog)) {
                Err(Error::DamagedBackup(reason)) => Err(reason),
                result => Ok(result?),
            };
            outlines.insert(moment.id.clone(), loaded);
            Ok(())
        })?;
        Ok(outlines)
    }

    /// Keeps only the moments after the newest checkpoint of each timeline.
    pub(in crate::repository) fn forget_superseded(&self, history: &History) {
        let mut newest = BTreeMap::new();
        for backup in history.backups.iter().filter(|backup| backup.expired_at.is_none()) {
            newest.insert(server_of(&backup.id), backup.id.as_str());
        }
        let is_needed = |moment: &str| newest.get(server_of(moment)).is_some_and(|checkpoint| moment > *checkpoint);
        self.0.lock().retain(|moment, _| is_needed(moment));
    }
}

/// Returns the ID of the checkpoint of the moment `id`, and the number of the moments in between.
pub(in crate::repository) fn check(session: &Session, id: &str) -> Result<(String, u64)> {
    match check_once(session, id) {
        // Pruning may have moved or deleted an object between two listings.
        Err(Error::DamagedBackup(_)) => check_once(session, id),
        result => result,
    }
}

fn check_once(session: &Session, id: &str) -> Result<(String, u64)> {
    let (mut inspection, history) = Inspection::with_history(session)?;
    inspection.moment(&history, id)?;
    if let Some(reason) = inspection.damage().get(id) {
        return Err(Error::DamagedBackup(reason.clone()));
    }
    let (checkpoint, moments) = history.path_to(id)?;
    Ok((checkpoint.id.clone(), moments.len() as u64))
}
