//! Finds the owners of the container images that the entries of a moment can name.

use crate::disk::file_names;
use api::account::{ROOT, owning_account};
use std::collections::BTreeSet;
use std::path::Path;
use stored_files::{Kind, Owner};

/// The accounts in whose clusters a workload has changed.
#[derive(Default)]
pub(super) struct ChangedWorkloads(BTreeSet<String>);

impl ChangedWorkloads {
    /// Notes the key of an entry that the moment adds.
    pub(super) fn observe(&mut self, key: &[u8]) {
        let Ok(key) = str::from_utf8(key) else { return };
        let segments = Vec::from_iter(key.splitn(5, '/'));
        if let ["r", "apps" | "batch", _, cluster, _]
        | ["r", "admissionregistration.k8s.io", "mutatingadmissionpolicies", cluster, _]
        | ["r", "core", "pods" | "replicationcontrollers", cluster, _] = segments[..]
        {
            self.0.insert(owning_account(cluster).unwrap_or(ROOT).to_owned());
        }
    }

    /// Lists the directories of those images. Every cluster can use the imported ones. This function blocks.
    pub(super) fn image_directories(&self, state_dir: &Path) -> BTreeSet<(Kind, String)> {
        let mut directories = BTreeSet::new();
        if self.0.is_empty() {
            return directories;
        }
        // A sweep reports a directory that cannot be listed.
        for owner in file_names(&state_dir.join(Owner::ImageStore.parent())).unwrap_or_default() {
            if Kind::ImportedImages.path(state_dir, &owner).is_dir() {
                directories.insert((Kind::ImportedImages, owner));
            }
        }
        directories.extend(self.0.iter().map(|account| (Kind::Registry, account.clone())));
        directories
    }
}
