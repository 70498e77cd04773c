//! The locations of Idunn's configuration, state and runtime files.
//!
//! A target is a service or static site, and an instance is one start of its process. Files that end in `.cc` are
//! Idunn's binary record files.

use idunn_runtime::{Digest, Name};
use rustix::fs::FallocateFlags;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The free space that one update of the records may need.
const MIN_FREE_BYTES: u64 = 1 << 20;

/// Idunn's three base directories.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Paths {
    /// Configuration: `/etc/idunn`.
    pub configuration: PathBuf,
    /// Persistent state: `/var/lib/idunn`.
    pub state: PathBuf,
    /// Files that last until the next boot: `/run/idunn`.
    pub runtime: PathBuf,
}

impl Paths {
    /// Returns the default directories below `root`, which is normally `/`.
    pub fn below(root: &Path) -> Self {
        Self {
            configuration: root.join("etc/idunn"),
            state: root.join("var/lib/idunn"),
            runtime: root.join("run/idunn"),
        }
    }

    /// Returns the `root` for which [`Self::below`] gives these directories.
    pub(crate) fn root(&self) -> Option<&Path> {
        let root = self.configuration.parent()?.parent()?;
        (Self::below(root) == *self).then_some(root)
    }

    /// Creates the state and runtime directories. Other users can traverse them, but not list them.
    pub(crate) fn create_directories(&self) -> io::Result<()> {
        for path in [&self.state, &self.runtime] {
            let created =
                fs::DirBuilder::new().recursive(true).mode(0o711).create(path).and_then(|()| restrict_access(path));
            created
                .map_err(|error| io::Error::new(error.kind(), format!("cannot create {}: {error}", path.display())))?;
        }
        Ok(())
    }

    /// Checks that the state directory has space for an update. Without it, the daemon cannot even restart a service.
    ///
    /// # Errors
    /// Fails if the disk is full or not writable.
    pub(crate) fn check_free_space(&self) -> io::Result<()> {
        if !self.state.exists() {
            // No records exist yet.
            return Ok(());
        }
        let probe_file = self.state.join("room");
        let allocated = fs::File::create(&probe_file)
            .and_then(|file| Ok(rustix::fs::fallocate(file, FallocateFlags::empty(), 0, MIN_FREE_BYTES)?))
            // Some file systems do not support `fallocate`.
            .or_else(|error| if error.kind() == io::ErrorKind::Unsupported { Ok(()) } else { Err(error) });
        // A concurrent check may have removed the file.
        let _ = fs::remove_file(&probe_file);
        allocated.map_err(|error| {
            let state = self.state.display();
            io::Error::new(error.kind(), format!("Idunn cannot write its records in {state}: {error}"))
        })
    }

    /// The directory of bindings: the operator's configuration, one file for each target.
    pub(crate) fn bindings(&self) -> PathBuf {
        self.configuration.join("bindings")
    }

    /// The file that names the target that runs Odin, the discovery service, if the host has one.
    pub fn odin(&self) -> PathBuf {
        self.configuration.join("odin.toml")
    }

    /// The key with which the daemon signs the record of each process start.
    pub fn identity(&self) -> PathBuf {
        self.state.join("identity.cc")
    }

    /// The registry: the world-readable list of all expected processes.
    pub fn registry(&self) -> PathBuf {
        self.state.join("projection/topology.cc")
    }

    /// The parent of a target's instance directories.
    pub fn instances(&self, target: &Name) -> PathBuf {
        self.state.join("instances").join(target.as_str())
    }

    /// The directory of the files that tell an instance its identity.
    pub fn instance(&self, target: &Name, instance: &Digest) -> PathBuf {
        self.instances(target).join(instance.hex())
    }

    /// The directory of build workspaces, mirrors and logs.
    pub(crate) fn builds(&self) -> PathBuf {
        self.state.join("builds")
    }

    /// The mirrors of repositories.
    pub(crate) fn mirrors(&self) -> PathBuf {
        self.builds().join("mirrors")
    }

    /// The logs of builds.
    pub(crate) fn build_logs(&self) -> PathBuf {
        self.builds().join("logs")
    }

    /// The output of a target's most recently exited processes.
    pub(crate) fn exit_log(&self, target: &Name) -> PathBuf {
        self.state.join("last-words").join(format!("{target}.log"))
    }

    /// The socket on which the daemon runs the commands of other users.
    pub(crate) fn delegation_socket(&self) -> PathBuf {
        self.runtime.join("deploy.sock")
    }

    /// The file in which the daemon reports what a target is waiting for.
    pub fn live(&self, target: &Name) -> PathBuf {
        self.runtime.join("live").join(format!("{target}.json"))
    }
}

/// Removes read and write access for other users. A reader could lock the directory and keep the daemon from starting.
fn restrict_access(path: &Path) -> io::Result<()> {
    let mode = fs::metadata(path)?.permissions().mode();
    if mode & 0o066 == 0 { Ok(()) } else { fs::set_permissions(path, fs::Permissions::from_mode(mode & 0o7711)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restricts_access_to_existing_directories() {
        let root = test_support::tempdir();
        let paths = Paths::below(root.path());
        fs::create_dir_all(&paths.state).unwrap();
        fs::set_permissions(&paths.state, fs::Permissions::from_mode(0o755)).unwrap();
        paths.create_directories().unwrap();
        for path in [&paths.state, &paths.runtime] {
            assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o7777, 0o711);
        }
    }
}
