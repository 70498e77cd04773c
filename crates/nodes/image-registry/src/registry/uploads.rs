//! Unfinished uploads of blobs. An upload is only a file, so it continues after a restart or on another replica.

use std::fs::File;
use std::io::{self, Seek};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use data_encoding::HEXLOWER;
use durable_files::{ignore_not_found, remove_if_exists};
use jiff::Timestamp;
use oci::{Digest, DigestReader};
use ring::rand::SystemRandom;

use super::{FileLock, Registry, UPLOADS_DIRECTORY, encode_within_limit, list};
use crate::{ErrorKind, Repository, Result};

/// A further upload replaces the one that has been idle for the longest time.
const MAX_UPLOADS: usize = 128;
const UPLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
const ID_BYTES: usize = 16;

/// An upload that no other request can use while this value exists.
pub(crate) struct Upload {
    pub(crate) id: String,
    path: PathBuf,
    lock: FileLock,
}

impl Upload {
    pub(crate) fn length(&self) -> io::Result<u64> {
        Ok(self.lock.0.metadata()?.len())
    }

    pub(crate) fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.lock.0.write_all_at(bytes, offset)
    }

    pub(crate) fn truncate(&self, length: u64) -> io::Result<()> {
        self.lock.0.set_len(length)
    }

    /// Checks the content against its digest, and makes it durable.
    pub(crate) fn verify(&self, digest: &Digest) -> Result<()> {
        let mut file = &self.lock.0;
        file.rewind()?;
        let (found, _) = DigestReader::new(io::BufReader::with_capacity(1 << 20, file), u64::MAX).finish()?;
        if found != *digest {
            return Err(ErrorKind::DigestInvalid.with(format!("the upload has the digest {found}, not {digest}")));
        }
        Ok(file.sync_all()?)
    }

    pub(crate) fn discard(&self) -> io::Result<()> {
        remove_if_exists(&self.path)
    }
}

impl Registry {
    pub(crate) fn begin_upload(&self, repository: &Repository) -> Result<Upload> {
        self.create_directories()?;
        let uploads = self.uploads_by_age()?;
        let excess = (uploads.len() + 1).saturating_sub(MAX_UPLOADS);
        uploads.iter().take(excess).try_for_each(|(_, path)| remove_unless_locked(path))?;
        let random = ring::rand::generate::<[u8; ID_BYTES]>(&SystemRandom::new());
        let id = HEXLOWER.encode(&random.map_err(|_| io::Error::other("no random numbers are available"))?.expose());
        File::options().write(true).create_new(true).mode(0o600).open(self.upload_path(repository, &id))?;
        self.resume_upload(repository, &id)
    }

    pub(crate) fn resume_upload(&self, repository: &Repository, id: &str) -> Result<Upload> {
        let unknown = || ErrorKind::UploadUnknown.with("the upload has expired or was cancelled; push again");
        if !HEXLOWER.decode(id.as_bytes()).is_ok_and(|bytes| bytes.len() == ID_BYTES) {
            return Err(unknown());
        }
        let path = self.upload_path(repository, id);
        let file = ignore_not_found(File::options().read(true).write(true).open(&path))?.ok_or_else(unknown)?;
        let busy = || ErrorKind::UploadInvalid.with("another request is writing to this upload; wait for its response");
        let lock = FileLock::try_acquire(file)?.ok_or_else(busy)?;
        // The previous holder of the lock may have turned the file into a blob, which must not change.
        if !path.try_exists()? {
            return Err(unknown());
        }
        Ok(Upload { id: id.to_owned(), path, lock })
    }

    /// Turns an upload that has passed [`Upload::verify`] into a blob.
    pub(crate) fn finish_upload(&self, repository: &Repository, upload: &Upload, digest: &Digest) -> Result<()> {
        let _lock = self.lock_index()?;
        let mut index = self.read_index()?;
        index.add_pending(repository, digest.clone(), Timestamp::now())?;
        let encoded_index = encode_within_limit(&index)?;
        durable_files::rename(&upload.path, &self.blob_path(digest))?;
        self.write_index(&encoded_index)
    }

    pub(super) fn remove_expired_uploads(&self, now: Timestamp) -> io::Result<()> {
        let uploads = self.uploads_by_age()?;
        let mut expired =
            uploads.iter().filter(|(written_at, _)| *written_at + UPLOAD_IDLE_TIMEOUT < SystemTime::from(now));
        expired.try_for_each(|(_, path)| remove_unless_locked(path))
    }

    /// Removes a repository's uploads, except those that a request is writing to.
    pub(super) fn remove_uploads_to(&self, repository: &Repository) -> io::Result<()> {
        let prefix = file_prefix(repository);
        let uploads = list(&self.path(UPLOADS_DIRECTORY))?;
        let mut matching = uploads.iter().filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix));
        matching.try_for_each(|entry| remove_unless_locked(&entry.path()))
    }

    /// Lists the uploads with the times of their last writes, oldest first.
    fn uploads_by_age(&self) -> io::Result<Vec<(SystemTime, PathBuf)>> {
        let mut uploads = Vec::new();
        for entry in list(&self.path(UPLOADS_DIRECTORY))? {
            if let Some(metadata) = ignore_not_found(entry.metadata())? {
                uploads.push((metadata.modified()?, entry.path()));
            }
        }
        uploads.sort();
        Ok(uploads)
    }

    fn upload_path(&self, repository: &Repository, id: &str) -> PathBuf {
        self.path(UPLOADS_DIRECTORY).join(file_prefix(repository) + id)
    }
}

fn file_prefix(repository: &Repository) -> String {
    format!("{}-", Digest::of(repository.as_str().as_bytes()).hex())
}

fn remove_unless_locked(path: &Path) -> io::Result<()> {
    let Some(file) = ignore_not_found(File::options().write(true).open(path))? else { return Ok(()) };
    match FileLock::try_acquire(file)? {
        Some(_lock) => remove_if_exists(path),
        None => Ok(()),
    }
}
