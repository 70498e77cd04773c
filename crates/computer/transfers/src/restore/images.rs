//! Restores the pushed and imported images that a cluster's workloads name, and that the host no longer has.
//!
//! The host keeps no image for the sake of a backup. Each backup has all of them instead.

use super::{Records, Requester};
use crate::{Transfers, needed_images};
use api::account::{ROOT, owning_account};
use apimachinery::status::ApiError;
use apiserver::registry::ClusterContent;
use backup::archive::Record;
use image_registry::workloads::{KINDS, own_image_name};
use image_registry::{Recovery, Reference, Registry};
use serde_json::Value;
use std::collections::BTreeSet;
use stored_files::{ClustersDirectory, INDEX_FILE, Kind};
use tokio::runtime::Handle;

/// The images that a cluster in a backup needs.
pub(super) struct SavedImages {
    pub(super) backup: String,
    /// The logical cluster in that backup.
    pub(super) source: String,
    /// The names in its workloads.
    pub(super) names: Vec<String>,
    /// The hosts with which a name refers to the account's registry.
    pub(super) registry_hosts: Vec<String>,
    pub(super) requester: Requester,
    /// Whether the restore continues without them.
    pub(super) is_optional: bool,
}

/// Lists the images of the workloads.
pub(super) fn names(content: &ClusterContent) -> Result<Vec<String>, ApiError> {
    let mut names = BTreeSet::new();
    for object in content.export() {
        let (path, json) = object?;
        let is_workload = KINDS.iter().any(|(resource, _)| path.starts_with(&format!("{resource}/")));
        if is_workload && let Ok(object) = serde_json::from_slice::<Value>(&json) {
            names.extend(needed_images::of_object(&object));
        }
    }
    Ok(Vec::from_iter(names))
}

impl Transfers {
    /// Returns the images for the logical cluster `target`. This function blocks.
    pub(super) fn restore_images(&self, target: &str, images: &SavedImages) -> Result<(), ApiError> {
        let Err(mut error) = self.copy_images(target, images).and_then(|()| self.copy_imported_images(images)) else {
            return Ok(());
        };
        if images.is_optional {
            tracing::warn!(target_cluster = target, %error, "restoring a cluster without its removed images");
            return Ok(());
        }
        error.message = format!(
            "cannot restore the removed images that the cluster needs: {}. To continue without them, allow missing volumes",
            error.message
        );
        Err(super::catalog::with_missing_volumes_reason(error))
    }

    fn copy_images(&self, target: &str, images: &SavedImages) -> Result<(), ApiError> {
        let account = owning_account(target).unwrap_or(ROOT);
        let saved_account = owning_account(&images.source).unwrap_or(ROOT);
        let own_names = images.names.iter().filter_map(|name| own_image_name(name, &images.registry_hosts));
        let references: Vec<Reference> = own_names.filter_map(|name| Reference::parse(&name, String::new())).collect();
        if references.is_empty() {
            return Ok(());
        }
        let registry = Registry::of_account(ClustersDirectory::new(&self.disk.state_dir).path(), account);
        let missing = registry.unresolved(references).map_err(registry_error)?;
        if missing.is_empty() {
            return Ok(());
        }
        let directory = Kind::Registry.relative_path(saved_account) + "/";
        let saved_index = read_content(self.open_files(images, &directory, vec![INDEX_FILE.to_owned()])?)?;
        if saved_index.is_empty() {
            return Ok(());
        }
        let mut recovery = registry.recover(&saved_index, missing).map_err(registry_error)?;
        let files = recovery.files();
        if !files.is_empty() {
            let limits = Handle::current().block_on(self.volume_limits(account))?;
            let records = self.open_files(images, &directory, files)?;
            copy_blobs(records, &directory, &mut recovery, limits.account_bytes.unwrap_or(u64::MAX))?;
        }
        let count = recovery.finish().map_err(registry_error)?;
        if count > 0 {
            tracing::info!(account, backup = images.backup, count, "restored removed images");
        }
        Ok(())
    }

    /// Every cluster can use an imported image, so only the operator can undo its removal.
    fn copy_imported_images(&self, images: &SavedImages) -> Result<(), ApiError> {
        if images.requester != Requester::Operator || images.names.is_empty() {
            return Ok(());
        }
        let store = self.image_store().map_err(import_error)?;
        let missing = store.not_imported(&images.names).map_err(import_error)?;
        if missing.is_empty() {
            return Ok(());
        }
        let directory = images::Store::imported_directory() + "/";
        let saved_index = read_content(self.open_files(images, &directory, vec![INDEX_FILE.to_owned()])?)?;
        if saved_index.is_empty() {
            return Ok(());
        }
        let mut recovery = store.recover(&saved_index, &missing).map_err(import_error)?;
        let files = Vec::from_iter(recovery.files());
        if files.is_empty() {
            return Ok(());
        }
        let mut records = self.open_files(images, &directory, files)?;
        while let Some(record) = records.next()? {
            match record {
                Record::File { path, size } => {
                    let name = path.strip_prefix(&directory).unwrap_or_default();
                    recovery.start_file(name, size).map_err(import_error)?;
                }
                Record::Data { offset, bytes } => recovery.write(offset, &bytes).map_err(import_error)?,
                _ => {}
            }
        }
        let count = recovery.finish().map_err(import_error)?;
        tracing::info!(backup = images.backup, count, "restored imported images");
        Ok(())
    }

    /// Opens the backup for only these files in `directory`.
    fn open_files(&self, images: &SavedImages, directory: &str, names: Vec<String>) -> Result<Records<'_>, ApiError> {
        let paths: BTreeSet<String> = names.into_iter().map(|name| format!("{directory}{name}")).collect();
        let requester = images.requester;
        let reader = self.require_repository()?.read(&images.backup, move |path| paths.contains(path));
        let reader = Handle::current().block_on(reader).map_err(|error| requester.repository_error(&error))?;
        Ok(Records { reader, requester, shutdown: &self.restores.shutdown })
    }
}

/// Returns the content of the only file in `records`. It is a text, so it has no holes.
fn read_content(mut records: Records<'_>) -> Result<Vec<u8>, ApiError> {
    let mut content = Vec::new();
    while let Some(record) = records.next()? {
        if let Record::Data { bytes, .. } = record {
            content.extend_from_slice(&bytes);
        }
    }
    Ok(content)
}

fn copy_blobs(
    mut records: Records<'_>,
    directory: &str,
    recovery: &mut Recovery,
    max_bytes: u64,
) -> Result<(), ApiError> {
    let mut total_bytes = 0;
    while let Some(record) = records.next()? {
        match record {
            Record::File { path, size } => {
                total_bytes += size;
                if total_bytes > max_bytes {
                    let message = format!("the account's volume limit leaves only {} MiB for them", max_bytes >> 20);
                    return Err(ApiError::new(403, "Forbidden", message));
                }
                recovery.start_file(path.strip_prefix(directory).unwrap_or_default(), size).map_err(registry_error)?;
            }
            Record::Data { offset, bytes } => recovery.write(offset, &bytes).map_err(registry_error)?,
            _ => {}
        }
    }
    Ok(())
}

fn registry_error(error: image_registry::Error) -> ApiError {
    ApiError::new(409, "Conflict", error.to_string())
}

fn import_error(error: images::Error) -> ApiError {
    ApiError::new(409, "Conflict", runtime::error_chain(&error))
}
