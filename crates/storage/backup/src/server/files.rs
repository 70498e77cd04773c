//! Appends the files of the state directory to a backup. All functions block.

use super::{Omission, OmissionHandler};
use crate::archive::RecordSink;
use crate::disk::{self, file_names};
use crate::volumes::Volumes;
use crate::{Error, Result};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt;
use tokio::runtime::Handle;

pub(crate) struct FileWriter<'a, W> {
    pub(crate) writer: &'a mut W,
    pub(crate) volumes: &'a Volumes,
    /// Without a handler, a file that cannot be copied fails the backup.
    pub(crate) on_omission: Option<OmissionHandler>,
}

impl<W: RecordSink> FileWriter<'_, W> {
    /// Appends the volumes, logs and registries of `clusters`, and the imported images.
    pub(crate) fn write_all(&mut self, clusters: &BTreeSet<String>, runtime: &Handle) -> Result<()> {
        let state_dir = &self.volumes.disk().state_dir;
        for cluster in file_names(&state_dir.join("clusters"))?.iter().filter(|name| clusters.contains(*name)) {
            self.write_volumes(cluster, runtime)?;
            self.write_tree(&format!("clusters/{cluster}/logs"))?;
            self.write_registry(cluster)?;
        }
        for version in file_names(&state_dir.join("images"))? {
            let imported = format!("images/{version}/imported");
            // `admin image import` and `admin image remove` lock this directory, so its index matches its files.
            let Ok(directory) = File::open(state_dir.join(&imported)) else { continue };
            directory.lock_shared()?;
            // The replicas of a server share the directory, and its writers on all hosts also lock this file.
            let mut lock_path = state_dir.join(&imported).canonicalize()?.into_os_string();
            lock_path.push(".lock");
            let shared_lock = durable_files::ignore_not_found(File::open(lock_path))?;
            shared_lock.as_ref().map_or(Ok(()), File::lock_shared)?;
            self.write_tree(&imported)?;
        }
        Ok(())
    }

    fn write_volumes(&mut self, cluster: &str, runtime: &Handle) -> Result<()> {
        let directory = format!("clusters/{cluster}/volumes");
        let copies = match runtime.block_on(self.volumes.snapshot_available(cluster)) {
            Ok(copies) => copies,
            Err(error) => return self.omit(directory, error),
        };
        for (name, error) in copies.failures {
            self.omit(format!("{directory}/{name}"), error)?;
        }
        copies.snapshots.iter().try_for_each(|snapshot| snapshot.write_records(self.writer, &format!("{directory}/")))
    }

    /// Appends the registry of an account, without its unfinished uploads. Pushes continue meanwhile.
    fn write_registry(&mut self, account: &str) -> Result<()> {
        let registry = format!("clusters/{account}/registry");
        // The registry deletes no blob while this file is locked. It adds a blob before the index refers to it, so a
        // listing that follows the copy of the index has all of that index's blobs.
        let lock_path = self.volumes.disk().state_dir.join(&registry).join("blobs.lock");
        let lock = File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(lock_path);
        let _lock = match lock.and_then(|file| file.lock_shared().map(|()| file)) {
            Ok(file) => file,
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(()),
            Err(error) => return self.omit(registry, error.into()),
        };
        self.write_tree(&format!("{registry}/index.json"))?;
        self.write_tree(&format!("{registry}/blobs"))
    }

    /// Appends the regular files at or below a path in the state directory. Files that are deleted meanwhile are skipped.
    fn write_tree(&mut self, relative: &str) -> Result<()> {
        match self.write_file_or_list(relative) {
            Ok(names) => names.iter().try_for_each(|name| self.write_tree(&format!("{relative}/{name}"))),
            Err(Error::Io(error)) if error.kind() == ErrorKind::NotFound => Ok(()),
            // The archive's consumer is gone.
            Err(Error::Io(error)) if error.kind() == ErrorKind::BrokenPipe => Err(error.into()),
            Err(error @ Error::Repository(_)) => Err(error),
            Err(error) => self.omit(relative.to_owned(), error),
        }
    }

    /// Appends a regular file, or returns the names in a directory.
    fn write_file_or_list(&mut self, relative: &str) -> Result<Vec<String>> {
        let path = self.volumes.disk().state_dir.join(relative);
        if path.symlink_metadata()?.is_file() {
            disk::write_file(self.writer, relative.to_owned(), &File::open(&path)?)?;
        }
        Ok(if path.is_dir() { file_names(&path)? } else { Vec::new() })
    }

    /// Records that a cluster's file is missing from the backup. Returns `error` if the backup cannot continue.
    fn omit(&mut self, path: String, error: Error) -> Result<()> {
        self.volumes.disk().check_running()?;
        let is_of_cluster = path.starts_with("clusters/");
        let Some(on_omission) = self.on_omission.as_mut().filter(|_| is_of_cluster) else { return Err(error) };
        let omission = Omission { path, reason: error.to_string() };
        tracing::warn!(path = omission.path, reason = omission.reason, "a backup omits a cluster's file");
        self.writer.write(&omission.to_record()?)?;
        on_omission(omission);
        Ok(())
    }
}
