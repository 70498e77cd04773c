//! Assembles, installs, verifies and removes releases. A release is the build output of a service or site (a target).
//!
//! A build copies the artifacts that the repository's build instructions (recipe) list into a directory, and writes a
//! manifest with their digests. The manifest's own digest is the release's ID. The daemon then installs the directory
//! atomically and read-only.

mod content;
pub mod instance;
pub(crate) mod link;
pub(crate) mod reuse;
pub(crate) mod secret_copies;
pub(crate) mod secrets;
#[cfg(test)]
mod tests;

use crate::config::document::text::{LeafName, Revision};
use crate::config::recipe::Artifact;
use crate::system::disk::WriteBudget;
use crate::util::atomic_file::replace_file;
pub(crate) use content::MANIFEST;
pub(crate) use content::digest;
pub use content::remove;
use idunn_runtime::{Digest, Name};
use serde::{Deserialize, Serialize};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// Describes a release. The digest of the manifest is the release ID, so the ID covers every artifact.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// The format version.
    pub schema: ManifestSchema,
    /// The ID of the deployment that built the release. It makes each build's ID unique.
    pub transaction: Name,
    /// The name of the target.
    pub target: Name,
    /// The digest of the configuration that the release was built with.
    pub plan: Digest,
    /// The source commit.
    pub revision: Revision,
    /// The digest of each file that was downloaded for the build, by ID.
    pub inputs: Vec<(Name, Digest)>,
    /// The artifacts.
    pub artifacts: Vec<ManifestArtifact>,
}

/// The version of the manifest format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ManifestSchema {
    /// Version 1.
    #[serde(rename = "idunn.sealed_release.v1")]
    V1,
}

/// An artifact of a release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ManifestArtifact {
    /// Its name in the recipe.
    pub id: Name,
    /// Its name in the release.
    pub destination: LeafName,
    /// The SHA-256 of a file's content, or of a directory's file listing.
    pub digest: Digest,
}

/// A release cannot be assembled, installed or removed.
#[derive(Debug, thiserror::Error)]
pub enum ReleaseError {
    /// An artifact is missing or invalid.
    #[error("artifact {artifact}: {problem}")]
    Artifact {
        /// The ID of the artifact.
        artifact: String,
        /// The description of the problem.
        problem: String,
    },
    /// The release is missing or does not match its ID.
    #[error("release {0} is missing or was modified")]
    Unsound(Digest),
    /// A file system operation failed.
    #[error("cannot {doing}")]
    Io {
        /// The operation.
        doing: String,
        /// The underlying error.
        source: io::Error,
    },
}

impl ReleaseError {
    fn io(operation: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        |source| Self::Io { doing: operation.into(), source }
    }
}

/// Copies an artifact from the build tree into the release directory.
///
/// # Errors
/// Fails if the artifact is missing, links outside the tree, contains special files, or has an unexpected digest.
pub(crate) fn collect(
    artifact: &Artifact,
    tree: &Path,
    release_dir: &Path,
    budget: &WriteBudget,
) -> Result<ManifestArtifact, ReleaseError> {
    let invalid = |problem: String| ReleaseError::Artifact { artifact: artifact.id.to_string(), problem };
    let resolve = |path: &Path| path.canonicalize().map_err(|error| invalid(format!("{}: {error}", artifact.source)));
    let tree = resolve(tree)?;
    let source = resolve(&tree.join(artifact.source.as_str()))?;
    if !source.starts_with(&tree) {
        return Err(invalid(format!("{} is a symlink that points outside the source", artifact.source)));
    }
    let destination = release_dir.join(artifact.destination.as_str());
    let copied = if artifact.executable_members.is_empty() {
        content::copy(&source, &destination, artifact.executable, budget)
    } else {
        content::copy_with_executables(&source, &destination, &artifact.executable_members, budget)
    };
    let digest = copied.map_err(|error| invalid(format!("{}: {error}", artifact.source)))?;
    let expected = artifact.expected_sha256.as_ref().map(|expected| expected.digest());
    if let Some(expected) = expected.filter(|expected| *expected != digest) {
        return Err(invalid(format!("it has the digest {digest}, and the recipe expects {expected}")));
    }
    Ok(ManifestArtifact { id: artifact.id.clone(), destination: artifact.destination.clone(), digest })
}

/// Syncs the artifacts to disk, writes the manifest, and returns the release ID.
pub(crate) fn write_manifest(release_dir: &Path, manifest: &Manifest) -> Result<Digest, ReleaseError> {
    let text = serde_json::to_vec_pretty(manifest).expect("a manifest is JSON");
    let write = || {
        content::sync(release_dir)?;
        replace_file(&release_dir.join(MANIFEST), 0o600, &text)
    };
    write().map_err(ReleaseError::io(format!("seal the release in {}", release_dir.display())))?;
    Ok(Digest::of(text))
}

/// The installed releases of one target. Each directory is named by the release ID in hex.
#[derive(Clone, Debug)]
pub struct InstalledReleases {
    root: PathBuf,
}

impl InstalledReleases {
    /// Opens the release directory `root`, creating it if necessary.
    pub fn open(root: &Path) -> io::Result<Self> {
        fs::create_dir_all(root)?;
        Ok(Self { root: root.to_owned() })
    }

    /// Returns the installation path of a release.
    pub fn path(&self, release: &Digest) -> PathBuf {
        self.root.join(release.hex())
    }

    /// Atomically installs the release in `build_output`, or verifies it if already installed. Safe to retry after an
    /// interruption.
    ///
    /// # Errors
    /// Fails if `build_output` is not that release, or cannot be copied.
    pub fn install(&self, release: &Digest, build_output: &Path) -> Result<(), ReleaseError> {
        if self.path(release).exists() {
            return self.verify(release).map(drop);
        }
        let staged = self.root.join(format!(".{}", release.hex()));
        let copy = || {
            content::remove(&staged)?;
            content::copy(build_output, &staged, false, &WriteBudget::unlimited())?;
            reuse::link_base(&self.root, &staged)
        };
        let install_error = || ReleaseError::io(format!("install release {release} in {}", self.root.display()));
        let result = copy().map_err(install_error()).and_then(|()| {
            content::verify(&staged, release).ok_or(ReleaseError::Unsound(*release))?;
            let publish = || {
                content::sync(&staged)?;
                fs::set_permissions(&staged, Permissions::from_mode(0o555))?;
                durable_files::rename(&staged, &self.path(release))
            };
            publish().map_err(install_error())
        });
        result.inspect_err(|_| _ = content::remove(&staged))
    }

    /// Verifies the digest of every artifact and returns the manifest.
    ///
    /// # Errors
    /// Fails if the release is missing or was modified.
    pub fn verify(&self, release: &Digest) -> Result<Manifest, ReleaseError> {
        content::verify(&self.path(release), release).ok_or(ReleaseError::Unsound(*release))
    }

    /// The installed releases, newest first.
    pub fn list(&self) -> io::Result<Vec<Digest>> {
        let mut releases = Vec::new();
        for entry in fs::read_dir(&self.root)? {
            let entry = entry?;
            let id = entry.file_name().to_str().and_then(|name| format!("sha256-{name}").parse::<Digest>().ok());
            if let Some(id) = id {
                // Use the manifest's mtime. The directory's changes when a host-specific file is copied into it.
                let installed_at = entry.path().join(MANIFEST).metadata().and_then(|metadata| metadata.modified());
                releases.push((installed_at.unwrap_or(std::time::UNIX_EPOCH), id));
            }
        }
        releases.sort_by(|one, other| other.cmp(one));
        Ok(releases.into_iter().map(|(_, id)| id).collect())
    }

    /// Removes a release if it exists. The caller must ensure that it is not in use.
    pub fn prune(&self, release: &Digest) -> Result<(), ReleaseError> {
        // Rename it first, so that a partly removed release is never listed.
        let trash = self.root.join(format!(".{}", release.hex()));
        let remove = || {
            match fs::rename(self.path(release), &trash) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    content::remove(&trash)?;
                    fs::rename(self.path(release), &trash)?;
                }
                _ => {}
            }
            content::remove(&trash)
        };
        remove().map_err(ReleaseError::io(format!("remove release {release}")))
    }

    /// Removes the leftovers of interrupted installations and removals. Must not run concurrently with them.
    pub fn sweep(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.root)? {
            let entry = entry?;
            // Temporary names consist of a dot and the 64 hexadecimal digits of a release ID.
            let is_temporary = |name: &str| name.len() == 65 && name.starts_with('.');
            if entry.file_name().to_str().is_some_and(is_temporary) {
                content::remove(&entry.path())?;
            }
        }
        Ok(())
    }
}
