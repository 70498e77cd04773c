//! Fetches repositories, selects and verifies the commit to deploy, and unpacks its tree.
//!
//! The rules come from the binding, the operator's configuration of a service or site (target). It names the one branch
//! that may be deployed (`admitted_ref`), the oldest acceptable commit, and optionally the keys that must sign release
//! tags (the release authority). The recipe is the file of build instructions in the commit.

mod git;
pub(crate) mod lfs;
mod signature;
mod ssh;
#[cfg(test)]
mod tests;
mod tree;

use crate::config::binding::{Repository, Selection};
use crate::config::document::text::{Origin, RelativePath, Revision};
use crate::system::command::Deadline;
use git::Git;
use idunn_runtime::{Digest, Name};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

/// The repository mirrors of all targets. Each belongs to the user that Git runs as.
#[derive(Clone, Debug)]
pub struct Sources {
    root: PathBuf,
}

/// The selected commit and the evidence for selecting it. It identifies the source exactly.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceCommit {
    /// The commit.
    pub revision: Revision,
    /// Its tree.
    pub tree: Revision,
    /// The blob ID of the recipe.
    pub recipe: Revision,
    /// The head of the configured branch. The commit is on that branch, and descends from the minimum revision.
    pub head: Revision,
    /// The signed release tag, for the selection `signed-release`.
    pub release: Option<String>,
    /// The commits of its submodules, by path: exactly those that the binding names.
    pub gitlinks: Vec<(RelativePath, Revision)>,
}

/// An error from fetching or verifying the source.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// The repository does not satisfy the binding.
    #[error("{0}")]
    Refused(String),
    /// Git failed.
    #[error("git {verb} failed for {origin}: {complaint}")]
    Git {
        /// The Git subcommand.
        verb: String,
        /// The repository's origin.
        origin: String,
        /// Git's error output.
        complaint: String,
    },
    /// A local I/O error, a timeout or a cancellation.
    #[error("{doing}")]
    Io {
        /// The operation that failed.
        doing: String,
        /// The underlying error.
        source: io::Error,
    },
}

impl SourceError {
    fn io(operation: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        |source| Self::Io { doing: operation.into(), source }
    }
}

/// Returns the paths of a target's mirrors below `root`.
pub(crate) fn mirrors(root: &Path, target: &Name, repository: &Repository) -> Vec<PathBuf> {
    let origins = std::iter::once(&repository.origin).chain(repository.gitlinks.values().map(|link| &link.origin));
    origins.map(|origin| mirror_path(root, target, repository, origin)).collect()
}

/// Returns the path of a mirror. It depends on the origin and the user, so that a mirror never holds objects that its
/// user could not fetch. The length of a revision distinguishes SHA-1 from SHA-256 repositories.
fn mirror_path(root: &Path, target: &Name, repository: &Repository, origin: &Origin) -> PathBuf {
    let key = format!("{target}\0{origin}\0{}\0{}", repository.user, repository.minimum_revision.as_str().len());
    root.join(format!("{}.git", &Digest::of(key).hex()[..32]))
}

impl Sources {
    /// Opens the mirror directory `root`, creating it if necessary.
    pub fn open(root: &Path) -> io::Result<Self> {
        git::prepare(root)?;
        Ok(Self { root: root.to_owned() })
    }

    /// Fetches the repository, then selects and verifies a commit according to the binding. Also returns its recipe.
    ///
    /// # Errors
    /// Fails if the fetch fails or the commit violates the binding's rules.
    pub fn select(
        &self,
        target: &Name,
        repository: &Repository,
        deadline: &Deadline,
    ) -> Result<(SourceCommit, Vec<u8>), SourceError> {
        let git = self.open_mirror(target, repository, &repository.origin, deadline)?;
        let needs_signature = repository.selection == Selection::SignedRelease;
        git.fetch_branch(&repository.admitted_ref, needs_signature.then_some(&repository.release_tags))?;
        let head = git.head()?;
        let (revision, release_tag) = match (repository.selection, &repository.pinned_revision) {
            (Selection::PinnedObject, Some(revision)) => (revision.clone(), None),
            (Selection::SignedRelease, _) => {
                let signers = repository.release_authority_store.as_ref();
                let signers =
                    signers.ok_or_else(|| SourceError::Refused("the binding names no release authority".into()))?;
                let (revision, tag) = git.signed_release(signers.as_path())?;
                (revision, Some(tag))
            }
            _ => (head.clone(), None),
        };
        let (minimum, branch) = (&repository.minimum_revision, &repository.admitted_ref);
        if !git.is_ancestor(&revision, &head)? {
            return Err(SourceError::Refused(format!("commit {revision} is not on {branch} of {}", repository.origin)));
        }
        if !git.is_ancestor(minimum, &revision)? {
            return Err(SourceError::Refused(format!(
                "commit {revision} does not descend from the minimum revision {minimum}"
            )));
        }
        let path = &repository.recipe_path;
        let recipe_id = git.blob_id_at(&revision, path)?;
        let recipe = git.read_blob(&recipe_id)?;
        let gitlinks = git.gitlinks(&revision)?;
        let expected: Vec<&RelativePath> = repository.gitlinks.keys().collect();
        if gitlinks.iter().map(|(path, _)| path).ne(expected) {
            let actual: Vec<&str> = gitlinks.iter().map(|(path, _)| path.as_str()).collect();
            let message = format!(
                "commit {revision} has the submodules [{}], not those that the binding names",
                actual.join(", ")
            );
            return Err(SourceError::Refused(message));
        }
        let tree = git.tree(&revision)?;
        Ok((SourceCommit { revision, tree, recipe: recipe_id, head, release: release_tag, gitlinks }, recipe))
    }

    /// Unpacks the commit into the new directory `destination`, and verifies each file against its object ID.
    /// The user that Git runs as owns none of the files.
    ///
    /// # Errors
    /// Fails if the source cannot be fetched or written, is too large, or is corrupt.
    pub(crate) fn materialize(
        &self,
        target: &Name,
        repository: &Repository,
        commit: &SourceCommit,
        destination: &Path,
        deadline: &Deadline,
    ) -> Result<(), SourceError> {
        let git = self.open_mirror(target, repository, &repository.origin, deadline)?;
        if !git.has_commit(&commit.revision)? {
            git.fetch_commit(&commit.revision)?;
        }
        let mut remaining_bytes = u64::from(repository.maximum_mebibytes) << 20;
        let origins: BTreeMap<&RelativePath, &Origin> =
            repository.gitlinks.iter().map(|(path, link)| (path, &link.origin)).collect();
        let mut unpack = |git: &Git<'_>, revision: &Revision, destination: &Path| {
            tree::write(git, revision, destination, &mut remaining_bytes)?;
            if repository.lfs { lfs::resolve(git, revision, destination, &mut remaining_bytes) } else { Ok(()) }
        };
        unpack(&git, &commit.revision, destination)?;
        for (path, revision) in &commit.gitlinks {
            let origin = origins
                .get(path)
                .ok_or_else(|| SourceError::Refused(format!("the binding has no submodule {path}")))?;
            let git = self.open_mirror(target, repository, origin, deadline)?;
            if !git.has_commit(revision)? {
                git.fetch_commit(revision)?;
            }
            if !git.gitlinks(revision)?.is_empty() {
                return Err(SourceError::Refused(format!("the submodule {path} has submodules itself")));
            }
            unpack(&git, revision, &destination.join(path.as_str()))?;
        }
        Ok(())
    }

    /// Reads small files of a commit that has been fetched. A missing file is empty.
    pub(crate) fn read_files(
        &self,
        target: &Name,
        repository: &Repository,
        commit: &Revision,
        paths: &[RelativePath],
        deadline: &Deadline,
    ) -> Result<Vec<Vec<u8>>, SourceError> {
        let git = self.open_mirror(target, repository, &repository.origin, deadline)?;
        let read = |path: &RelativePath| match git.blob_id_at(commit, path) {
            Ok(id) => git.read_blob(&id),
            Err(SourceError::Refused(_)) => Ok(Vec::new()),
            Err(error) => Err(error),
        };
        paths.iter().map(read).collect()
    }

    fn open_mirror<'a>(
        &self,
        target: &Name,
        repository: &'a Repository,
        origin: &'a Origin,
        deadline: &Deadline,
    ) -> Result<Git<'a>, SourceError> {
        let mirror = mirror_path(&self.root, target, repository, origin);
        Git::open(&self.root, mirror, repository, origin, deadline.clone())
    }
}
