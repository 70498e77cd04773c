//! Finds the disk images that are shorter than they once were. An image only grows, so such a one has lost data.
//!
//! A length is recorded only if the record has not changed since before the image was measured. A restore in place
//! replaces the records after the images, so the length of a replaced image never applies to its successor.

use super::records::{ImageRecord, NO_LENGTH};
use super::{Inner, Inventory, blocking};
use crate::Kind;
use std::fs::File;
use std::io;
use store::{Condition, Op, Store, Txn};

/// Returns the value that a restore gives to a store key instead of the saved one. A moment can have an image as it was
/// before it grew, so [`record_restored_length`] sets the length.
pub fn restored_value(key: &[u8]) -> Option<&'static str> {
    let (kind, ..) = Kind::parse(str::from_utf8(key).ok()?.strip_prefix(super::records::PREFIX)?)?;
    (kind == Kind::Volumes).then_some(NO_LENGTH)
}

/// Records the length of a restored file, if it is a disk image that has a record. `path` is relative to the state
/// directory.
pub async fn record_restored_length(store: &dyn Store, path: &str, length: u64) -> io::Result<()> {
    // An earlier release has backed up empty images, which must still count as truncated.
    if length == 0 || !matches!(Kind::parse(path), Some((Kind::Volumes, ..))) {
        return Ok(());
    }
    let key = format!("{}{path}", super::records::PREFIX);
    let conditions = vec![(key.clone().into(), Condition::Present)];
    let ops = vec![Op::Put { key: key.into(), value: length.to_string().into() }];
    store.commit(Txn { conditions, ops }).await.map(drop).map_err(io::Error::other)
}

impl Inventory {
    /// Returns the file names of a cluster's disk images that are truncated, and records the lengths of the others.
    pub async fn truncated_images(&self, cluster: &str) -> io::Result<Vec<String>> {
        let Some(inner) = &self.0 else { return Ok(Vec::new()) };
        Ok(inner.compare_lengths(cluster).await?.into_iter().map(|(record, _)| record.name).collect())
    }
}

impl Inner {
    /// Returns the truncated images with their present lengths, and records the lengths of the others.
    pub(super) async fn compare_lengths(&self, cluster: &str) -> io::Result<Vec<(ImageRecord, u64)>> {
        let records = self.records.images(cluster).await?;
        let directory = Kind::Volumes.path(&self.state_dir, cluster);
        // Opening a file makes NFS fetch its attributes. Other checks report a file that cannot be opened.
        let measure = move |record: ImageRecord| {
            let metadata = File::open(directory.join(&record.name)).and_then(|file| file.metadata()).ok()?;
            Some((record, metadata.len()))
        };
        let measured: Vec<_> = blocking(move || Ok(records.into_iter().filter_map(measure).collect())).await?;
        let mut truncated = Vec::new();
        for (record, length) in measured {
            // No image is empty when it is created.
            if length < record.length.unwrap_or(1) {
                truncated.push((record, length));
            } else if record.length != Some(length)
                && let Err(error) = self.records.set_length(cluster, &record, length).await
            {
                // A full disk must not prevent a backup.
                tracing::warn!(cluster, %error, "cannot record the length of a volume's image");
            }
        }
        if !truncated.is_empty() {
            let current = self.records.images(cluster).await?;
            truncated.retain(|(record, _)| current.contains(record));
        }
        Ok(truncated)
    }
}
