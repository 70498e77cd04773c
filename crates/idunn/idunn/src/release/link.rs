//! Publishes a static release by switching ("flipping") the `current` symlink.
//!
//! A flip is idempotent. It copies the carried file into the release and then renames a new symlink over the old one,
//! so readers always see one complete release.

use idunn_runtime::Digest;
use rustix::fs::{Mode, OFlags};
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

/// The size limit of a carried file, which is meant for configuration.
const MAX_CARRIED_BYTES: u64 = 16 << 20;

/// The parameters for switching the symlink to a release.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flip {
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
pub struct Carry {
    /// The path of the file on the host.
    pub source: PathBuf,
    /// Its name in the release.
    pub destination: String,
}

/// An error from reading or switching the symlink.
#[derive(Debug, thiserror::Error)]
pub enum Error {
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

impl Flip {
    /// Returns the release that the symlink points to, or `None` if it does not exist.
    ///
    /// # Errors
    /// Returns [`Error::Foreign`] if the path is not a symlink to a release.
    pub fn observe(&self) -> Result<Option<String>, Error> {
        let path = &self.current;
        let foreign = |what: String| Error::Foreign { path: path.clone(), what, releases: self.releases.clone() };
        let metadata = match fs::symlink_metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            result => result.map_err(|source| system("stat", path, source))?,
        };
        if !metadata.is_symlink() {
            return Err(foreign(if metadata.is_dir() { "a directory" } else { "a file" }.to_owned()));
        }
        let target = fs::read_link(path).map_err(|source| system("read the link", path, source))?;
        match (target.parent(), target.file_name().and_then(|name| name.to_str())) {
            (Some(parent), Some(name)) if parent == self.releases => Ok(Some(name.to_owned())),
            _ => Err(foreign(format!("a link to {}", target.display()))),
        }
    }

    /// Points the symlink to the release and returns the digest of the carried file. The symlink is switched last.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn apply(&self) -> Result<Option<Digest>, Error> {
        let release = self.releases.join(&self.release);
        if !fs::symlink_metadata(&release).is_ok_and(|metadata| metadata.is_dir()) {
            return Err(Error::NoRelease(release));
        }
        let current = self.observe()?;
        let carried = self.carry.as_ref().map(|carry| carry.copy_into(&release)).transpose()?;
        if current.as_ref() != Some(&self.release) {
            self.rename(&release).map_err(|source| system("change the link", &self.current, source))?;
        }
        Ok(carried)
    }

    fn rename(&self, release: &Path) -> io::Result<()> {
        let staged = self.current.with_added_extension("idunn-new");
        remove(&staged)?;
        symlink(release, &staged)?;
        fs::rename(&staged, &self.current)?;
        sync_directory(&self.current)
    }
}

impl Carry {
    /// Whether a release has the current content of the carried file.
    #[must_use]
    pub fn is_in(&self, release: &Path) -> bool {
        self.read().is_ok_and(|bytes| fs::read(release.join(&self.destination)).is_ok_and(|carried| carried == bytes))
    }

    fn copy_into(&self, release: &Path) -> Result<Digest, Error> {
        let bytes = self.read()?;
        let destination = release.join(&self.destination);
        let write = || -> io::Result<()> {
            // An installed release is read-only, so make it writable temporarily.
            fs::set_permissions(release, Permissions::from_mode(0o755))?;
            let staged = destination.with_added_extension("idunn-new");
            remove(&staged)?;
            let mut file = File::options().write(true).create_new(true).mode(0o444).open(&staged)?;
            file.write_all(&bytes)?;
            file.set_permissions(Permissions::from_mode(0o444))?; // Override the umask.
            file.sync_all()?;
            fs::rename(&staged, &destination)?;
            fs::set_permissions(release, Permissions::from_mode(0o555))?;
            sync_directory(&destination)
        };
        write().map_err(|source| system("write", &destination, source))?;
        Ok(Digest::of(bytes))
    }

    fn read(&self) -> Result<Vec<u8>, Error> {
        let failed = |source| system("read", &self.source, source);
        // Use `NONBLOCK` in case the path is a FIFO.
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = rustix::fs::open(&self.source, flags, Mode::empty()).map_err(|error| failed(error.into()))?;
        let file = File::from(file);
        let metadata = file.metadata().map_err(failed)?;
        if !metadata.is_file() || metadata.len() > MAX_CARRIED_BYTES {
            return Err(Error::Carry(self.source.clone()));
        }
        let mut bytes = Vec::new();
        file.take(MAX_CARRIED_BYTES).read_to_end(&mut bytes).map_err(failed)?;
        Ok(bytes)
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn sync_directory(of: &Path) -> io::Result<()> {
    File::open(of.parent().unwrap_or(of))?.sync_all()
}

fn system(action: &'static str, path: &Path, source: io::Error) -> Error {
    Error::System { action, path: path.to_owned(), source }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use tempfile::TempDir;

    fn site() -> (TempDir, Flip) {
        let directory = test_support::tempdir();
        let path = directory.path();
        for release in ["one", "two"] {
            fs::create_dir_all(path.join("releases").join(release)).unwrap();
            fs::set_permissions(path.join("releases").join(release), Permissions::from_mode(0o555)).unwrap();
        }
        fs::write(path.join("config.json"), "first").unwrap();
        let carry = Carry { source: path.join("config.json"), destination: "config.json".to_owned() };
        let (releases, current) = (path.join("releases"), path.join("current"));
        (directory, Flip { releases, release: "one".to_owned(), current, carry: Some(carry) })
    }

    #[test]
    fn switches_the_link_and_copies_the_carried_file() {
        let (_directory, one) = site();
        assert_eq!(one.observe().unwrap(), None);
        assert_eq!(one.apply().unwrap(), Some(Digest::of("first")));
        assert_eq!(one.observe().unwrap().as_deref(), Some("one"));
        let carried = one.current.join("config.json");
        assert_eq!(fs::read_to_string(&carried).unwrap(), "first");
        assert_eq!(fs::metadata(&carried).unwrap().permissions().mode() & 0o777, 0o444);
        assert_eq!(fs::metadata(one.releases.join("one")).unwrap().permissions().mode() & 0o777, 0o555);

        fs::write(&one.carry.as_ref().unwrap().source, "second").unwrap();
        let two = Flip { release: "two".to_owned(), ..one.clone() };
        assert_eq!(two.apply().unwrap(), Some(Digest::of("second")));
        assert_eq!(fs::read_to_string(&carried).unwrap(), "second");
        assert_eq!(fs::read_to_string(one.releases.join("one/config.json")).unwrap(), "first", "a release changed");
        assert_eq!(two.apply().unwrap(), Some(Digest::of("second")), "a flip is idempotent");
        assert_eq!(fs::read_dir(&one.releases).unwrap().count(), 2);
    }

    #[test]
    fn does_not_replace_foreign_files() {
        let (_directory, flip) = site();
        type Make = fn(&Path);
        let make: [(&str, Make); 3] = [
            ("a directory", |path| fs::create_dir(path).unwrap()),
            ("a file", |path| fs::write(path, "").unwrap()),
            ("a link to /etc", |path| symlink("/etc", path).unwrap()),
        ];
        for (description, make) in make {
            make(&flip.current);
            for error in [flip.apply().unwrap_err(), flip.observe().unwrap_err()] {
                let text = error.to_string();
                assert!(text.contains(description) && text.contains("by hand"), "{text}");
            }
            if flip.current.is_dir() && !flip.current.is_symlink() {
                fs::remove_dir(&flip.current).unwrap();
            } else {
                fs::remove_file(&flip.current).unwrap();
            }
        }
        assert!(!flip.releases.join("one/config.json").exists(), "the release was modified");
    }

    #[test]
    fn requires_the_release_and_the_carried_file() {
        let (_directory, flip) = site();
        let missing = Flip { release: "three".to_owned(), ..flip.clone() };
        assert!(matches!(missing.apply(), Err(Error::NoRelease(_))));
        let carry = flip.carry.clone().unwrap();
        let from =
            |source: &Path| Flip { carry: Some(Carry { source: source.to_owned(), ..carry.clone() }), ..flip.clone() };
        assert!(matches!(from(&flip.releases).apply(), Err(Error::Carry(_))));
        assert!(matches!(from(Path::new("/dev/null")).apply(), Err(Error::Carry(_))));
        assert!(matches!(from(Path::new("/no/such/file")).apply(), Err(Error::System { .. })));
        assert_eq!(flip.observe().unwrap(), None);
    }
}
