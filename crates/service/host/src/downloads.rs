//! Copies the client's archives from a package into a release, where the gateway offers them for download.

use crate::error::Result;
use crate::files;
use durable_files::ignore_not_found;
use runtime::IoContext;
use rustix::fs::{Mode, OFlags};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The archives of a package, relative to its `bin` directory.
const PACKAGE_DIR: &str = "../share/socialweb-computer/downloads";
/// The archives of a release, beside its executable.
const RELEASE_DIR: &str = "client-downloads";

/// Copies the archives of the package that contains the executable `source`, if there is one.
pub(crate) fn add(source: &Path, installed: &Path) -> Result<()> {
    // A running program's file may have been deleted.
    let Ok(source) = source.canonicalize() else { return Ok(()) };
    let Some(bin_dir) = source.parent().filter(|directory| directory.ends_with("bin")) else { return Ok(()) };
    let owner = source.metadata().path_context("read", &source)?.uid();
    let package_dir = bin_dir.join(PACKAGE_DIR);
    let release_dir = installed.with_file_name(RELEASE_DIR);
    let entries = ignore_not_found(fs::read_dir(&package_dir)).path_context("list", &package_dir)?;
    for entry in entries.into_iter().flatten() {
        let entry = entry.path_context("list", &package_dir)?;
        let name = entry.file_name();
        if !name.to_string_lossy().starts_with("socialweb-") {
            continue;
        }
        let path = entry.path();
        let Some(archive) = open_owned(&path, owner).path_context("read", &path)? else { continue };
        files::create_directory(&release_dir, 0o755)?;
        let target = release_dir.join(name);
        let staged = files::staging_path(&target);
        files::write_new(&staged, archive, 0o644)?;
        files::rename(&staged, &target)?;
    }
    Ok(())
}

/// Whether the release with this executable has archives.
pub(crate) fn exist(installed: &Path) -> bool {
    installed.with_file_name(RELEASE_DIR).is_dir()
}

/// Opens `path` if it is a regular file of `owner`. No digest covers it, the caller is root, and the copy is public. So
/// it must be neither a link to a private file nor a file that another user has placed there.
fn open_owned(path: &Path, owner: u32) -> io::Result<Option<File>> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = match rustix::fs::open(path, flags, Mode::empty()) {
        Err(rustix::io::Errno::LOOP) => return Ok(None),
        result => File::from(result?),
    };
    let metadata = file.metadata()?;
    if metadata.is_file() && metadata.uid() == owner { Ok(Some(file)) } else { Ok(None) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_archives_of_the_package_are_copied() {
        let root = tempfile::tempdir().unwrap();
        let package_dir = root.path().join("bin").join(PACKAGE_DIR);
        fs::create_dir_all(package_dir.join("socialweb-directory")).unwrap();
        let program = root.path().join("bin/program");
        let archive = package_dir.join("socialweb-x86_64-linux.tar.gz");
        for path in [&program, &archive, &package_dir.join("notes")] {
            fs::write(path, "content").unwrap();
        }
        std::os::unix::fs::symlink("notes", package_dir.join("socialweb-x86_64-windows.zip")).unwrap();

        let installed = root.path().join("installed");
        assert!(!exist(&installed));
        add(&program, &installed).unwrap();
        assert!(exist(&installed));
        let copies = fs::read_dir(root.path().join(RELEASE_DIR)).unwrap();
        let names: Vec<_> = copies.map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(names, ["socialweb-x86_64-linux.tar.gz"]);
        let other_user = archive.metadata().unwrap().uid() + 1;
        assert!(open_owned(&archive, other_user).unwrap().is_none());
    }
}
