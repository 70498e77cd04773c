//! Copies sparse files within the state directory, and into and out of archives. All functions block.

use crate::archive::{Record, RecordSink};
use crate::{Error, Result};
use runtime::Shutdown;
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;
use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use stored_files::content;

/// A state directory, and the conditions under which copying into it stops.
#[derive(Clone, Debug)]
pub struct Disk {
    /// The state directory.
    pub state_dir: PathBuf,
    /// A copy fails rather than leave less free space than this.
    pub min_free_bytes: u64,
    /// Cancels the copies in progress.
    pub shutdown: Shutdown,
}

impl Disk {
    /// Creates a file without a name, which the kernel deletes when it is closed or the process crashes.
    pub(crate) fn scratch_file(&self) -> io::Result<File> {
        tempfile::tempfile_in(&self.state_dir)
    }

    /// Creates a file and its directories, which only the owner can access. Fails if the file exists.
    pub(crate) fn create(&self, path: &Path) -> io::Result<File> {
        DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(path))?;
        File::options().read(true).write(true).create_new(true).mode(0o600).open(path)
    }

    /// Fsyncs a file, and the directories between it and the state directory.
    pub(crate) fn sync(&self, path: &Path) -> io::Result<()> {
        let mut paths = path.ancestors().take_while(|path| path.starts_with(&self.state_dir));
        paths.try_for_each(durable_files::sync)
    }

    pub(crate) fn check_running(&self) -> io::Result<()> {
        if self.shutdown.is_triggered() { Err(io::Error::other("the process is stopping")) } else { Ok(()) }
    }

    /// Like [`Self::reserve_for`], for a [scratch file](Self::scratch_file).
    pub(crate) fn reserve(&self, bytes: usize) -> io::Result<()> {
        self.reserve_for(&File::open(&self.state_dir)?, bytes as u64)
    }

    /// Fails if writing `bytes` more to `target` would leave too little free space on its file system, or the server is
    /// stopping.
    pub(crate) fn reserve_for(&self, target: &File, bytes: u64) -> io::Result<()> {
        self.check_running()?;
        content::require_free_space(target, self.min_free_bytes.saturating_add(bytes))
    }

    /// Copies `size` bytes into an empty file. Shares their blocks if the file system supports reflinks.
    pub(crate) fn copy(&self, source: &File, target: &File, size: u64) -> Result<()> {
        self.reserve_for(target, 0)?;
        if content::reflink(source, target) {
            return Ok(());
        }
        Ok(content::copy(source, target, size, |bytes| self.reserve_for(target, bytes))?)
    }
}

/// Returns the free and the total bytes of the file system that has `path`.
///
/// # Errors
/// If `path` does not exist, or cannot be reached.
pub fn file_system_space(path: &Path) -> io::Result<(u64, u64)> {
    let space = rustix::fs::statvfs(path)?;
    Ok((space.f_bavail.saturating_mul(space.f_frsize), space.f_blocks.saturating_mul(space.f_frsize)))
}

/// Appends a file to an archive.
pub(crate) fn write_file(writer: &mut impl RecordSink, path: String, file: &File) -> Result<()> {
    let size = file.metadata()?.len();
    writer.write(&Record::File { path, size })?;
    content::for_each_chunk(file, size, |offset, bytes| writer.write(&Record::Data { offset, bytes: bytes.into() }))
}

/// Reads a range, with zeros after the end of the file. The result is empty if the range has no data.
pub(crate) fn read_unless_hole(file: &File, range: Range<u64>) -> io::Result<Vec<u8>> {
    let data_start = match seek(file, SeekFrom::Data(range.start)) {
        Err(Errno::NXIO) => range.end,
        start => start?,
    };
    if data_start >= range.end {
        return Ok(Vec::new());
    }
    let mut content = vec![0; (range.end - range.start) as usize];
    let mut position = data_start;
    while position < range.end {
        match file.read_at(&mut content[(position - range.start) as usize..], position)? {
            0 => break,
            length => position += length as u64,
        }
    }
    Ok(content)
}

/// A file that is being extracted from an archive. It never grows beyond its declared size.
pub(crate) struct Extraction {
    file: File,
    size: u64,
    /// The end of the last part.
    position: u64,
}

impl Extraction {
    pub(crate) fn create(disk: &Disk, path: &Path, size: u64) -> Result<Self> {
        let file = disk.create(path).map_err(|error| match error.kind() {
            ErrorKind::AlreadyExists => Error::Damaged("it contains a file twice"),
            _ => error.into(),
        })?;
        Self::into_file(file, size)
    }

    /// Extracts into a file that is empty.
    pub(crate) fn into_file(file: File, size: u64) -> Result<Self> {
        file.set_len(size)?;
        Ok(Self { file, size, position: 0 })
    }

    pub(crate) fn file(&self) -> &File {
        &self.file
    }

    pub(crate) fn write(&mut self, disk: &Disk, offset: u64, bytes: &[u8]) -> Result<()> {
        let end = offset.saturating_add(bytes.len() as u64);
        if bytes.is_empty() || offset < self.position || end > self.size {
            return Err(Error::Damaged("a file's data is out of order or exceeds its size"));
        }
        self.position = end;
        disk.reserve_for(&self.file, bytes.len() as u64)?;
        Ok(self.file.write_all_at(bytes, offset)?)
    }
}

/// Lists a directory, which may be missing. Names that are not UTF-8 are skipped, because the server creates none.
pub(crate) fn file_names(directory: &Path) -> io::Result<Vec<String>> {
    let entries = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let names = entries.map(|entry| entry.map(|entry| entry.file_name().into_string().ok()));
    let mut names = names.filter_map(Result::transpose).collect::<io::Result<Vec<_>>>()?;
    names.sort();
    Ok(names)
}
