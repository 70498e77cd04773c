//! Reads the files that services mount.

use super::is_listed;
use anyhow::{Context, Result, ensure};
use data_encoding::BASE64;
use deploy::project::{File, MAX_FILE_BYTES, MAX_FILES};
use std::collections::BTreeMap;
use std::fs;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::process::Command;

/// A directory with only these files counts as empty.
const PLACEHOLDERS: &str = ".gitkeep .keep .gitignore .DS_Store Thumbs.db";
/// These entries differ between checkouts, and would restart an unchanged service.
const SKIPPED_NAMES: &str = ".git .DS_Store Thumbs.db __pycache__";
const DATABASE_FILES: &str = "PG_VERSION ibdata1 WiredTiger appendonlydir acme.json";
const DATABASE_EXTENSIONS: &str = "aof db duckdb mdb mdf rdb sqlite sqlite3";
/// The directory entries that are examined for one mount. This also ends a cycle of symbolic links.
const MAX_ENTRIES: usize = 4 * MAX_FILES;
/// Root owns a mounted file, and the container may have another user.
pub(super) const READABLE_MODE: u32 = 0o644;
const EXECUTABLE_MODE: u32 = 0o755;

/// The kind of file at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entry {
    /// Nothing, or an empty directory. Git does not distinguish them.
    Absent,
    File,
    Directory,
    /// A directory whose files Git ignores, so that it is absent from a clean checkout.
    Ignored,
    /// A directory with the files of a database, or one that only a container's user can read.
    Database,
    /// A directory with the files of a database and files in Git. A clean checkout may have only the latter.
    Mixed,
    /// A socket, a device or a pipe.
    Special,
}

/// A read-only view of the host's files.
pub(super) trait Files {
    fn entry(&self, path: &Path) -> Entry;
    /// Whether a path, with its symbolic links resolved, is in the project's directory or Git repository.
    fn is_in_project(&self, path: &Path) -> bool;
    fn read_file(&self, path: &Path) -> Result<File>;
    fn read_directory(&self, path: &Path) -> Result<BTreeMap<String, File>>;
}

pub(super) struct HostFiles {
    directory: PathBuf,
    /// The root of the Git repository, unless that ignores the project.
    repository: Option<PathBuf>,
}

impl HostFiles {
    pub(super) fn new(directory: &Path) -> Self {
        let home = crate::paths::home();
        let mut candidates = directory.ancestors().take_while(|path| Some(*path) != home.as_deref());
        let mut repository = candidates.find(|path| path.join(".git").exists());
        if repository.is_some() && is_ignored(directory) {
            repository = None;
        }
        Self { directory: directory.to_owned(), repository: repository.map(Path::to_owned) }
    }
}

impl Files for HostFiles {
    fn entry(&self, path: &Path) -> Entry {
        let entries = match fs::read_dir(path) {
            Ok(entries) => entries.flatten().take(MAX_ENTRIES),
            Err(_) if path.is_file() => return Entry::File,
            Err(error) if error.kind() == ErrorKind::PermissionDenied => return Entry::Database,
            Err(_) if path.exists() => return Entry::Special,
            Err(_) => return Entry::Absent,
        };
        let paths: Vec<PathBuf> = entries.map(|entry| entry.path()).filter(|path| !is_placeholder(path)).collect();
        if paths.is_empty() {
            Entry::Absent
        } else if self.repository.is_some() && is_ignored(path) {
            Entry::Ignored
        } else if paths.iter().any(|path| is_database_file(path)) {
            if self.repository.is_some() { Entry::Mixed } else { Entry::Database }
        } else {
            Entry::Directory
        }
    }

    fn is_in_project(&self, path: &Path) -> bool {
        let root = self.repository.as_ref().unwrap_or(&self.directory);
        match (path.canonicalize(), root.canonicalize()) {
            (Ok(path), Ok(root)) => path.starts_with(root),
            _ => path.starts_with(root),
        }
    }

    fn read_file(&self, path: &Path) -> Result<File> {
        ensure!(path.is_file(), "{} is missing or not a regular file; create it", path.display());
        let mut bytes = Vec::new();
        fs::File::open(path)
            .and_then(|file| file.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes))
            .with_context(|| format!("cannot read {}", path.display()))?;
        check_size(1, bytes.len())?;
        #[cfg(unix)]
        let is_executable = std::os::unix::fs::MetadataExt::mode(&path.metadata()?) & 0o111 != 0;
        #[cfg(not(unix))]
        let is_executable = bytes.starts_with(b"#!");
        let mode = if is_executable { EXECUTABLE_MODE } else { READABLE_MODE };
        Ok(File { content: BASE64.encode(&bytes), mode, is_secret: false })
    }

    fn read_directory(&self, directory: &Path) -> Result<BTreeMap<String, File>> {
        let resolve = |path: &Path| path.canonicalize().with_context(|| format!("cannot read {}", path.display()));
        let root = resolve(directory)?;
        let mut files = BTreeMap::new();
        let mut pending = vec![directory.to_owned()];
        let mut entry_count = 0;
        while let Some(path) = pending.pop() {
            let is_inside = resolve(&path)?.starts_with(&root);
            ensure!(is_inside, "{} is a link out of the directory; replace it with a copy", path.display());
            if !path.is_dir() {
                let name = relative(&path, directory).context("a file name is not UTF-8; rename the file")?;
                files.insert(name, self.read_file(&path)?);
                check_size(files.len(), files.values().map(size).sum())?;
                continue;
            }
            for entry in fs::read_dir(&path).with_context(|| format!("cannot read {}", path.display()))? {
                entry_count += 1;
                ensure!(entry_count <= MAX_ENTRIES, "it has more than {MAX_ENTRIES} entries; copy it into an image");
                let child = entry?.path();
                if !is_listed(SKIPPED_NAMES, file_name(&child)) {
                    pending.push(child);
                }
            }
        }
        Ok(files)
    }
}

/// Returns a command that runs Git in `directory`.
pub(crate) fn git(directory: &Path) -> Command {
    let mut git = Command::new("git");
    git.current_dir(directory).args(["-c", "core.fsmonitor="]);
    // A Git hook sets these, and they do not apply to another directory.
    git.env_remove("GIT_DIR").env_remove("GIT_WORK_TREE").env_remove("GIT_INDEX_FILE");
    git
}

/// Whether Git ignores all files of a directory. Without Git, none is ignored.
fn is_ignored(directory: &Path) -> bool {
    let arguments = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
    let Ok(output) = git(directory).args(arguments).output() else { return false };
    let names = String::from_utf8_lossy(&output.stdout);
    output.status.success() && names.split_terminator('\0').all(|name| is_placeholder(Path::new(name)))
}

fn is_placeholder(path: &Path) -> bool {
    is_listed(PLACEHOLDERS, file_name(path))
}

pub(super) fn is_database_file(path: &Path) -> bool {
    let extension = path.extension().unwrap_or_default().to_string_lossy();
    is_listed(DATABASE_FILES, file_name(path)) || is_listed(DATABASE_EXTENSIONS, &extension)
}

pub(super) fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// Returns the part of `path` below `base`, with `/` on every platform.
pub(super) fn relative(path: &Path, base: &Path) -> Option<String> {
    Some(path.strip_prefix(base).ok()?.to_str()?.replace(std::path::MAIN_SEPARATOR, "/"))
}

/// Returns the decoded size of a file.
pub(super) fn size(file: &File) -> usize {
    file.content.trim_end_matches('=').len() * 3 / 4
}

pub(super) fn check_size(file_count: usize, bytes: usize) -> Result<()> {
    ensure!(
        file_count <= MAX_FILES && bytes <= MAX_FILE_BYTES,
        "a service can mount {MAX_FILES} files with {} KiB in all; copy the files into an image with `build`",
        MAX_FILE_BYTES >> 10
    );
    Ok(())
}
