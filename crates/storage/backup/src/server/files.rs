//! Appends the files of the state directory to a backup. All functions block.

use super::{Omission, OmissionHandler, omission};
use crate::archive::RecordSink;
use crate::disk::file_names;
use crate::volumes::{Failure, Volumes};
use crate::{Error, Result};
use archive_format::{MISSING, NOT_MOUNTED, TRUNCATED};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt;
use store::keys::KeyKind;
use store::{Revision, Store};
use stored_files::{Backup, ClustersDirectory, INDEX_FILE, Kind, Owner};
use tokio::runtime::Handle;

const REPLACED: &str = "the cluster was restored in place during the backup; back up again";

pub(crate) struct FileWriter<'a, W> {
    writer: &'a mut W,
    volumes: &'a Volumes,
    /// Without a handler, a file that cannot be copied fails the backup.
    on_omission: Option<OmissionHandler>,
    runtime: &'a Handle,
    /// The paths of the current kind and owner that must exist, and that are neither written nor omitted yet.
    awaited: BTreeSet<String>,
    /// The store, and the revision of the entries that go with the files.
    entries: Option<(&'a dyn Store, Revision)>,
}

impl<'a, W: RecordSink> FileWriter<'a, W> {
    pub(crate) fn new(
        writer: &'a mut W,
        volumes: &'a Volumes,
        on_omission: Option<OmissionHandler>,
        runtime: &'a Handle,
    ) -> Self {
        Self { writer, volumes, on_omission, runtime, awaited: BTreeSet::new(), entries: None }
    }

    /// Omits the volumes of each cluster that has been restored in place since `revision`.
    pub(crate) fn for_revision(self, store: &'a dyn Store, revision: Revision) -> Self {
        Self { entries: Some((store, revision)), ..self }
    }

    /// Appends the files of the logical clusters in `clusters`, and those of the server.
    pub(crate) fn write_all(&mut self, clusters: &BTreeSet<String>) -> Result<()> {
        let inventory = self.volumes.inventory();
        if !self.runtime.block_on(inventory.is_mounted())? {
            self.omit(ClustersDirectory::NAME.to_owned(), io::Error::other(NOT_MOUNTED).into())?;
        }
        if let Err(error) = self.runtime.block_on(inventory.record_indexes()) {
            tracing::warn!(%error, "cannot record the new indexes of images");
        }
        let recorded = self.runtime.block_on(inventory.owners())?;
        for parent in [Owner::Cluster.parent(), Owner::ImageStore.parent()] {
            let mut owners = BTreeSet::from_iter(file_names(&self.volumes.disk().state_dir.join(parent))?);
            let recorded = recorded.iter().filter(|(kind, _)| kind.declaration().owner.parent() == parent);
            owners.extend(recorded.map(|(_, owner)| owner.clone()));
            if parent == ClustersDirectory::NAME {
                owners.retain(|owner| clusters.contains(owner));
            }
            for owner in &owners {
                Kind::below(parent).try_for_each(|kind| self.write_kind(kind, owner))?;
            }
        }
        Ok(())
    }

    pub(crate) fn write_kind(&mut self, kind: Kind, owner: &str) -> Result<()> {
        match kind.declaration().backup {
            Backup::None => Ok(()),
            Backup::DiskImages => self.write_volumes(&kind.relative_path(owner), owner),
            Backup::Files => self.write_checked(kind, owner, Self::write_tree),
            Backup::Registry => self.write_checked(kind, owner, Self::write_registry),
            Backup::LockedFiles => self.write_checked(kind, owner, Self::write_locked),
        }
    }

    /// Calls `write` with the path of an owner's files, and omits each required file that it has not found.
    fn write_checked(&mut self, kind: Kind, owner: &str, write: fn(&mut Self, &str) -> Result<()>) -> Result<()> {
        let inventory = self.volumes.inventory();
        let directory = kind.relative_path(owner);
        let prefix = format!("{directory}/");
        match self.runtime.block_on(inventory.required(kind, owner)) {
            Ok(names) => self.awaited = names.iter().map(|name| format!("{prefix}{name}")).collect(),
            Err(error) => self.record_omission(directory.clone(), error.into())?,
        }
        write(self, &directory)?;
        let absent = std::mem::take(&mut self.awaited).iter().map(|path| path[prefix.len()..].to_owned()).collect();
        for name in self.runtime.block_on(inventory.confirm_missing(kind, owner, absent))? {
            self.record_omission(format!("{prefix}{name}"), io::Error::new(ErrorKind::NotFound, MISSING).into())?;
        }
        Ok(())
    }

    fn write_volumes(&mut self, directory: &str, cluster: &str) -> Result<()> {
        let Self { volumes, runtime, entries, .. } = *self;
        let check = || require_not_restored(runtime, entries, cluster);
        // The copy reports a directory that cannot be read.
        let has_space = runtime.block_on(volumes.has_space_for_copies(cluster)).unwrap_or(true);
        let mut copies = has_space.then(|| runtime.block_on(volumes.snapshot_available(cluster)));
        let is_full = |error: &Error| matches!(error, Error::Io(error) if error.kind() == ErrorKind::StorageFull);
        if copies.as_ref().is_none_or(|copies| copies.as_ref().is_err_and(is_full)) {
            match self.writer.write_volumes_in_place(volumes, cluster, &check) {
                Some(Ok(failures)) => return self.omit_images(directory, failures),
                Some(Err(error @ Error::Repository(_))) => return Err(error),
                Some(Err(error)) => copies = Some(Err(error)),
                None => {}
            }
        }
        let copies = copies.unwrap_or_else(|| runtime.block_on(volumes.snapshot_available(cluster)));
        let copies = match copies.and_then(|copies| check().map(|()| copies)) {
            Ok(copies) => copies,
            Err(error) => return self.omit(directory.to_owned(), error),
        };
        self.omit_images(directory, copies.failures)?;
        copies.snapshots.iter().try_for_each(|snapshot| snapshot.write_records(self.writer, &format!("{directory}/")))
    }

    fn omit_images(&mut self, directory: &str, failures: Vec<Failure>) -> Result<()> {
        for (name, error) in failures {
            let error = match error {
                Error::MissingImage(_) => io::Error::new(ErrorKind::NotFound, MISSING).into(),
                Error::TruncatedImage(_) => io::Error::other(TRUNCATED).into(),
                error => error,
            };
            self.omit(format!("{directory}/{name}"), error)?;
        }
        Ok(())
    }

    /// Appends the registry of an account, without its unfinished uploads. Pushes continue meanwhile.
    fn write_registry(&mut self, registry: &str) -> Result<()> {
        // The registry deletes no blob while this file is locked. It adds a blob before the index refers to it, so a
        // listing that follows the copy of the index has all of that index's blobs.
        let lock_path = self.volumes.disk().state_dir.join(registry).join("blobs.lock");
        let lock = File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(lock_path);
        let _lock = match lock.and_then(|file| file.lock_shared().map(|()| file)) {
            Ok(file) => file,
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(()),
            Err(error) => return self.omit(registry.to_owned(), error.into()),
        };
        self.write_tree(&format!("{registry}/{INDEX_FILE}"))?;
        self.write_tree(&format!("{registry}/blobs"))
    }

    /// Appends the imported images. `admin image import` and `admin image remove` lock their directory, so its index
    /// matches its files.
    fn write_locked(&mut self, relative: &str) -> Result<()> {
        let path = self.volumes.disk().state_dir.join(relative);
        let directory = match File::open(&path) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(()),
            directory => directory?,
        };
        directory.lock_shared()?;
        // The replicas of a server share the directory, and its writers on all hosts also lock this file.
        let mut lock_path = path.canonicalize()?.into_os_string();
        lock_path.push(".lock");
        let shared_lock = durable_files::ignore_not_found(File::open(lock_path))?;
        shared_lock.as_ref().map_or(Ok(()), File::lock_shared)?;
        self.write_tree(relative)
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
            self.writer.write_file(relative.to_owned(), &File::open(&path)?)?;
            self.awaited.remove(relative);
        }
        Ok(if path.is_dir() { file_names(&path)? } else { Vec::new() })
    }

    /// Continues without a file or directory in `clusters` that cannot be copied. Elsewhere, returns `error`.
    fn omit(&mut self, path: String, error: Error) -> Result<()> {
        if !path.starts_with(ClustersDirectory::NAME) {
            return Err(error);
        }
        let prefix = format!("{path}/");
        self.awaited.retain(|awaited| *awaited != path && !awaited.starts_with(&prefix));
        self.record_omission(path, error)
    }

    /// Records that the backup lacks a path. Returns `error` if the caller cannot report that.
    fn record_omission(&mut self, path: String, error: Error) -> Result<()> {
        self.volumes.disk().check_running()?;
        let Some(on_omission) = &mut self.on_omission else { return Err(error) };
        let omission = Omission::new(path, error.to_string());
        tracing::warn!(path = omission.path, reason = omission.reason, "a backup omits a file");
        self.writer.write(&omission::to_record(&omission)?)?;
        on_omission(omission);
        Ok(())
    }
}

/// Fails if the cluster has been restored in place since the revision in `entries`.
fn require_not_restored(runtime: &Handle, entries: Option<(&dyn Store, Revision)>, cluster: &str) -> Result<()> {
    let Some((store, revision)) = entries else { return Ok(()) };
    // A restore writes this key before it replaces the volumes.
    let restored = runtime.block_on(store.get(KeyKind::LastRestore.key(cluster).as_bytes(), None))?;
    if restored.is_some_and(|entry| entry.modified > revision) {
        return Err(io::Error::other(REPLACED).into());
    }
    Ok(())
}
