//! Static releases: which release `current` names, and the flip to another one.
//!
//! A flip is described wholly by what it is given, and repeating it does no harm: the carry is copied into the release,
//! then a fresh link is renamed over the old one. Whoever reads through the link sees one release or the other.

use idunn_runtime::Digest;
use rustix::fs::{Mode, OFlags};
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

/// Bytes of a carried file; it is one site's configuration.
const MOST_CARRIED: u64 = 16 << 20;

/// One flip.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flip {
    /// Directory of the installed releases.
    pub releases: PathBuf,
    /// Directory of the release in it, which is to be named.
    pub release: String,
    /// The link that web servers read through.
    pub current: PathBuf,
    /// A file of this site that goes with every release.
    pub carry: Option<Carry>,
}

/// A file that is no part of the release but is served beside it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Carry {
    /// Where the operator keeps it.
    pub source: PathBuf,
    /// Its name in the release.
    pub destination: String,
}

/// Why a link was not read or not changed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Something is in the way that idunn did not put there.
    #[error("{path} is {what}, no link to a release in {releases}; move it away by hand")]
    Foreign {
        /// The link's path.
        path: PathBuf,
        /// What is there.
        what: String,
        /// Where releases are.
        releases: PathBuf,
    },
    /// The release is not installed.
    #[error("there is no release {0}")]
    NoRelease(PathBuf),
    /// What is to be carried cannot be.
    #[error("{0} cannot be carried: it must be a file of at most {MOST_CARRIED} bytes")]
    Carry(PathBuf),
    /// The system failed, and may not fail next time.
    #[error("cannot {action} {path}")]
    System {
        /// What was tried.
        action: &'static str,
        /// To what.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
}

impl Flip {
    /// The release that the link names now; `None` when there is no link yet.
    ///
    /// # Errors
    /// [`Error::Foreign`] when something else is there.
    pub fn observe(&self) -> Result<Option<String>, Error> {
        let path = &self.current;
        let foreign = |what: String| Error::Foreign { path: path.clone(), what, releases: self.releases.clone() };
        let metadata = match fs::symlink_metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            result => result.map_err(|source| system("look at", path, source))?,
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

    /// Makes the link name the release, and tells the digest of what was carried. Nothing moves unless all is well.
    ///
    /// # Errors
    /// As described at each kind of [`Error`].
    pub fn apply(&self) -> Result<Option<Digest>, Error> {
        let release = self.releases.join(&self.release);
        if !fs::symlink_metadata(&release).is_ok_and(|metadata| metadata.is_dir()) {
            return Err(Error::NoRelease(release));
        }
        let named = self.observe()?;
        let carried = self.carry.as_ref().map(|carry| carry.copy_into(&release)).transpose()?;
        if named.as_ref() != Some(&self.release) {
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
    /// Whether a release carries the file as it is now.
    #[must_use]
    pub fn is_in(&self, release: &Path) -> bool {
        self.read().is_ok_and(|bytes| fs::read(release.join(&self.destination)).is_ok_and(|carried| carried == bytes))
    }

    fn copy_into(&self, release: &Path) -> Result<Digest, Error> {
        let bytes = self.read()?;
        let destination = release.join(&self.destination);
        let write = || -> io::Result<()> {
            // An installed release is read-only, and is so again afterwards.
            fs::set_permissions(release, Permissions::from_mode(0o755))?;
            let staged = destination.with_added_extension("idunn-new");
            remove(&staged)?;
            let mut file = File::options().write(true).create_new(true).mode(0o444).open(&staged)?;
            file.write_all(&bytes)?;
            file.set_permissions(Permissions::from_mode(0o444))?; // Whatever the umask is.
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
        // Does not wait for a pipe, and finds out what it is before reading.
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = rustix::fs::open(&self.source, flags, Mode::empty()).map_err(|error| failed(error.into()))?;
        let file = File::from(file);
        let metadata = file.metadata().map_err(failed)?;
        if !metadata.is_file() || metadata.len() > MOST_CARRIED {
            return Err(Error::Carry(self.source.clone()));
        }
        let mut bytes = Vec::new();
        file.take(MOST_CARRIED).read_to_end(&mut bytes).map_err(failed)?;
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
    //! Flips, and what stands in their way.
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
    fn a_flip_names_the_release_with_the_sites_own_file_in_it() {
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
        assert_eq!(two.apply().unwrap(), Some(Digest::of("second")), "again does no harm");
        assert_eq!(fs::read_dir(&one.releases).unwrap().count(), 2);
    }

    #[test]
    fn what_idunn_did_not_make_stays_and_is_named() {
        let (_directory, flip) = site();
        type Make = fn(&Path);
        let make: [(&str, Make); 3] = [
            ("a directory", |path| fs::create_dir(path).unwrap()),
            ("a file", |path| fs::write(path, "").unwrap()),
            ("a link to /etc", |path| symlink("/etc", path).unwrap()),
        ];
        for (what, make) in make {
            make(&flip.current);
            for error in [flip.apply().unwrap_err(), flip.observe().unwrap_err()] {
                let text = error.to_string();
                assert!(text.contains(what) && text.contains("by hand"), "{text}");
            }
            if flip.current.is_dir() && !flip.current.is_symlink() {
                fs::remove_dir(&flip.current).unwrap();
            } else {
                fs::remove_file(&flip.current).unwrap();
            }
        }
        assert!(!flip.releases.join("one/config.json").exists(), "something moved");
    }

    #[test]
    fn nothing_moves_without_the_release_and_what_is_carried() {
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
