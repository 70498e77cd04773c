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

/// Writes all files of `commit` below `into`, and subtracts their sizes from `budget`.
pub(super) fn write(git: &Git<'_>, commit: &Revision, into: &Path, budget: &mut u64) -> Result<(), SourceError> {
    let failed = || SourceError::io(format!("cannot write the source to {}", into.display()));
    let mut ids = memory_file("objects").map_err(failed())?;
    let mut entries = Vec::new();
    git.entries(commit, |entry| {
        if entry.mode != "160000" {
            *budget = budget.checked_sub(ENTRY_BYTES).ok_or_else(|| too_large(&entry))?;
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
        *budget = budget.checked_sub(size).ok_or_else(|| too_large(&entry))?;
        let path = into.join(entry.path.as_str());
        let mut verifier = BlobVerifier::new(&entry.id, size);
        if entry.mode == "120000" {
            if size > MAX_LINK_BYTES {
                return Err(SourceError::Refused(format!("the link {} is too long", entry.path)));
            }
            let mut to = Vec::new();
            verifier.copy(&mut objects, &mut to).map_err(failed())?;
            links.push((path, to));
        } else {
            let mut file = create(&path, entry.mode == "100755").map_err(failed())?;
            verifier.copy(&mut objects, &mut file).map_err(failed())?;
        }
        verifier.check(&entry)?;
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
    let is_expected = fields.next() == Some(entry.id.as_str()) && fields.next() == Some("blob");
    let size = fields.next().filter(|_| is_expected).and_then(|size| size.parse().ok());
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

    fn copy(&mut self, from: &mut impl Read, to: &mut impl Write) -> io::Result<()> {
        let mut buffer = [0; 16 * 1024];
        let mut remaining = self.size;
        while remaining > 0 {
            let limit = usize::try_from(remaining).unwrap_or(buffer.len()).min(buffer.len());
            let count = from.read(&mut buffer[..limit])?;
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.context.update(&buffer[..count]);
            to.write_all(&buffer[..count])?;
            remaining -= count as u64;
        }
        Ok(())
    }

    fn check(self, entry: &Entry) -> Result<(), SourceError> {
        let id: String = self.context.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        let mismatch = || SourceError::Refused(format!("the content of {} is not what was committed", entry.path));
        if id == entry.id.as_str() { Ok(()) } else { Err(mismatch()) }
    }
}
