//! The *catalogs* of a backup: [archives](crate::archive) that no other backup shares. All functions block.
//!
//! A catalog is stored in parts, of which only the last is shorter than [`PART_BYTES`]. Each part is sealed with its
//! path, so that it is not valid in another backup.

use super::manifest::time_of;
use super::objects::Objects;
use super::pack::{ChunkId, ID_BYTES};
use super::{seal, unseal};
use crate::archive::{Reader, Record};
use crate::{Error, Result};
use bytes::Bytes;
use std::fs::File;
use std::io::{self, BufReader, Cursor, Read, Seek, SeekFrom};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use vault::Key;

pub(super) const CATALOGS: &str = "catalogs";
const PART_BYTES: usize = 8 << 20;

/// The content of a catalog.
#[derive(Clone, Copy)]
pub(super) enum Content {
    /// The entries of the store.
    Entries,
    /// The files and omissions. A `Data` record has the IDs of consecutive chunks instead of their content.
    Files,
    /// The stamps of a checkpoint's files, as the [changes](super::timeline::change) of a moment.
    Stamps,
}

/// The paths of the parts of an archive.
pub(super) struct Paths {
    pub(super) first: String,
    /// Each other part has this path, followed by its number.
    pub(super) stem: String,
}

impl Paths {
    pub(super) fn of_catalog(backup_id: &str, content: Content) -> Self {
        let content = match content {
            Content::Entries => "entries",
            Content::Files => "files",
            Content::Stamps => "stamps",
        };
        let stem = format!("{CATALOGS}/{backup_id}.{content}");
        Self { first: format!("{stem}.0"), stem }
    }

    fn of_part(&self, part: u64) -> String {
        if part == 0 { self.first.clone() } else { format!("{}.{part}", self.stem) }
    }

    /// Returns the path and the size of each object that stores an archive of this length.
    pub(super) fn objects(&self, key: &Key, archive_bytes: u64) -> Result<Vec<(String, u64)>> {
        let part_bytes = PART_BYTES as u64;
        let seal_bytes = seal(key, b"", b"")?.len() as u64;
        let mut objects = Vec::new();
        for part in 0..=archive_bytes / part_bytes {
            let content_bytes = (archive_bytes - part * part_bytes).min(part_bytes);
            objects.push((self.of_part(part), content_bytes + seal_bytes));
        }
        Ok(objects)
    }
}

/// Returns the ID of the backup to which a part with this name belongs.
pub(super) fn backup_of(part_name: &str) -> Option<&str> {
    part_name.split_once('.').map(|(id, _)| id).filter(|id| time_of(id).is_some())
}

/// Uploads a complete archive.
pub(super) fn upload(objects: &Objects, key: &Key, backup_id: &str, content: Content, file: File) -> Result<()> {
    upload_parts(objects, key, &Paths::of_catalog(backup_id, content), file)
}

/// Uploads a complete archive. Its first part is written last.
pub(super) fn upload_parts(objects: &Objects, key: &Key, paths: &Paths, mut file: File) -> Result<()> {
    for part in (0..=file.metadata()?.len() / PART_BYTES as u64).rev() {
        let path = paths.of_part(part);
        let mut bytes = Vec::new();
        file.seek(SeekFrom::Start(part * PART_BYTES as u64))?;
        (&file).take(PART_BYTES as u64).read_to_end(&mut bytes)?;
        objects.wait(objects.put(&path, seal(key, path.as_bytes(), &bytes)?.into()))?;
    }
    Ok(())
}

/// Splits the content of a `Data` record in the catalog of files.
pub(super) fn chunk_ids(bytes: &[u8]) -> &[ChunkId] {
    bytes.as_chunks::<ID_BYTES>().0
}

/// Reads a catalog. A missing or changed part is an [`Error::DamagedBackup`].
pub(super) struct Catalog {
    reader: Reader<Box<dyn Read + Send>>,
    archive_bytes: Arc<AtomicU64>,
}

impl Catalog {
    pub(super) fn open(objects: &Objects, key: &Key, backup_id: &str, content: Content) -> Result<Self> {
        Self::open_parts(objects, key, Paths::of_catalog(backup_id, content), None)
    }

    /// `first_part` is the first object, if the caller has downloaded it.
    pub(super) fn open_parts(objects: &Objects, key: &Key, paths: Paths, first_part: Option<Bytes>) -> Result<Self> {
        let archive_bytes = Arc::new(AtomicU64::new(0));
        let parts = Parts {
            objects: objects.clone(),
            key: key.clone(),
            paths,
            first_part,
            next: Some(0),
            current: Cursor::default(),
            downloaded_bytes: archive_bytes.clone(),
        };
        Self::open_input(Box::new(parts), key, archive_bytes)
    }

    /// Opens an archive in a temporary file.
    pub(super) fn open_file(mut file: File, key: &Key) -> Result<Self> {
        file.rewind()?;
        let archive_bytes = Arc::new(AtomicU64::new(file.metadata()?.len()));
        Self::open_input(Box::new(BufReader::new(file)), key, archive_bytes)
    }

    fn open_input(input: Box<dyn Read + Send>, key: &Key, archive_bytes: Arc<AtomicU64>) -> Result<Self> {
        let mut reader = Reader::open(input).map_err(original_error)?;
        reader.decrypt_with(std::slice::from_ref(key))?;
        Ok(Self { reader, archive_bytes })
    }

    pub(super) fn next_record(&mut self) -> Result<Option<Record>> {
        self.reader.next_record().map_err(original_error)
    }

    /// The length of the archive, once all its records have been read.
    pub(super) fn archive_bytes(&self) -> u64 {
        self.archive_bytes.load(Ordering::Relaxed)
    }
}

/// Unwraps an error that has passed through [`Read`].
fn original_error(error: Error) -> Error {
    match error {
        Error::Io(error) => error.downcast().unwrap_or_else(Error::Io),
        error => error,
    }
}

struct Parts {
    objects: Objects,
    key: Key,
    paths: Paths,
    first_part: Option<Bytes>,
    next: Option<u64>,
    current: Cursor<Vec<u8>>,
    downloaded_bytes: Arc<AtomicU64>,
}

impl Parts {
    fn download(&mut self, part: u64) -> Result<Vec<u8>> {
        let path = self.paths.of_part(part);
        let damaged = |problem| Error::DamagedBackup(format!("the object {path} {problem}"));
        let sealed = match self.first_part.take() {
            Some(sealed) => sealed,
            None => self.objects.wait(self.objects.get(&path))?.ok_or_else(|| damaged("is missing"))?,
        };
        unseal(&self.key, path.as_bytes(), &sealed).ok_or_else(|| damaged("fails authentication"))
    }
}

impl Read for Parts {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let is_exhausted = self.current.position() == self.current.get_ref().len() as u64;
        if let Some(part) = self.next.filter(|_| is_exhausted) {
            let bytes = self.download(part).map_err(io::Error::other)?;
            self.next = (bytes.len() == PART_BYTES).then_some(part + 1);
            self.downloaded_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
            self.current = Cursor::new(bytes);
        }
        self.current.read(buffer)
    }
}
