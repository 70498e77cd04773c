//! Build records: one file per release, with its source commit and the configuration (plan) that it was built with.
//!
//! The daemon reads these records to restart or roll back a service (target) without depending on the current
//! configuration files.

use super::StoreError;
use crate::build::BuiltRelease;
use crate::config::document::text::Revision;
use cultcache::{File, Options, Record};
use idunn_runtime::{Digest, Name};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The cache is cleared when it reaches this size.
const CACHE_CAPACITY: usize = 256;

/// The key of both records in a release's `.cc` file. The `cultcache` library tells them apart by type.
const RECORD_KEY: &str = "release";

impl Record for BuiltRelease {
    const TYPE: &'static str = "idunn.built_release";
    const SCHEMA: &'static str = "idunn.built_release.v1";
}

/// The fields of a release that `idunn status` shows, readable without parsing the plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The source commit.
    pub revision: Revision,
}

impl Record for Summary {
    const TYPE: &'static str = "idunn.release_summary";
    const SCHEMA: &'static str = "idunn.release_summary.v1";
}

/// The records of built releases that may still be needed.
#[derive(Debug)]
pub struct ReleaseStore {
    root: PathBuf,
    cache: Mutex<HashMap<Digest, Arc<BuiltRelease>>>,
}

impl ReleaseStore {
    /// Creates a handle for the records in the state directory, without opening them.
    pub fn new(state_dir: &Path) -> Self {
        Self { root: state_dir.join("releases"), cache: Mutex::default() }
    }

    /// Stores the record of a release. Records are immutable.
    pub fn put(&self, built: &BuiltRelease) -> Result<(), StoreError> {
        let target = built.plan.target();
        let directory = self.root.join(target.as_str());
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory);
        created.map_err(|source| cultcache::CommitError::Write { path: directory, source })?;
        let file = self.file(target, &built.release);
        let snapshot = file.read()?;
        let mut change = snapshot.change();
        change.put(RECORD_KEY, built)?;
        change.put(RECORD_KEY, &Summary { revision: built.commit.revision.clone() })?;
        file.commit(change)?;
        Ok(())
    }

    /// Returns the record of a release.
    ///
    /// # Errors
    /// Fails if the record is missing or unreadable.
    pub fn get(&self, target: &Name, release: &Digest) -> Result<Arc<BuiltRelease>, StoreError> {
        let cache = || self.cache.lock();
        if let Some(built) = cache().get(release) {
            return Ok(built.clone());
        }
        let built: Option<BuiltRelease> = self.file(target, release).read()?.get(RECORD_KEY)?;
        let built = Arc::new(built.ok_or(StoreError::NoRelease(*release))?);
        let mut cache = cache();
        if cache.len() >= CACHE_CAPACITY {
            cache.clear();
        }
        cache.insert(*release, built.clone());
        Ok(built)
    }

    /// Lists the recorded releases of a target.
    pub fn list(&self, target: &Name) -> io::Result<Vec<Digest>> {
        let entries = match fs::read_dir(self.root.join(target.as_str())) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            result => result?,
        };
        let mut releases = Vec::new();
        for entry in entries {
            let name = entry?.file_name();
            let release = name.to_str().and_then(|name| name.strip_suffix(".cc"));
            releases.extend(release.and_then(|hex| format!("sha256-{hex}").parse::<Digest>().ok()));
        }
        releases.sort();
        Ok(releases)
    }

    /// Returns the summary of a release.
    pub fn summary(&self, target: &Name, release: &Digest) -> Result<Summary, StoreError> {
        let summary = self.file(target, release).read()?.get(RECORD_KEY)?;
        summary.ok_or(StoreError::NoRelease(*release))
    }

    /// Removes a target's records, except those in `needed`.
    pub fn retain(&self, target: &Name, needed: &[Digest]) -> io::Result<()> {
        let entries = match fs::read_dir(self.root.join(target.as_str())) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            result => result?,
        };
        for entry in entries {
            let entry = entry?;
            let name = entry.file_name();
            // Match by prefix, to include each record's lock file and previous version.
            if !needed.iter().any(|release| name.as_encoded_bytes().starts_with(release.hex().as_bytes())) {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    fn file(&self, target: &Name, release: &Digest) -> File {
        File::new(self.root.join(target.as_str()).join(format!("{}.cc", release.hex())), Options::default())
    }
}
