//! Publishes a static release by switching the `current` symlink.
//!
//! A switch is idempotent. It copies the operator's host-specific ("carried") file into the release and then renames a
//! new symlink over the old one, so readers always see one complete release.

use durable_files::{AtomicFile, Durability, sync_parent};
use idunn_runtime::Digest;
use rustix::fs::{Mode, OFlags};
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The size limit of a carried file, which is meant for configuration.
const MAX_CARRIED_BYTES: u64 = 16 << 20;

/// The parameters for switching the symlink to a release.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SymlinkSwitch {
    /// Directory of the installed releases.
    pub releases: PathBuf,
    /// The name of the release's directory in `releases`.
    pub release: String,
    /// The symlink that the web server follows.
    pub current: PathBuf,
    /// A host-specific file to copy into the release.
    pub carry: Option<Carry>,
}

/// A host-specific file that is served with a release but is not covered by its digest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Carry {
    /// The path of the file on the host.
    pub source: PathBuf,
    /// Its name in the release.
    pub destination: String,
}

/// An error from reading or switching the symlink.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The path is occupied by a file that Idunn did not create.
    #[error("{path} is {what}, not a link to a release in {releases}; move it away by hand")]
    Foreign {
        /// The link's path.
        path: PathBuf,
        /// A description of the existing file.
        what: String,
        /// The directory of installed releases.
        releases: PathBuf,
    },
    /// The release is not installed.
    #[error("there is no release {0}")]
    NoRelease(PathBuf),
    /// The carried file is not a regular file or is too large.
    #[error("{0} cannot be carried: it must be a file of at most {MAX_CARRIED_BYTES} bytes")]
    Carry(PathBuf),
    /// A system call failed. A retry may succeed.
    #[error("cannot {action} {path}")]
    System {
        /// The operation.
        action: &'static str,
        /// The affected path.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl SymlinkSwitch {
    /// Returns the release that the symlink points to, or `None` if it does not exist.
    ///
    /// # Errors
    /// Returns [`Error::Foreign`] if the path is not a symlink to a release.
    pub(crate) fn observe(&self) -> Result<Option<String>, Error> {
        let path = &self.current;
        let foreign = |description: String| Error::Foreign {
            path: path.clone(),
            what: description,
            releases: self.releases.clone(),
        };
        let metadata = match fs::symlink_metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            result => result.map_err(|source| system_error("stat", path, source))?,
        };
        if !metadata.is_symlink() {
            return Err(foreign(if metadata.is_dir() { "a directory" } else { "a file" }.to_owned()));
        }
        let target = fs::read_link(path).map_err(|source| system_error("read the link", path, source))?;
        match (target.parent(), target.file_name().and_then(|name| name.to_str())) {
            (Some(parent), Some(name)) if parent == self.releases => Ok(Some(name.to_owned())),
            _ => Err(foreign(format!("a link to {}", target.display()))),
        }
    }

    /// Points the symlink to the release and returns the digest of the carried file. The symlink is switched last.
    pub(crate) fn apply(&self) -> Result<Option<Digest>, Error> {
        let release = self.releases.join(&self.release);
        if !fs::symlink_metadata(&release).is_ok_and(|metadata| metadata.is_dir()) {
            return Err(Error::NoRelease(release));
        }
        let current = self.observe()?;
        let carried = self.carry.as_ref().map(|carry| carry.copy_into(&release)).transpose()?;
        if current.as_ref() != Some(&self.release) {
            self.replace_symlink(&release).map_err(|source| system_error("change the link", &self.current, source))?;
        }
        Ok(carried)
    }

    fn replace_symlink(&self, release: &Path) -> io::Result<()> {
        durable_files::replace_symlink(&self.current, release, &self.current.with_added_extension("idunn-new"))?;
        sync_parent(&self.current)
    }
}

impl Carry {
    /// Whether a release has the current content of the carried file.
    pub(crate) fn is_in(&self, release: &Path) -> bool {
        self.read().is_ok_and(|bytes| fs::read(release.join(&self.destination)).is_ok_and(|carried| carried == bytes))
    }

    fn copy_into(&self, release: &Path) -> Result<Digest, Error> {
        let bytes = self.read()?;
        let destination = release.join(&self.destination);
        let write = || -> io::Result<()> {
            // An installed release is read-only, so make it writable temporarily.
            fs::set_permissions(release, Permissions::from_mode(0o755))?;
            AtomicFile::new(&destination)
                .temporary_extension("idunn-new")
                .mode(0o444)
                .durability(Durability::Content)
                .write(&bytes)?;
            fs::set_permissions(release, Permissions::from_mode(0o555))?;
            sync_parent(&destination)
        };
        write().map_err(|source| system_error("write", &destination, source))?;
        Ok(Digest::of(bytes))
    }

    fn read(&self) -> Result<Vec<u8>, Error> {
        let read_error = |source| system_error("read", &self.source, source);
        // Use `NONBLOCK` in case the path is a FIFO.
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = rustix::fs::open(&self.source, flags, Mode::empty()).map_err(|error| read_error(error.into()))?;
        let file = File::from(file);
        let metadata = file.metadata().map_err(read_error)?;
        if !metadata.is_file() || metadata.len() > MAX_CARRIED_BYTES {
            return Err(Error::Carry(self.source.clone()));
        }
        let mut bytes = Vec::new();
        file.take(MAX_CARRIED_BYTES).read_to_end(&mut bytes).map_err(read_error)?;
        Ok(bytes)
    }
}

fn system_error(action: &'static str, path: &Path, source: io::Error) -> Error {
    Error::System { action, path: path.to_owned(), source }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use std::os::unix::fs::symlink;
    use tempfile::TempDir;

    fn site() -> (TempDir, SymlinkSwitch) {
        let directory = test_support::tempdir();
        let path = directory.path();
        for release in ["one", "two"] {
            fs::create_dir_all(path.join("releases").join(release)).unwrap();
            fs::set_permissions(path.join("releases").join(release), Permissions::from_mode(0o555)).unwrap();
        }
        fs::write(path.join("config.json"), "first").unwrap();
        let carry = Carry { source: path.join("config.json"), destination: "config.json".to_owned() };
        let (releases, current) = (path.join("releases"), path.join("current"));
        (directory, SymlinkSwitch { releases, release: "one".to_owned(), current, carry: Some(carry) })
    }

    #[test]
    fn switches_the_link_and_copies_the_carried_file() {
        let (_directory, to_first) = site();
        assert_eq!(to_first.observe().unwrap(), None);
        assert_eq!(to_first.apply().unwrap(), Some(Digest::of("first")));
        assert_eq!(to_first.observe().unwrap().as_deref(), Some("one"));
        let carried = to_first.current.join("config.json");
        assert_eq!(fs::read_to_string(&carried).unwrap(), "first");
        assert_eq!(fs::metadata(&carried).unwrap().permissions().mode() & 0o777, 0o444);
        assert_eq!(fs::metadata(to_first.releases.join("one")).unwrap().permissions().mode() & 0o777, 0o555);

        fs::write(&to_first.carry.as_ref().unwrap().source, "second").unwrap();
        let to_second = SymlinkSwitch { release: "two".to_owned(), ..to_first.clone() };
        assert_eq!(to_second.apply().unwrap(), Some(Digest::of("second")));
        assert_eq!(fs::read_to_string(&carried).unwrap(), "second");
        assert_eq!(
            fs::read_to_string(to_first.releases.join("one/config.json")).unwrap(),
            "first",
            "the first release should be unchanged"
        );
        assert_eq!(to_second.apply().unwrap(), Some(Digest::of("second")), "a switch should be idempotent");
        assert_eq!(fs::read_dir(&to_first.releases).unwrap().count(), 2);
    }

    #[test]
    fn does_not_replace_foreign_files() {
        let (_directory, switch) = site();
        type CreateFn = fn(&Path);
        let cases: [(&str, CreateFn); 3] = [
            ("a directory", |path| fs::create_dir(path).unwrap()),
            ("a file", |path| fs::write(path, "").unwrap()),
            ("a link to /etc", |path| symlink("/etc", path).unwrap()),
        ];
        for (description, create) in cases {
            create(&switch.current);
            for error in [switch.apply().unwrap_err(), switch.observe().unwrap_err()] {
                let text = error.to_string();
                assert!(text.contains(description) && text.contains("by hand"), "{text}");
            }
            if switch.current.is_dir() && !switch.current.is_symlink() {
                fs::remove_dir(&switch.current).unwrap();
            } else {
                fs::remove_file(&switch.current).unwrap();
            }
        }
        assert!(!switch.releases.join("one/config.json").exists(), "the release should be unchanged");
    }

    #[test]
    fn requires_the_release_and_the_carried_file() {
        let (_directory, switch) = site();
        let missing = SymlinkSwitch { release: "three".to_owned(), ..switch.clone() };
        assert!(matches!(missing.apply(), Err(Error::NoRelease(_))));
        let carry = switch.carry.clone().unwrap();
        let carrying = |source: &Path| SymlinkSwitch {
            carry: Some(Carry { source: source.to_owned(), ..carry.clone() }),
            ..switch.clone()
        };
        assert!(matches!(carrying(&switch.releases).apply(), Err(Error::Carry(_))));
        assert!(matches!(carrying(Path::new("/dev/null")).apply(), Err(Error::Carry(_))));
        assert!(matches!(carrying(Path::new("/no/such/file")).apply(), Err(Error::System { .. })));
        assert_eq!(switch.observe().unwrap(), None);
    }
}
