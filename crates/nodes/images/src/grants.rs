//! Records the images that each cluster has pulled, which proves that the cluster has access to them.
//!
//! All tenants' clusters share the host's image cache. The image service gives a cached image to a node only if the
//! node's cluster has such a record, called a *grant*, so that one tenant cannot use another's private image.
//!
//! A grant is the file `<cluster>/images/<hash of the name>`. It holds the `name@digest` that the name resolved to.

use std::fs;
use std::io;
use std::path::PathBuf;

use oci::Digest;

use crate::store::files;

/// The oldest grants beyond this number are dropped, and their names are resolved again on their next use.
const MAX_GRANTS: usize = 2048;

/// The grants of one cluster. Every method blocks.
pub(crate) struct Grants {
    pub(crate) directory: PathBuf,
}

impl Grants {
    /// Returns the `name@digest` that `name` resolved to when this cluster last pulled it.
    pub(crate) fn get(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.path(name)).ok()
    }

    /// Records that `name` resolved to `repo_digest`. The cluster can then request the image by either string.
    pub(crate) fn insert(&self, name: &str, repo_digest: &str) -> io::Result<()> {
        for name in [repo_digest, name] {
            if self.get(name).as_deref() != Some(repo_digest) {
                files::replace_atomically(&self.path(name), repo_digest.as_bytes())?;
            }
        }
        let mut grants = files::list(&self.directory)?;
        grants.sort();
        grants.iter().rev().skip(MAX_GRANTS).try_for_each(|grant| files::remove_unless_pinned(&grant.path))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(Digest::of(name.as_bytes()).hex())
    }
}
