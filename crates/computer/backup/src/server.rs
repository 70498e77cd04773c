//! Backup and restore of a whole server.
//!
//! A backup is an encrypted archive with the store's entries at one revision, followed by the files that cannot be
//! recreated: each cluster's volumes and retained logs, and the imported images.

mod external_vault;
mod restore;
#[cfg(test)]
mod tests;

pub use external_vault::ExternalVault;
pub use restore::{Summary, restore, significant_revision, verify};

use crate::archive::{Kind, Record, Writer};
use crate::disk::{self, file_names};
use crate::error::blocking;
use crate::stream::{self, ByteStream};
use crate::volumes::Volumes;
use crate::{Disk, Result};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind, Seek, Write};
use std::num::NonZeroUsize;
use std::sync::Arc;
use store::{KeyRange, RangeOptions, Revision, Store};
use tokio::runtime::Handle;
use vault::Key;

const PAGE_ENTRIES: usize = 256;
/// The leases of the running server processes.
const LEASE_PREFIX: &[u8] = b"replicas/";
/// The prefix of the keys that show which clusters exist.
const CLUSTER_PREFIX: &[u8] = b"lc/";

/// Reads the store, and returns a backup that is encrypted with `key`.
///
/// The store's entries are first written to a temporary file, because the store keeps a revision readable only briefly
/// and the stream's consumer may be slow.
///
/// # Errors
/// If the store fails or the disk is full. A later failure is reported within the archive.
pub async fn backup(store: Arc<dyn Store>, volumes: Arc<Volumes>, key: Key) -> Result<ByteStream> {
    backup_with_vault(store, None, volumes, key).await
}

/// Like [`backup`], and also includes the secrets of a vault outside the store.
///
/// # Errors
/// As for [`backup`], or if the vault fails.
pub async fn backup_with_vault(
    store: Arc<dyn Store>,
    vault: Option<ExternalVault>,
    volumes: Arc<Volumes>,
    key: Key,
) -> Result<ByteStream> {
    let (runtime, disk) = (Handle::current(), volumes.disk().clone());
    let (writer, clusters) = blocking(move || {
        let first_entry = RangeOptions { at: None, limit: Some(NonZeroUsize::MIN) };
        let revision = Handle::current().block_on(store.range(&all_keys(), first_entry))?.revision;
        let mut writer = Writer::with_revision(disk.scratch_file()?, Kind::Server, Some(key), Some(revision))?;
        let clusters = write_store(&mut writer, &*store, revision, vault.as_ref(), &disk)?;
        if let Some(vault) = vault {
            vault.write(&mut writer, revision, &disk)?;
        }
        Ok((writer, clusters))
    })
    .await?;
    Ok(stream::produce(move |mut output| {
        let (writer, mut start) = writer.replace_output(io::sink());
        start.rewind()?;
        io::copy(&mut start, &mut output)?;
        drop(start);
        let (mut writer, _) = writer.replace_output(output);
        match write_files(&mut writer, &volumes, &clusters, &runtime) {
            Ok(()) => writer.finish().map(drop),
            Err(error) => writer.abort(&error.to_string()),
        }
    }))
}

/// Keys that start with a zero byte belong to the store's driver.
fn all_keys() -> KeyRange {
    KeyRange { start: vec![1].into(), end: None }
}

/// Writes all entries as of a revision, and returns the names of the clusters.
fn write_store(
    writer: &mut Writer<File>,
    store: &dyn Store,
    revision: Revision,
    vault: Option<&ExternalVault>,
    disk: &Disk,
) -> Result<BTreeSet<String>> {
    let mut range = all_keys();
    let options = RangeOptions { at: Some(revision), limit: NonZeroUsize::new(PAGE_ENTRIES) };
    let mut clusters = BTreeSet::new();
    loop {
        let page = Handle::current().block_on(store.range(&range, options))?;
        disk.reserve(page.entries.iter().map(|entry| entry.value.len()).sum())?;
        let next_start = page.entries.last().filter(|_| page.more).map(|last| [&last.key[..], &[0]].concat());
        let is_omitted = |key: &[u8]| key.starts_with(LEASE_PREFIX) || vault.is_some_and(|vault| vault.replaces(key));
        for entry in page.entries.into_iter().filter(|entry| !is_omitted(&entry.key)) {
            clusters.extend(entry.key.strip_prefix(CLUSTER_PREFIX).map(|name| String::from_utf8_lossy(name).into()));
            writer.write(&Record::Entry(entry))?;
        }
        let Some(next_start) = next_start else { return Ok(clusters) };
        range.start = next_start.into();
    }
}

fn write_files(
    writer: &mut Writer<impl Write>,
    volumes: &Volumes,
    clusters: &BTreeSet<String>,
    runtime: &Handle,
) -> Result<()> {
    let disk = volumes.disk();
    for cluster in file_names(&disk.state_dir.join("clusters"))?.iter().filter(|name| clusters.contains(*name)) {
        for snapshot in runtime.block_on(volumes.snapshot(cluster))? {
            snapshot.write(writer, &format!("clusters/{cluster}/volumes/"))?;
        }
        write_tree(writer, disk, format!("clusters/{cluster}/logs"))?;
    }
    for version in file_names(&disk.state_dir.join("images"))? {
        let imported = format!("images/{version}/imported");
        // `image import` and `image remove` lock this directory, so its index matches its files.
        let Ok(directory) = File::open(disk.state_dir.join(&imported)) else { continue };
        directory.lock_shared()?;
        write_tree(writer, disk, imported)?;
    }
    Ok(())
}

/// Appends the regular files at or below a path in the state directory. Files that are deleted meanwhile are skipped.
fn write_tree(writer: &mut Writer<impl Write>, disk: &Disk, relative: String) -> Result<()> {
    let path = disk.state_dir.join(&relative);
    let opened = path.symlink_metadata().and_then(|metadata| metadata.is_file().then(|| File::open(&path)).transpose());
    match opened {
        Ok(Some(file)) => disk::write_file(writer, relative, &file),
        Ok(None) if path.is_dir() => {
            file_names(&path)?.iter().try_for_each(|name| write_tree(writer, disk, format!("{relative}/{name}")))
        }
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}
