//! Where Idunn's own files are: what operators write, what it remembers, and what only lives until the next boot.

use idunn_runtime::{Digest, Name};
use rustix::fs::FallocateFlags;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Bytes that Idunn's records may need when one of them changes.
const ROOM: u64 = 1 << 20;

/// The three directories that everything else is in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Paths {
    /// What operators write: `/etc/idunn`.
    pub configuration: PathBuf,
    /// What Idunn remembers: `/var/lib/idunn`.
    pub state: PathBuf,
    /// What the next boot makes anew: `/run/idunn`.
    pub runtime: PathBuf,
}

impl Paths {
    /// The usual directories below `root`, which is `/` unless Idunn shall live apart from the host's own.
    #[must_use]
    pub fn below(root: &Path) -> Self {
        Self {
            configuration: root.join("etc/idunn"),
            state: root.join("var/lib/idunn"),
            runtime: root.join("run/idunn"),
        }
    }

    /// Makes the directories that Idunn writes to. Others may pass through them, but not list them.
    ///
    /// # Errors
    /// When one cannot be made.
    pub fn make(&self) -> io::Result<()> {
        for path in [&self.state, &self.runtime] {
            let made = fs::DirBuilder::new().recursive(true).mode(0o711).create(path).and_then(|()| close(path));
            made.map_err(|error| io::Error::new(error.kind(), format!("cannot make {}: {error}", path.display())))?;
        }
        Ok(())
    }

    /// Finds out whether there is room for Idunn's records. What it cannot write down it does not do, be it the restart of
    /// a service that has ended.
    ///
    /// # Errors
    /// When there is none.
    pub fn check_room(&self) -> io::Result<()> {
        if !self.state.exists() {
            // Nothing was ever recorded.
            return Ok(());
        }
        let path = self.state.join("room");
        let taken = fs::File::create(&path)
            .and_then(|file| Ok(rustix::fs::fallocate(file, FallocateFlags::empty(), 0, ROOM)?))
            // Some file systems cannot say.
            .or_else(|error| if error.kind() == io::ErrorKind::Unsupported { Ok(()) } else { Err(error) });
        // Who else tries it may have been quicker.
        let _ = fs::remove_file(&path);
        taken.map_err(|error| {
            let state = self.state.display();
            io::Error::new(error.kind(), format!("Idunn cannot write its records in {state}: {error}"))
        })
    }

    /// The operator's bindings, one file for each target.
    #[must_use]
    pub fn bindings(&self) -> PathBuf {
        self.configuration.join("bindings")
    }

    /// The file that names the host's managed Odin, if it has one.
    #[must_use]
    pub fn odin(&self) -> PathBuf {
        self.configuration.join("odin.toml")
    }

    /// The key that Idunn signs activations with.
    #[must_use]
    pub fn identity(&self) -> PathBuf {
        self.state.join("identity.cc")
    }

    /// What Odin and whoever else may read of all incarnations.
    #[must_use]
    pub fn topology(&self) -> PathBuf {
        self.state.join("projection/topology.cc")
    }

    /// The directories of a target's processes: who each is, as it was handed over.
    #[must_use]
    pub fn instances(&self, target: &Name) -> PathBuf {
        self.state.join("instances").join(target.as_str())
    }

    /// The directory of one process.
    #[must_use]
    pub fn instance(&self, target: &Name, instance: &Digest) -> PathBuf {
        self.instances(target).join(instance.hex())
    }

    /// What builds keep.
    #[must_use]
    pub fn builds(&self) -> PathBuf {
        self.state.join("builds")
    }

    /// The mirrors of repositories.
    #[must_use]
    pub fn mirrors(&self) -> PathBuf {
        self.builds().join("mirrors")
    }

    /// The logs of builds.
    #[must_use]
    pub fn build_logs(&self) -> PathBuf {
        self.builds().join("logs")
    }

    /// The output of a target's most recently exited processes.
    #[must_use]
    pub fn last_words(&self, target: &Name) -> PathBuf {
        self.state.join("last-words").join(format!("{target}.log"))
    }

    /// What a target does and waits for just now.
    #[must_use]
    pub fn live(&self, target: &Name) -> PathBuf {
        self.runtime.join("live").join(format!("{target}.json"))
    }
}

/// Keeps others from reading a directory that was made by somebody else. Whoever can read it can lock it, and then no daemon
/// starts.
fn close(path: &Path) -> io::Result<()> {
    let mode = fs::metadata(path)?.permissions().mode();
    if mode & 0o066 == 0 { Ok(()) } else { fs::set_permissions(path, fs::Permissions::from_mode(mode & 0o7711)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_else_can_lock_a_directory_that_was_there_before() {
        let root = test_support::tempdir();
        let paths = Paths::below(root.path());
        fs::create_dir_all(&paths.state).unwrap();
        fs::set_permissions(&paths.state, fs::Permissions::from_mode(0o755)).unwrap();
        paths.make().unwrap();
        for path in [&paths.state, &paths.runtime] {
            assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o7777, 0o711);
        }
    }
}
