//! Unpacks the tree of a commit. Git only streams the objects; this module writes and verifies each file.

use super::SourceError;
use super::git::{Entry, Git};
use crate::config::document::text::Revision;
use crate::system::command::memory_file;
use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{OpenOptionsExt, symlink};
use std::path::Path;

/// The maximum length of a symlink's target.
const MAX_LINK_BYTES: u64 = 4096;

/// The size charged for each entry, which limits the number of empty files.
const ENTRY_BYTES: u64 = 512;

/// The maximum length of an object's header line in the output of `git cat-file --batch`.
const MAX_HEADER_BYTES: u64 = 200;

/// Modes of Git tree entries.
const SYMLINK_MODE: &str = "120000";
const EXECUTABLE_MODE: &str = "100755";

/// Writes all files of `commit` below `destination`, and subtracts their sizes from `remaining_bytes`.
pub(super) fn write(
    git: &Git<'_>,
    commit: &Revision,
    destination: &Path,
    remaining_bytes: &mut u64,
) -> Result<(), SourceError> {
    let write_error = || SourceError::io(format!("cannot write the source to {}", destination.display()));
    let mut ids = memory_file("objects").map_err(write_error())?;
    let mut entries = Vec::new();
    git.for_each_entry(commit, |entry| {
        if entry.mode != super::git::SUBMODULE_MODE {
            *remaining_bytes = remaining_bytes.checked_sub(ENTRY_BYTES).ok_or_else(|| too_large(&entry))?;
            writeln!(ids, "{}", entry.id).map_err(write_error())?;
            entries.push(entry);
        }
        Ok(())
    })?;
    ids.seek(SeekFrom::Start(0)).map_err(write_error())?;
    fs::create_dir_all(destination).map_err(write_error())?;
    let mut objects = BufReader::new(git.stream_objects(ids)?);
    // Links come last, so that no file is ever written through one.
    let mut links = Vec::new();
    for entry in entries {
        let size = read_object_size(&mut objects, &entry)?;
        *remaining_bytes = remaining_bytes.checked_sub(size).ok_or_else(|| too_large(&entry))?;
        let path = destination.join(entry.path.as_str());
        let mut verifier = BlobVerifier::new(&entry.id, size);
        if entry.mode == SYMLINK_MODE {
            if size > MAX_LINK_BYTES {
                return Err(SourceError::Refused(format!("the link {} is too long", entry.path)));
            }
            let mut link_target = Vec::new();
            verifier.copy(&mut objects, &mut link_target).map_err(write_error())?;
            links.push((path, link_target));
        } else {
            let mut file = create_file(&path, entry.mode == EXECUTABLE_MODE).map_err(write_error())?;
            verifier.copy(&mut objects, &mut file).map_err(write_error())?;
        }
        verifier.check(&entry)?;
        // Skip the newline that follows each object.
        objects.read_exact(&mut [0]).map_err(write_error())?;
    }
    for (path, link_target) in links {
        create_parent(&path)
            .and_then(|()| symlink(std::ffi::OsString::from_vec(link_target), &path))
            .map_err(write_error())?;
    }
    git.check_exit(objects.into_inner(), "cat-file")
}

fn too_large(entry: &Entry) -> SourceError {
    SourceError::Refused(format!("the source is larger than `repository.maximum_mebibytes`, at {}", entry.path))
}

fn read_object_size(objects: &mut impl BufRead, entry: &Entry) -> Result<u64, SourceError> {
    let mut line = String::new();
    let read = objects.take(MAX_HEADER_BYTES).read_line(&mut line);
    read.map_err(SourceError::io(format!("cannot read {}", entry.path)))?;
    let mut fields = line.split_ascii_whitespace();
    let is_expected = fields.next() == Some(entry.id.as_str()) && fields.next() == Some("blob");
    let size = fields.next().filter(|_| is_expected).and_then(|size| size.parse().ok());
    size.ok_or_else(|| SourceError::Refused(format!("the repository lacks the content of {}", entry.path)))
}

fn create_file(path: &Path, executable: bool) -> io::Result<File> {
    create_parent(path)?;
    let mode = if executable { 0o755 } else { 0o644 };
    File::options().write(true).create_new(true).mode(mode).open(path)
}

fn create_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)
}

/// Copies one blob and computes its object ID.
struct BlobVerifier {
    context: Context,
    size: u64,
}

impl BlobVerifier {
    fn new(id: &Revision, size: u64) -> Self {
        let algorithm = if id.as_str().len() == 64 { &SHA256 } else { &SHA1_FOR_LEGACY_USE_ONLY };
        let mut context = Context::new(algorithm);
        context.update(format!("blob {size}\0").as_bytes());
        Self { context, size }
    }

    fn copy(&mut self, reader: &mut impl Read, writer: &mut impl Write) -> io::Result<()> {
        let mut buffer = [0; 16 * 1024];
        let mut remaining = self.size;
        while remaining > 0 {
            let chunk_len = usize::try_from(remaining).unwrap_or(buffer.len()).min(buffer.len());
            let bytes_read = reader.read(&mut buffer[..chunk_len])?;
            if bytes_read == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.context.update(&buffer[..bytes_read]);
            writer.write_all(&buffer[..bytes_read])?;
            remaining -= bytes_read as u64;
        }
        Ok(())
    }

    fn check(self, entry: &Entry) -> Result<(), SourceError> {
        let id = data_encoding::HEXLOWER.encode(self.context.finish().as_ref());
        let mismatch = || SourceError::Refused(format!("the content of {} is not what was committed", entry.path));
        if id == entry.id.as_str() { Ok(()) } else { Err(mismatch()) }
    }
}
