//! Checks by a listing that the repository has the packs of a moment. It downloads no chunk. All functions block.

use super::CHANGES;
use super::change::{Change, ChangePack};
use crate::archive::Record;
use crate::repository::Session;
use crate::repository::catalog::Catalog;
use crate::{Error, Result};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The packs that each moment has added, by its ID. A moment never changes, so it is read only once.
#[derive(Default)]
pub(in crate::repository) struct AddedPacks(Mutex<BTreeMap<String, Vec<ChangePack>>>);

impl AddedPacks {
    pub(in crate::repository) fn record(&self, moment: &str, mut catalog: Catalog) -> Result<()> {
        let mut packs = Vec::new();
        while let Some(record) = catalog.next_record()? {
            let Record::Manifest(json) = record else { continue };
            let Change::Pack(pack) = Change::parse(&json)? else { continue };
            packs.push(pack);
        }
        self.0.lock().insert(moment.to_owned(), packs);
        Ok(())
    }

    fn of(&self, moment: &str) -> Option<Vec<ChangePack>> {
        self.0.lock().get(moment).cloned()
    }
}

/// Returns the ID of the checkpoint of the moment `id`, and the number of the moments in between.
pub(in crate::repository) fn check(session: &Session, id: &str) -> Result<(String, u64)> {
    let history = session.history()?;
    let (checkpoint, moments) = history.path_to(id)?;
    let added = &session.added_packs;
    added.0.lock().retain(|moment, _| *moment > checkpoint.id);
    let mut unread = moments.clone();
    unread.retain(|moment| added.of(&moment.id).is_none());
    if let Some(first) = unread.first() {
        let key = session.key(&first.key_id)?;
        session.for_each_moment(key, &unread, |moment, catalog| added.record(&moment.id, catalog?))?;
    }

    let mut needed = Vec::new();
    for moment in &moments {
        for pack in added.of(&moment.id).unwrap_or_default() {
            needed.push((moment.previous.as_str(), pack));
        }
    }
    if !needed.is_empty() {
        let mut sizes = BTreeMap::new();
        for object in session.objects.wait(session.objects.list(CHANGES))? {
            sizes.insert(format!("{CHANGES}/{}", object.name), object.size);
        }
        let lost = needed.iter().find(|(_, pack)| sizes.get(&pack.path) != Some(&pack.size));
        if let Some((previous, pack)) = lost {
            // A newer checkpoint may have allowed pruning to delete the pack.
            let current_history = session.history()?;
            let (current_checkpoint, _) = current_history.path_to(id)?;
            if current_checkpoint.id == checkpoint.id {
                return Err(Error::DamagedBackup(format!(
                    "the object {} is missing or has another size, which affects the moments after {previous}",
                    pack.path
                )));
            }
        }
    }
    Ok((checkpoint.id.clone(), moments.len() as u64))
}
