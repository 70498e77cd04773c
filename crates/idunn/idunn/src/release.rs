//! Releases: sealed by what they hold, installed whole and read-only, and removed when nobody needs them.

mod content;
#[cfg(test)]
mod tests;

use crate::declaration::Artifact;
use crate::disk::Room;
use crate::document::text::{LeafName, Revision};
use crate::replace::replace_file;
pub(crate) use content::digest;
pub use content::{MANIFEST, remove};
use idunn_runtime::{Digest, Name};
use serde::{Deserialize, Serialize};
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// What a release is. The digest of its text is the release's id, so the id vouches for every byte in it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// The form of this text.
    pub schema: ManifestSchema,
    /// The transaction that made it. Each makes a release of its own.
    pub transaction: Name,
    /// What it is a release of.
    pub target: Name,
    /// The plan it was made by.
    pub plan: Digest,
    /// The commit it was made from.
    pub revision: Revision,
    /// What was fetched for it, by the names in the recipe.
    pub inputs: Vec<(Name, Digest)>,
    /// What it consists of.
    pub artifacts: Vec<Sealed>,
}

/// Which version of the manifest's form this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ManifestSchema {
    /// The first.
    #[serde(rename = "idunn.sealed_release.v1")]
    V1,
}

/// An artifact of a release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sealed {
    /// Its name in the recipe.
    pub id: Name,
    /// Its name in the release.
    pub destination: LeafName,
    /// Of a file, the SHA-256 of its content; of a tree, that of the list of its files.
    pub digest: Digest,
}

/// A release cannot be sealed, installed or removed.
#[derive(Debug, thiserror::Error)]
pub enum ReleaseError {
    /// An artifact is missing, or not what it should be.
    #[error("artifact {artifact}: {problem}")]
    Artifact {
        /// Its name.
        artifact: String,
        /// What is wrong.
        problem: String,
    },
    /// There is no such release, or it is not what was sealed.
    #[error("release {0} is not there, or no longer what was sealed")]
    Unsound(Digest),
    /// The file system refused.
    #[error("cannot {doing}")]
    Io {
        /// What failed.
        doing: String,
        /// Why.
        source: io::Error,
    },
}

impl ReleaseError {
    fn io(doing: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        |source| Self::Io { doing: doing.into(), source }
    }
}

/// Copies an artifact out of the tree that was built, into a release that is being made.
///
/// # Errors
/// When it is not there, leads outside of the tree, holds anything but files, or is not what the recipe expects.
pub(crate) fn collect(artifact: &Artifact, tree: &Path, release: &Path, room: &Room) -> Result<Sealed, ReleaseError> {
    let wrong = |problem: String| ReleaseError::Artifact { artifact: artifact.id.to_string(), problem };
    let source =
        match tree.canonicalize().and_then(|tree| Ok((tree.join(artifact.source.as_str()).canonicalize()?, tree))) {
            Ok((source, tree)) if source.starts_with(&tree) => source,
            Ok(_) => return Err(wrong(format!("{} is a link that leads out of the source", artifact.source))),
            Err(error) => return Err(wrong(format!("{}: {error}", artifact.source))),
        };
    let destination = release.join(artifact.destination.as_str());
    let copied = content::copy(&source, &destination, artifact.executable, room);
    let digest = copied.map_err(|error| wrong(format!("{}: {error}", artifact.source)))?;
    let expected = artifact.expected_sha256.as_ref().map(|expected| expected.digest());
    if let Some(expected) = expected.filter(|expected| *expected != digest) {
        return Err(wrong(format!("it has the digest {digest}, and the recipe expects {expected}")));
    }
    Ok(Sealed { id: artifact.id.clone(), destination: artifact.destination.clone(), digest })
}

/// Writes the manifest into a release whose artifacts are all there, and gives the release its id. It is then on disk.
///
/// # Errors
/// When it cannot be written.
pub fn seal(release: &Path, manifest: &Manifest) -> Result<Digest, ReleaseError> {
    let text = serde_json::to_vec_pretty(manifest).expect("a manifest is JSON");
    let write = || {
        content::sync(release)?;
        replace_file(&release.join(MANIFEST), 0o600, &text)
    };
    write().map_err(ReleaseError::io(format!("seal the release in {}", release.display())))?;
    Ok(Digest::of(text))
}

/// The installed releases of one target, each in a directory named by its id's digits.
#[derive(Clone, Debug)]
pub struct Releases {
    root: PathBuf,
}

impl Releases {
    /// Those below `root`, which this makes.
    ///
    /// # Errors
    /// When the directory cannot be made.
    pub fn open(root: &Path) -> io::Result<Self> {
        fs::create_dir_all(root)?;
        Ok(Self { root: root.to_owned() })
    }

    /// Where a release is, or would be.
    #[must_use]
    pub fn path(&self, release: &Digest) -> PathBuf {
        self.root.join(release.hex())
    }

    /// Installs the sealed release in `sealed`, or finds it installed. It is there whole or not at all, whenever this is
    /// interrupted; the same call again finishes it.
    ///
    /// # Errors
    /// When `sealed` is not that release, or cannot be copied.
    pub fn install(&self, release: &Digest, sealed: &Path) -> Result<(), ReleaseError> {
        if self.path(release).exists() {
            return self.verify(release).map(drop);
        }
        let staged = self.root.join(format!(".{}", release.hex()));
        let copy = || {
            content::remove(&staged)?;
            content::copy(sealed, &staged, false, &Room::any())
        };
        let failed = || ReleaseError::io(format!("install release {release} in {}", self.root.display()));
        let result = copy().map_err(failed()).and_then(|_| {
            content::verify(&staged, release).ok_or(ReleaseError::Unsound(*release))?;
            let publish = || {
                content::sync(&staged)?;
                fs::set_permissions(&staged, Permissions::from_mode(0o555))?;
                fs::rename(&staged, self.path(release))?;
                File::open(&self.root)?.sync_all()
            };
            publish().map_err(failed())
        });
        result.inspect_err(|_| _ = content::remove(&staged))
    }

    /// What a release is, when every byte of it still is what was sealed.
    ///
    /// # Errors
    /// When it is not, or the release is not there.
    pub fn verify(&self, release: &Digest) -> Result<Manifest, ReleaseError> {
        content::verify(&self.path(release), release).ok_or(ReleaseError::Unsound(*release))
    }

    /// The installed releases, newest first.
    ///
    /// # Errors
    /// When they cannot be listed.
    pub fn list(&self) -> io::Result<Vec<Digest>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.root)? {
            let entry = entry?;
            let id = entry.file_name().to_str().and_then(|name| format!("sha256-{name}").parse::<Digest>().ok());
            if let Some(id) = id {
                // Carrying a file beside the artifacts changes the directory's own time, but not the manifest's.
                let sealed = entry.path().join(MANIFEST).metadata().and_then(|metadata| metadata.modified());
                found.push((sealed.unwrap_or(std::time::UNIX_EPOCH), id));
            }
        }
        found.sort_by(|one, other| other.cmp(one));
        Ok(found.into_iter().map(|(_, id)| id).collect())
    }

    /// Removes a release. The caller knows that nothing uses it. One that is gone is a success.
    ///
    /// # Errors
    /// When it cannot be removed.
    pub fn prune(&self, release: &Digest) -> Result<(), ReleaseError> {
        // Under another name first, so that no half of it is ever taken for the whole.
        let doomed = self.root.join(format!(".{}", release.hex()));
        let remove = || {
            match fs::rename(self.path(release), &doomed) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    content::remove(&doomed)?;
                    fs::rename(self.path(release), &doomed)?;
                }
                _ => {}
            }
            content::remove(&doomed)
        };
        remove().map_err(ReleaseError::io(format!("remove release {release}")))
    }

    /// Removes what interrupted installations and removals left. Not to be called while one goes on.
    ///
    /// # Errors
    /// When something cannot be removed.
    pub fn sweep(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.root)? {
            let entry = entry?;
            let ours = |name: &str| name.len() == 65 && name.starts_with('.');
            if entry.file_name().to_str().is_some_and(ours) {
                content::remove(&entry.path())?;
            }
        }
        Ok(())
    }
}
