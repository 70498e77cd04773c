//! Source: which commit is deployed, proved from the repository itself, and its tree, copied and verified.

mod git;
pub(crate) mod lfs;
mod signature;
mod ssh;
#[cfg(test)]
mod tests;
mod tree;

use crate::binding::{Repository, Selection};
use crate::command::Bounds;
use crate::document::text::{Origin, RelativePath, Revision};
use git::Git;
use idunn_runtime::{Digest, Name};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

/// The repositories of all targets, each a mirror that belongs to the user that Git runs as.
#[derive(Clone, Debug)]
pub struct Sources {
    root: PathBuf,
}

/// What was selected, and what proves it. Recorded, it names the same source for ever.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Facts {
    /// The commit.
    pub revision: Revision,
    /// Its tree.
    pub tree: Revision,
    /// The recipe's file in it.
    pub recipe: Revision,
    /// What the admitted branch pointed to. The commit is on that branch, and descends from the minimum revision.
    pub head: Revision,
    /// The signed tag that released it, when signatures decide.
    pub release: Option<String>,
    /// The commits of its submodules, by path: exactly those that the binding names.
    pub gitlinks: Vec<(RelativePath, Revision)>,
}

/// The source cannot be had, or is not admitted.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// The repository does not have what the binding demands.
    #[error("{0}")]
    Refused(String),
    /// Git failed.
    #[error("git {verb} failed for {origin}: {complaint}")]
    Git {
        /// What it was to do.
        verb: String,
        /// Where the repository comes from.
        origin: String,
        /// What it said.
        complaint: String,
    },
    /// Something failed on this host, or took too long, or was cancelled.
    #[error("{doing}")]
    Io {
        /// What failed.
        doing: String,
        /// Why.
        source: io::Error,
    },
}

impl SourceError {
    fn io(doing: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        |source| Self::Io { doing: doing.into(), source }
    }
}

/// Where the mirrors of a target are, below the directory of all.
#[must_use]
pub fn mirrors(root: &Path, target: &Name, repository: &Repository) -> Vec<PathBuf> {
    let origins = std::iter::once(&repository.origin).chain(repository.gitlinks.values().map(|link| &link.origin));
    origins.map(|origin| mirror(root, target, repository, origin)).collect()
}

/// Another origin or another user gets another mirror, so that none inherits what it could not have fetched.
fn mirror(root: &Path, target: &Name, repository: &Repository, origin: &Origin) -> PathBuf {
    let key = format!("{target}\0{origin}\0{}\0{}", repository.user, repository.minimum_revision.as_str().len());
    root.join(format!("{}.git", &Digest::of(key).hex()[..32]))
}

impl Sources {
    /// Keeps mirrors below `root`, which this makes.
    ///
    /// # Errors
    /// When the directory cannot be made.
    pub fn open(root: &Path) -> io::Result<Self> {
        git::prepare(root)?;
        Ok(Self { root: root.to_owned() })
    }

    /// Fetches, selects the commit as the binding says, and proves that it is admitted. Also returns the recipe.
    ///
    /// # Errors
    /// When it cannot be fetched or is not admitted.
    pub fn select(
        &self,
        target: &Name,
        repository: &Repository,
        bounds: &Bounds,
    ) -> Result<(Facts, Vec<u8>), SourceError> {
        let git = self.git(target, repository, &repository.origin, bounds)?;
        let signed = repository.selection == Selection::SignedRelease;
        git.fetch_admitted(&repository.admitted_ref, signed.then_some(&repository.release_tags))?;
        let head = git.head()?;
        let (revision, release) = match (repository.selection, &repository.pinned_revision) {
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
        let (least, branch) = (&repository.minimum_revision, &repository.admitted_ref);
        if !git.descends(&revision, &head)? {
            return Err(SourceError::Refused(format!("commit {revision} is not on {branch} of {}", repository.origin)));
        }
        if !git.descends(least, &revision)? {
            return Err(SourceError::Refused(format!(
                "commit {revision} does not descend from the minimum revision {least}"
            )));
        }
        let path = &repository.recipe_path;
        let recipe = git.blob_at(&revision, path)?;
        let bytes = git.blob(&recipe)?;
        let gitlinks = git.gitlinks(&revision)?;
        let expected: Vec<&RelativePath> = repository.gitlinks.keys().collect();
        if gitlinks.iter().map(|(path, _)| path).ne(expected) {
            let found: Vec<&str> = gitlinks.iter().map(|(path, _)| path.as_str()).collect();
            let message = format!(
                "commit {revision} has the submodules [{}], not those that the binding names",
                found.join(", ")
            );
            return Err(SourceError::Refused(message));
        }
        let tree = git.tree(&revision)?;
        Ok((Facts { revision, tree, recipe, head, release, gitlinks }, bytes))
    }

    /// Writes the selected source into the new directory `into`, byte for byte as it was committed, and verifies every
    /// file by its id. Nothing in it belongs to the user that Git runs as.
    ///
    /// # Errors
    /// When it cannot be fetched or written, is too large, or is not what it claims to be.
    pub fn materialize(
        &self,
        target: &Name,
        repository: &Repository,
        facts: &Facts,
        into: &Path,
        bounds: &Bounds,
    ) -> Result<(), SourceError> {
        let git = self.git(target, repository, &repository.origin, bounds)?;
        if !git.has(&facts.revision)? {
            git.fetch_commit(&facts.revision)?;
        }
        let mut room = u64::from(repository.maximum_mebibytes) << 20;
        let origins: BTreeMap<&RelativePath, &Origin> =
            repository.gitlinks.iter().map(|(path, link)| (path, &link.origin)).collect();
        let mut write = |git: &Git<'_>, revision: &Revision, into: &Path| {
            tree::write(git, revision, into, &mut room)?;
            if repository.lfs { lfs::resolve(git, revision, into, &mut room) } else { Ok(()) }
        };
        write(&git, &facts.revision, into)?;
        for (path, revision) in &facts.gitlinks {
            let origin = origins
                .get(path)
                .ok_or_else(|| SourceError::Refused(format!("the binding has no submodule {path}")))?;
            let git = self.git(target, repository, origin, bounds)?;
            if !git.has(revision)? {
                git.fetch_commit(revision)?;
            }
            if !git.gitlinks(revision)?.is_empty() {
                return Err(SourceError::Refused(format!("the submodule {path} has submodules itself")));
            }
            write(&git, revision, &into.join(path.as_str()))?;
        }
        Ok(())
    }

    fn git<'a>(
        &self,
        target: &Name,
        repository: &'a Repository,
        origin: &'a Origin,
        bounds: &Bounds,
    ) -> Result<Git<'a>, SourceError> {
        let mirror = mirror(&self.root, target, repository, origin);
        Git::open(&self.root, mirror, repository, origin, bounds.clone())
    }
}
