//! Moves the records from the state directory to the store of replicas. Every function blocks.
//!
//! If an upgrade fails, the earlier release starts again, and it reads only the state directory. The records therefore
//! stay there, and take precedence over the store, until the migration is finished. That precedes any further change.

use super::Registry;
use super::moves::Sharing;
use crate::server::copies;
use crate::server::replicas::SharedRecords;
use compute_api::MachineId;
use durable_files::{AtomicFile, Durability, ignore_not_found, remove_if_exists};
use std::collections::BTreeMap;
use std::{fs, io};

/// The file in the state directory that lists the IDs of an unfinished migration, one per line.
const MIGRATED_IDS_FILE: &str = "remote-disks.migrating";

impl Registry {
    /// Copies the records to the store, and unlocks their files.
    pub(in crate::server) fn share(
        &mut self,
        records: SharedRecords,
        clusters: &BTreeMap<MachineId, String>,
    ) -> io::Result<()> {
        let ids_file = self.state_dir.join(MIGRATED_IDS_FILE);
        // The earlier release may have detached disks since the last attempt.
        for id in ignore_not_found(fs::read_to_string(&ids_file))?.unwrap_or_default().lines() {
            let is_attached =
                self.attachments.get(id).is_some_and(|local| clusters.contains_key(&local.record.machine));
            if !is_attached {
                records.blocking_delete(id)?;
            }
        }
        let local_ids: Vec<String> = self.attachments.keys().cloned().collect();
        if local_ids.is_empty() {
            remove_if_exists(&ids_file)?;
        } else {
            AtomicFile::new(&ids_file).durability(Durability::Full).write(local_ids.join("\n"))?;
        }
        for attachment in std::mem::take(&mut self.attachments).into_values() {
            if let Some(cluster) = clusters.get(&attachment.record.machine) {
                let mut record = attachment.record;
                // The imported images may have moved to the shared file system since the record was loaded.
                record.path = self.relative_path(&self.state_dir.join(&record.path));
                if let Some(copy) = copies::image_copy_of(&record.path, Some(cluster)) {
                    copies::copy_image(&self.state_dir.join(&record.path), &self.state_dir.join(copy), u64::MAX)?;
                }
                record.cluster = Some(cluster.clone());
                records.blocking_put(&record)?;
            }
            attachment.export.close();
        }
        self.sharing = Some(Sharing::new(records, local_ids));
        Ok(())
    }

    /// Deletes the state directory's copies of the records in the store.
    pub(in crate::server) fn finish_sharing(&mut self) -> io::Result<()> {
        let Some(sharing) = self.sharing.as_mut().filter(|sharing| !sharing.local_ids.is_empty()) else {
            return Ok(());
        };
        // The list goes first. After a crash, a listed record without a file would count as detached.
        remove_if_exists(&self.state_dir.join(MIGRATED_IDS_FILE))?;
        durable_files::sync(&self.state_dir)?;
        sharing.local_ids.iter().try_for_each(|id| remove_if_exists(&self.records_dir.join(id)))?;
        durable_files::sync(&self.records_dir)?;
        sharing.local_ids.clear();
        Ok(())
    }
}
