//! Backup and restore of a whole server.
//!
//! A backup is an encrypted archive with the store's entries at one revision, followed by the files that cannot be
//! recreated. [`stored_files::Kind`] declares which those are.

mod external_vault;
mod files;
pub(crate) mod omission;
mod restore;
mod scan;
#[cfg(test)]
mod tests;

pub use archive_format::Omission;
pub(crate) use archive_format::{MISSING, NOT_MOUNTED, TRUNCATED};
pub use external_vault::ExternalVault;
pub(crate) use files::FileWriter;
pub(crate) use restore::describes_a_node;
pub use restore::{Report, Summary, drill_skipped_prefixes, inspect, restore, significant_revision};
pub(crate) use scan::all_keys;

use crate::archive::{Kind, Record, Writer};
use crate::error::blocking;
use crate::stream::{self, ByteStream};
use crate::volumes::Volumes;
use crate::{Disk, Error, Result};
use scan::Scan;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Seek};
use std::sync::Arc;
use store::keys::{Backup, KeyKind};
use store::{Revision, Store};
use tokio::runtime::Handle;
use vault::Key;

/// How often the store is read if the scan's watch falls behind the store's history.
const MAX_SCAN_ATTEMPTS: usize = 3;
/// The free space is checked once for this many bytes of entries.
const RESERVATION_BYTES: usize = 1 << 20;
/// The prefix of the keys of Cluster objects.
pub(crate) const CLUSTER_OBJECT_PREFIX: &[u8] = b"r/socialweb.computer/clusters/";

/// Receives each file that a backup omits.
pub type OmissionHandler = Box<dyn FnMut(Omission) + Send>;

/// Reads the store, and returns a backup that is encrypted with `key`. It includes the secrets of a `vault` outside the
/// store.
///
/// The store's entries are first written to a temporary file, so that a slow consumer of the stream does not prolong
/// the watch of the store.
///
/// With `on_omission`, the backup continues without a cluster's volume or log that cannot be copied. The archive lists
/// these files, and the handler receives each of them before the stream ends.
///
/// # Errors
/// If the store or the vault fails, or the disk is full. A later failure is reported within the archive.
pub async fn backup(
    store: Arc<dyn Store>,
    vault: Option<ExternalVault>,
    volumes: Arc<Volumes>,
    key: Key,
    on_omission: Option<OmissionHandler>,
) -> Result<ByteStream> {
    let (runtime, disk) = (Handle::current(), volumes.disk().clone());
    let scanned = store.clone();
    let (writer, clusters, revision) =
        blocking(move || write_store_with_retries(&scanned, vault.as_ref(), &disk, &key)).await?;
    Ok(stream::produce(move |mut output| {
        let (writer, mut start) = writer.replace_output(io::sink());
        start.rewind()?;
        io::copy(&mut start, &mut output)?;
        drop(start);
        let (mut writer, _) = writer.replace_output(output);
        let written = FileWriter::new(&mut writer, &volumes, on_omission, &runtime)
            .for_revision(&*store, revision)
            .write_all(&clusters);
        match written {
            Ok(()) => writer.finish().map(drop),
            Err(error) => writer.abort(&error.to_string()),
        }
    }))
}

/// Whether a backup has this key. The others describe this server, and not the one that a restore creates.
pub(crate) fn is_backed_up(key: &[u8]) -> bool {
    declared_backup(key) != Backup::Omitted
}

/// A key without a kind, such as that of an object, is restored.
fn declared_backup(key: &[u8]) -> Backup {
    KeyKind::of(key).map_or(Backup::Restored, |kind| kind.declaration().backup)
}

/// Starts an archive with all entries of the current revision. Also returns the names of the clusters, and
/// the revision.
pub(crate) fn write_store_with_retries(
    store: &Arc<dyn Store>,
    vault: Option<&ExternalVault>,
    disk: &Disk,
    key: &Key,
) -> Result<(Writer<File>, BTreeSet<String>, Revision)> {
    let mut attempts = 1;
    loop {
        match write_store(store, vault, disk, key) {
            Err(Error::Compacted) if attempts < MAX_SCAN_ATTEMPTS => attempts += 1,
            result => return result,
        }
    }
}

fn write_store(
    store: &Arc<dyn Store>,
    vault: Option<&ExternalVault>,
    disk: &Disk,
    key: &Key,
) -> Result<(Writer<File>, BTreeSet<String>, Revision)> {
    let runtime = Handle::current();
    let mut scan = runtime.block_on(Scan::start(store.clone()))?;
    let revision = scan.revision();
    let mut writer = Writer::with_revision(disk.scratch_file()?, Kind::Server, Some(key.clone()), Some(revision))?;
    let (mut clusters, mut reserved_bytes) = (BTreeSet::new(), 0);
    while let Some(entry) = runtime.block_on(scan.next())? {
        if !is_backed_up(&entry.key) || vault.is_some_and(|vault| vault.replaces(&entry.key)) {
            continue;
        }
        let bytes = entry.key.len() + entry.value.len();
        if bytes > reserved_bytes {
            reserved_bytes = bytes.max(RESERVATION_BYTES);
            disk.reserve(reserved_bytes)?;
        }
        reserved_bytes -= bytes;
        clusters.extend(KeyKind::LogicalCluster.cluster_of(&entry.key).map(str::to_owned));
        writer.write(&Record::Entry(entry))?;
    }
    if let Some(vault) = vault {
        vault.write(&mut writer, revision, disk)?;
    }
    Ok((writer, clusters, revision))
}
