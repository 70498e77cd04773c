//! Writes the tree of a commit. Git only reads it out; every file is written here, and verified by its id.

use super::SourceError;
use super::git::{Entry, Git};
use crate::command::memory_file;
use crate::document::text::Revision;
use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{OpenOptionsExt, symlink};
use std::path::Path;

/// The longest that a link may point.
const LINK_BYTES: u64 = 4096;

/// What a file takes that holds nothing, so that there cannot be too many.
const ENTRY_BYTES: u64 = 512;

/// Writes all files of `commit` below `into`, at most `room` bytes, of which it takes what it used.
pub(super) fn write(git: &Git<'_>, commit: &Revision, into: &Path, room: &mut u64) -> Result<(), SourceError> {
    let failed = || SourceError::io(format!("cannot write the source to {}", into.display()));
    let mut ids = memory_file("objects").map_err(failed())?;
    let mut entries = Vec::new();
    git.entries(commit, |entry| {
        if entry.mode != "160000" {
            *room = room.checked_sub(ENTRY_BYTES).ok_or_else(|| too_large(&entry))?;
            writeln!(ids, "{}", entry.id).map_err(failed())?;
            entries.push(entry);
        }
        Ok(())
    })?;
    ids.seek(SeekFrom::Start(0)).map_err(failed())?;
    fs::create_dir_all(into).map_err(failed())?;
    let mut objects = BufReader::new(git.batch(ids)?);
    // Links come last, so that no file is ever written through one.
    let mut links = Vec::new();
    for entry in entries {
        let size = header(&mut objects, &entry)?;
        *room = room.checked_sub(size).ok_or_else(|| too_large(&entry))?;
        let path = into.join(entry.path.as_str());
        let mut verified = Verified::new(&entry.id, size);
        if entry.mode == "120000" {
            if size > LINK_BYTES {
                return Err(SourceError::Refused(format!("the link {} is too long", entry.path)));
            }
            let mut to = Vec::new();
            verified.copy(&mut objects, &mut to).map_err(failed())?;
            links.push((path, to));
        } else {
            let mut file = create(&path, entry.mode == "100755").map_err(failed())?;
            verified.copy(&mut objects, &mut file).map_err(failed())?;
        }
        verified.check(&entry)?;
        objects.read_exact(&mut [0]).map_err(failed())?;
    }
    for (path, to) in links {
        parent(&path).and_then(|()| symlink(std::ffi::OsString::from_vec(to), &path)).map_err(failed())?;
    }
    git.succeeded(objects.into_inner(), "cat-file")
}

fn too_large(entry: &Entry) -> SourceError {
    SourceError::Refused(format!("the source is larger than `repository.maximum_mebibytes`, at {}", entry.path))
}

fn header(objects: &mut impl BufRead, entry: &Entry) -> Result<u64, SourceError> {
    let mut line = String::new();
    let read = objects.take(200).read_line(&mut line);
    read.map_err(SourceError::io(format!("cannot read {}", entry.path)))?;
    let mut fields = line.split_ascii_whitespace();
    let named = fields.next() == Some(entry.id.as_str()) && fields.next() == Some("blob");
    let size = fields.next().filter(|_| named).and_then(|size| size.parse().ok());
    size.ok_or_else(|| SourceError::Refused(format!("the repository lacks the content of {}", entry.path)))
}

fn create(path: &Path, executable: bool) -> io::Result<File> {
    parent(path)?;
    let mode = if executable { 0o755 } else { 0o644 };
    File::options().write(true).create_new(true).mode(mode).open(path)
}

fn parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)
}

/// Reads one object and works out its id.
struct Verified {
    context: Context,
    size: u64,
}

impl Verified {
    fn new(id: &Revision, size: u64) -> Self {
        let algorithm = if id.as_str().len() == 64 { &SHA256 } else { &SHA1_FOR_LEGACY_USE_ONLY };
        let mut context = Context::new(algorithm);
        context.update(format!("blob {size}\0").as_bytes());
        Self { context, size }
    }

    fn copy(&mut self, from: &mut impl Read, to: &mut impl Write) -> io::Result<()> {
        let mut buffer = [0; 16 * 1024];
        let mut left = self.size;
        while left > 0 {
            let most = usize::try_from(left).unwrap_or(buffer.len()).min(buffer.len());
            let count = from.read(&mut buffer[..most])?;
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.context.update(&buffer[..count]);
            to.write_all(&buffer[..count])?;
            left -= count as u64;
        }
        Ok(())
    }

    fn check(self, entry: &Entry) -> Result<(), SourceError> {
        let id: String = self.context.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        let other = || SourceError::Refused(format!("the content of {} is not what was committed", entry.path));
        if id == entry.id.as_str() { Ok(()) } else { Err(other()) }
    }
}
