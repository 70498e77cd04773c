//! Compares the records with the state directory.
//!
//! The directory `clusters` is *not mounted* if its ID is not the recorded one and it lacks a recorded file. A directory
//! that has all recorded files is adopted whatever its ID, so a restored, moved or copied one needs no further step.

use super::{DIRECTORY_ID_KEY, Inner, Inventory, blocking, file_names};
use crate::{ClustersDirectory, Kind};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

/// The result of a comparison.
#[derive(Debug, Default)]
pub struct Survey {
    /// Whether the directory `clusters` is the one to which the files were written.
    pub is_mounted: bool,
    /// The number of files that must exist.
    pub required_files: usize,
    /// Those that do not, relative to the state directory.
    pub missing: Vec<String>,
    /// The disk images that are shorter than they once were, relative to the state directory.
    pub truncated: Vec<String>,
    /// The directories that could not be compared, and the causes.
    pub unreadable: Vec<(String, io::Error)>,
}

impl Inventory {
    /// Whether the directory `clusters` is the one to which the recorded files were written.
    pub async fn is_mounted(&self) -> io::Result<bool> {
        let Some(inner) = &self.0 else { return Ok(true) };
        inner.is_mounted().await
    }

    /// Precedes the creation or deletion of a file in `clusters`. In an empty mount point, the mount would later hide a
    /// new file, and bring a deleted one back.
    ///
    /// # Errors
    /// Unless [`Self::is_mounted`]. The message is for tenants.
    pub async fn require_mounted(&self) -> io::Result<()> {
        if self.is_mounted().await? {
            return Ok(());
        }
        Err(io::Error::other(
            "the host's disk for volumes is not mounted; its operator must check the server (CLI: \
                              `doctor`)",
        ))
    }

    /// Looks for every file that must exist. Returns `None` if this inventory records nothing.
    ///
    /// # Errors
    /// If the store fails, or the directory `clusters` cannot be read.
    pub async fn survey(&self) -> io::Result<Option<Survey>> {
        let Some(inner) = &self.0 else { return Ok(None) };
        let mut survey = Survey { is_mounted: inner.is_mounted().await?, ..Survey::default() };
        if let Err(error) = inner.record_indexes().await {
            tracing::warn!(%error, "cannot record the new indexes of images");
        }
        for ((kind, owner), recorded) in inner.records.all().await? {
            let directory = kind.relative_path(&owner);
            let compare = async {
                let required = inner.with_listed(kind, &owner, recorded).await?;
                survey.required_files += required.len();
                if kind == Kind::Volumes {
                    let names = self.truncated_images(&owner).await?;
                    survey.truncated.extend(names.iter().map(|name| format!("{directory}/{name}")));
                }
                inner.find_missing(kind, &owner, required).await
            };
            match compare.await {
                Ok(missing) => survey.missing.extend(missing.iter().map(|name| format!("{directory}/{name}"))),
                Err(error) => survey.unreadable.push((directory, error)),
            }
        }
        Ok(Some(survey))
    }

    /// Removes the records of the missing files, which also adopts the current directory `clusters`, and accepts the lengths
    /// of the truncated ones. Returns their paths.
    pub async fn forget_missing(&self) -> io::Result<Vec<String>> {
        let Some(inner) = &self.0 else { return Ok(Vec::new()) };
        let mut forgotten = Vec::new();
        for ((kind, owner), recorded) in inner.records.all().await? {
            for name in inner.find_missing(kind, &owner, recorded).await? {
                inner.records.remove(kind, &owner, &name).await?;
                forgotten.push(format!("{}/{name}", kind.relative_path(&owner)));
            }
            if kind == Kind::Volumes {
                for (record, length) in inner.compare_lengths(&owner).await? {
                    inner.records.set_length(&owner, &record, length).await?;
                    forgotten.push(format!("{}/{}", kind.relative_path(&owner), record.name));
                }
            }
        }
        inner.is_mounted().await?;
        Ok(forgotten)
    }
}

impl Inner {
    pub(super) async fn is_mounted(&self) -> io::Result<bool> {
        let directory = ClustersDirectory::new(&self.state_dir);
        if let Some(recorded_id) = self.records.get(DIRECTORY_ID_KEY).await? {
            let directory = directory.clone();
            if blocking(move || directory.id()).await? == Some(recorded_id) {
                return Ok(true);
            }
            if self.lacks_file_in_clusters().await? {
                return Ok(false);
            }
        }
        // A full disk must not prevent the deletion of a volume. The next call tries again.
        if let Err(error) = self.adopt(directory).await {
            tracing::warn!(%error, "cannot record the ID of the directory `clusters`");
        }
        Ok(true)
    }

    async fn adopt(&self, directory: ClustersDirectory) -> io::Result<()> {
        let id = blocking(move || directory.path().is_dir().then(|| directory.ensure_id()).transpose()).await?;
        let Some(id) = id else { return Ok(()) };
        self.records.put(DIRECTORY_ID_KEY, &id).await
    }

    async fn lacks_file_in_clusters(&self) -> io::Result<bool> {
        for ((kind, owner), recorded) in self.records.all().await? {
            if kind.declaration().owner.parent() != ClustersDirectory::NAME {
                continue;
            }
            let absent = self.find_absent(kind, &owner, recorded).await?;
            if !absent.is_empty() && !self.required(kind, &owner).await?.is_disjoint(&absent) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn find_missing(&self, kind: Kind, owner: &str, required: BTreeSet<String>) -> io::Result<Vec<String>> {
        let absent = self.find_absent(kind, owner, required).await?;
        self.confirm_missing(kind, owner, absent).await
    }

    async fn find_absent(&self, kind: Kind, owner: &str, names: BTreeSet<String>) -> io::Result<BTreeSet<String>> {
        let directory = kind.path(&self.state_dir, owner);
        blocking(move || absent_files(&directory, names)).await
    }
}

/// Returns those of `names` that are not in `directory`. It reads each subdirectory once, because a registry can have
/// thousands of blobs.
fn absent_files(directory: &Path, names: BTreeSet<String>) -> io::Result<BTreeSet<String>> {
    let mut listings = BTreeMap::new();
    let mut absent = BTreeSet::new();
    for name in names {
        let (parent, file_name) = name.rsplit_once('/').unwrap_or(("", &name));
        let listing = match listings.entry(parent.to_owned()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(file_names(&directory.join(parent))?),
        };
        // A listing can lack a file that is being replaced.
        if !listing.contains(file_name) && !directory.join(&name).is_file() {
            absent.insert(name);
        }
    }
    Ok(absent)
}
