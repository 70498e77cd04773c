//! Writes a temporary file beside its destination, and renames it when it is complete.

use crate::{parent_directory, platform, remove_if_exists, sync_parent};
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use tempfile::{NamedTempFile, TempPath};

/// The state of a file after a power failure. Every level is atomic for readers, and if the process is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// Nothing is fsynced, so the file may be empty or partial.
    None,
    /// The file is fsynced before the rename, so it has either its old or its new content.
    Content,
    /// The directory is fsynced too, so the file has its new content.
    Full,
}

/// The destination and the options of an atomic write.
#[derive(Debug)]
pub struct AtomicFile {
    path: PathBuf,
    temporary: TemporaryName,
    /// The mode with which the temporary file is created. The umask applies.
    creation_mode: u32,
    final_mode: Option<u32>,
    uid: Option<u32>,
    gid: Option<u32>,
    durability: Durability,
}

#[derive(Debug)]
enum TemporaryName {
    Random { prefix: &'static str, suffix: &'static str },
    Fixed(PathBuf),
}

impl AtomicFile {
    /// Prepares a write to `path`, whose directory must exist. The defaults are mode 0600, [`Durability::Full`], and a
    /// random temporary name that starts with `.tmp`, which allows concurrent writers.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self {
            path: path.into(),
            temporary: TemporaryName::Random { prefix: ".tmp", suffix: "" },
            creation_mode: 0o600,
            final_mode: None,
            uid: None,
            gid: None,
            durability: Durability::Full,
        }
    }

    /// Sets the start and the end of the random temporary name, so that the caller can find the files that a crash left.
    pub fn temporary_affixes(self, prefix: &'static str, suffix: &'static str) -> Self {
        Self { temporary: TemporaryName::Random { prefix, suffix }, ..self }
    }

    /// Uses a fixed temporary path, so that each write removes the file that a crash left. The caller must exclude other
    /// writers.
    pub fn temporary_path(self, path: impl Into<PathBuf>) -> Self {
        Self { temporary: TemporaryName::Fixed(path.into()), ..self }
    }

    /// Like [`Self::temporary_path`], with the path `<destination>.<extension>`.
    pub fn temporary_extension(self, extension: &str) -> Self {
        let path = self.path.with_added_extension(extension);
        self.temporary_path(path)
    }

    /// Sets the mode regardless of the umask. The file is private until its content is complete.
    pub fn mode(self, mode: u32) -> Self {
        Self { final_mode: Some(mode), ..self }
    }

    /// Creates the file with `mode` less the umask. [`std::fs::write`] uses 0o666.
    pub fn mode_with_umask(self, mode: u32) -> Self {
        Self { creation_mode: mode, ..self }
    }

    /// Sets the group.
    pub fn group(self, gid: u32) -> Self {
        Self { gid: Some(gid), ..self }
    }

    /// Copies the owner, the group and the mode of `original`.
    #[cfg(unix)]
    pub fn inherit(self, original: &std::fs::Metadata) -> Self {
        use std::os::unix::fs::MetadataExt;
        Self { uid: Some(original.uid()), ..self }.group(original.gid()).mode(original.mode() & 0o7777)
    }

    /// Selects the fsyncs.
    pub fn durability(self, durability: Durability) -> Self {
        Self { durability, ..self }
    }

    /// Creates or replaces the file. After an error the old file is in place, unless the fsync of the directory failed.
    pub fn write(self, content: impl AsRef<[u8]>) -> io::Result<()> {
        let staged = self.stage()?;
        staged.append(content.as_ref())?;
        staged.commit().map(drop)
    }

    /// Like [`Self::write`], but keeps a file that already has this content and mode. It then needs no free space, and
    /// fsyncs nothing. The error names the destination, and has the kind of its cause.
    pub fn write_if_changed(self, content: impl AsRef<[u8]>) -> io::Result<()> {
        let has_mode = std::fs::metadata(&self.path)
            .is_ok_and(|file| platform::mode(&file).is_none_or(|mode| self.accepts_mode(mode)));
        if has_mode && std::fs::read(&self.path).is_ok_and(|existing| existing == content.as_ref()) {
            return Ok(());
        }
        let path = self.path.clone();
        self.write(content)
            .map_err(|error| io::Error::new(error.kind(), format!("cannot write {}: {error}", path.display())))
    }

    /// Whether a write could have produced `mode`, under any umask.
    fn accepts_mode(&self, mode: u32) -> bool {
        self.final_mode.map_or(mode & !self.creation_mode == 0, |final_mode| mode == final_mode)
    }

    /// Creates the temporary file, for a caller that streams the content or acts before the rename.
    pub fn stage(self) -> io::Result<StagedFile> {
        let create = |path: &Path| platform::create_new(path, self.creation_mode);
        let temporary = match &self.temporary {
            TemporaryName::Random { prefix, suffix } => {
                tempfile::Builder::new().prefix(prefix).suffix(suffix).make_in(parent_directory(&self.path), create)?
            }
            TemporaryName::Fixed(path) => {
                // A file that a crash left may have another mode, or be open in another process.
                remove_if_exists(path)?;
                NamedTempFile::from_parts(create(path)?, TempPath::try_from_path(path)?)
            }
        };
        Ok(StagedFile { options: self, temporary, is_finished: false })
    }
}

/// A temporary file that is removed on drop, unless it has been committed.
#[derive(Debug)]
pub struct StagedFile {
    options: AtomicFile,
    temporary: NamedTempFile,
    is_finished: bool,
}

impl StagedFile {
    /// Returns the temporary file, which is open for reading and writing.
    pub fn file(&self) -> &File {
        self.temporary.as_file()
    }

    /// Returns the path of the temporary file.
    pub fn path(&self) -> &Path {
        self.temporary.path()
    }

    /// Appends `bytes`. A failure discards the whole content, so that a full disk gets its space back at once.
    pub fn append(&self, bytes: &[u8]) -> io::Result<()> {
        // Removing the file is not enough: a child process between `fork` and `exec` still has it open.
        self.file().write_all(bytes).inspect_err(|_| drop(self.file().set_len(0)))
    }

    /// Sets the owner and the mode, and fsyncs the content, which must not change afterwards. A commit does this itself
    /// if the caller has not.
    pub fn finish(&mut self) -> io::Result<()> {
        if self.is_finished {
            return Ok(());
        }
        let file = self.file();
        let options = &self.options;
        platform::set_access(file, options.uid, options.gid, options.final_mode)?;
        if options.durability != Durability::None {
            file.sync_all()?;
        }
        self.is_finished = true;
        Ok(())
    }

    /// Creates or replaces the destination, and returns the open file.
    #[expect(clippy::disallowed_methods, reason = "this is the shared implementation")]
    pub fn commit(self) -> io::Result<File> {
        self.commit_with(|temporary, path| Ok(temporary.persist(path)?))
    }

    /// Like [`Self::commit`], but fails with [`io::ErrorKind::AlreadyExists`] if the destination exists.
    #[expect(clippy::disallowed_methods, reason = "this is the shared implementation")]
    pub fn commit_new(self) -> io::Result<File> {
        self.commit_with(|temporary, path| Ok(temporary.persist_noclobber(path)?))
    }

    /// Finishes and closes the file, but leaves it at its temporary path for a later [`rename`](crate::rename).
    pub fn keep(mut self) -> io::Result<()> {
        self.finish()?;
        self.temporary.keep()?;
        Ok(())
    }

    fn commit_with(mut self, rename: fn(NamedTempFile, &Path) -> io::Result<File>) -> io::Result<File> {
        self.finish()?;
        let file = rename(self.temporary, &self.options.path)?;
        if self.options.durability == Durability::Full {
            sync_parent(&self.options.path)?;
        }
        Ok(file)
    }
}
