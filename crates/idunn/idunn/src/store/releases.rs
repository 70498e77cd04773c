//! What was built: one file for each release, with its plan and everything that it was made from.

use super::StoreError;
use crate::build::Built;
use crate::document::text::Revision;
use cultcache::{File, Options, Record};
use idunn_runtime::{Digest, Name};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

/// Releases that are kept in memory; when there are more, they are read again.
const MOST_KNOWN: usize = 256;

const KEY: &str = "release";

impl Record for Built {
    const TYPE: &'static str = "idunn.built_release";
    const SCHEMA: &'static str = "idunn.built_release.v1";
}

/// What people want to know of a release, without its plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The commit that it was made from.
    pub revision: Revision,
}

impl Record for Summary {
    const TYPE: &'static str = "idunn.release_summary";
    const SCHEMA: &'static str = "idunn.release_summary.v1";
}

/// The releases that were built and may still be needed.
#[derive(Debug)]
pub struct Releases {
    root: PathBuf,
    known: Mutex<HashMap<Digest, Arc<Built>>>,
}

impl Releases {
    /// Those in Idunn's state directory. Nothing is opened.
    #[must_use]
    pub fn new(state: &Path) -> Self {
        Self { root: state.join("releases"), known: Mutex::default() }
    }

    /// Remembers a release. What is remembered never changes.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn put(&self, built: &Built) -> Result<(), StoreError> {
        let target = built.plan.target();
        let directory = self.root.join(target.as_str());
        let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory);
        made.map_err(|source| cultcache::CommitError::Write { path: directory, source })?;
        let file = self.file(target, &built.release);
        let snapshot = file.read()?;
        let mut change = snapshot.change();
        change.put(KEY, built)?;
        change.put(KEY, &Summary { revision: built.facts.revision.clone() })?;
        file.commit(change)?;
        Ok(())
    }

    /// What a release of a target was made from.
    ///
    /// # Errors
    /// When that is not known or cannot be read.
    pub fn get(&self, target: &Name, release: &Digest) -> Result<Arc<Built>, StoreError> {
        let known = || self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(built) = known().get(release) {
            return Ok(built.clone());
        }
        let built: Option<Built> = self.file(target, release).read()?.get(KEY)?;
        let built = Arc::new(built.ok_or(StoreError::NoRelease(*release))?);
        let mut known = known();
        if known.len() >= MOST_KNOWN {
            known.clear();
        }
        known.insert(*release, built.clone());
        Ok(built)
    }

    /// Every release of a target that is remembered.
    ///
    /// # Errors
    /// When they cannot be listed.
    pub fn list(&self, target: &Name) -> io::Result<Vec<Digest>> {
        let entries = match fs::read_dir(self.root.join(target.as_str())) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            result => result?,
        };
        let mut found = Vec::new();
        for entry in entries {
            let name = entry?.file_name();
            let release = name.to_str().and_then(|name| name.strip_suffix(".cc"));
            found.extend(release.and_then(|hex| format!("sha256-{hex}").parse::<Digest>().ok()));
        }
        found.sort();
        Ok(found)
    }

    /// The little that people want to know of a release.
    ///
    /// # Errors
    /// As [`Releases::get`].
    pub fn summary(&self, target: &Name, release: &Digest) -> Result<Summary, StoreError> {
        let summary = self.file(target, release).read()?.get(KEY)?;
        summary.ok_or(StoreError::NoRelease(*release))
    }

    /// Forgets all releases of a target but these.
    ///
    /// # Errors
    /// When something cannot be removed.
    pub fn keep(&self, target: &Name, needed: &[Digest]) -> io::Result<()> {
        let entries = match fs::read_dir(self.root.join(target.as_str())) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            result => result?,
        };
        for entry in entries {
            let entry = entry?;
            let name = entry.file_name();
            // Beside each file are its lock and the generation before.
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
