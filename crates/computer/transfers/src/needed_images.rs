//! Finds the images that must not be removed. Every removal asks [`find`].
//!
//! It reads the store, so it covers stopped clusters, and loads no hibernated one. It also covers the deleted clusters
//! that can return. A backup needs no image of the host, because it has a copy of each, which the restore of a cluster
//! returns.

use api::account::ROOT;
use apiserver::registry::decode_stored;
use image_registry::workloads::{KINDS, all_image_names};
use images::Listed;
use runtime::BoxError;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::Arc;
use store::{Entry, KeyRange, RangeOptions, Store};
use stored_files::deleted::DeletedClusters;

const PAGE_SIZE: Option<NonZeroUsize> = NonZeroUsize::new(16);
const MAX_NAMES: usize = 20_000;

/// The clusters that can use an image.
#[derive(Clone, Copy, Debug)]
pub enum Scope<'a> {
    /// All clusters, for an imported image.
    Server,
    /// The clusters of one account, for an image of its registry.
    Account {
        /// The account's ID.
        id: &'a str,
        /// Its logical clusters.
        clusters: &'a [String],
    },
}

/// Maps an image's name in an object to the names under which the caller knows that image.
pub type NameFilter = Arc<dyn Fn(&str) -> Vec<String> + Send + Sync>;

/// Returns the names of the images that a Pod, a Pod template, a release or `cluster load` needs, each with one user.
pub async fn find(
    store: &dyn Store,
    deleted: &DeletedClusters,
    scope: Scope<'_>,
    filter: NameFilter,
) -> Result<BTreeMap<String, String>, BoxError> {
    let account = match scope {
        Scope::Server => ROOT,
        Scope::Account { id, .. } => id,
    };
    let cluster_prefixes = match scope {
        Scope::Server => vec![String::new()],
        Scope::Account { clusters, .. } => clusters.iter().map(|cluster| format!("{cluster}/")).collect(),
    };
    // A deletion or a restore during the search moves a cluster between the store and the files, so these are read twice.
    let mut users = of_deleted_clusters(deleted, scope, &filter).await?;
    for (resource, kind) in KINDS {
        for cluster_prefix in &cluster_prefixes {
            let mut range = KeyRange::prefix(format!("r/{resource}/{cluster_prefix}"));
            loop {
                let page = store.range(&range, RangeOptions { at: None, limit: PAGE_SIZE }).await?;
                let Some(last) = page.entries.last() else { break };
                range.start = [&last.key[..], b"\0"].concat().into();
                let filter = filter.clone();
                let scan = move || page.entries.iter().map(|entry| describe(entry, kind, &filter)).collect();
                let described: Result<Vec<_>, BoxError> = controller_runtime::compute(account, scan).await;
                for (user, names) in described? {
                    for name in names {
                        users.entry(name).or_insert_with(|| user.clone());
                    }
                }
                if users.len() > MAX_NAMES {
                    return Err(format!("the workloads name more than {MAX_NAMES} images").into());
                }
            }
        }
    }
    users.extend(of_deleted_clusters(deleted, scope, &filter).await?);
    Ok(users)
}

async fn of_deleted_clusters(
    deleted: &DeletedClusters,
    scope: Scope<'_>,
    filter: &NameFilter,
) -> Result<BTreeMap<String, String>, BoxError> {
    let owner = match scope {
        Scope::Server => None,
        Scope::Account { id, .. } => Some(id.to_owned()),
    };
    let deleted = deleted.clone();
    let filter = filter.clone();
    let read = move || {
        let mut users = BTreeMap::new();
        for files in deleted.list(owner.as_deref())? {
            let user =
                format!("the deleted cluster {} until it is purged (CLI: `cluster purge`)", files.logical_cluster());
            for name in files.container_images()?.iter().flat_map(|image| filter(image)) {
                users.insert(name, user.clone());
            }
            if users.len() > MAX_NAMES {
                return Err(format!("the deleted clusters name more than {MAX_NAMES} images").into());
            }
        }
        Ok(users)
    };
    runtime::spawn_blocking(read).await?
}

/// Returns one user for each of the [lookup keys](Listed::lookup_keys) of `imported` that is needed.
pub async fn find_imported(
    store: &dyn Store,
    state_dir: &Path,
    imported: &[Listed],
) -> Result<BTreeMap<String, String>, BoxError> {
    let known: BTreeSet<String> = imported.iter().flat_map(Listed::lookup_keys).collect();
    let filter = move |reference: &str| {
        let mut keys = images::lookup_keys(reference);
        keys.retain(|key| known.contains(key));
        keys
    };
    find(store, &DeletedClusters::new(state_dir), Scope::Server, Arc::new(filter)).await
}

/// Returns the images of an object. They include the one to which a release rolls back, whose tag may have moved.
pub(crate) fn of_object(object: &Value) -> Vec<String> {
    let mut names = all_image_names(object);
    names.extend(deploy::pinned_image(object));
    names
}

/// Describes the entry `r/GROUP/RESOURCE/CLUSTER/...`, and returns the names of its images.
fn describe(entry: &Entry, kind: &str, filter: &NameFilter) -> Result<(String, Vec<String>), BoxError> {
    let object = decode_stored(&entry.value)?.unwrap_or_default();
    let key = String::from_utf8_lossy(&entry.key);
    let cluster = key.split('/').nth(3).unwrap_or_default();
    let user = format!("the {kind} {} in {cluster}", object["metadata"]["name"].as_str().unwrap_or_default());
    Ok((user, of_object(&object).iter().flat_map(|name| filter(name)).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_release_also_needs_the_image_that_it_has_run() {
        let container = json!({"name": "app", "image": "registry.test/shop:1"});
        let release = json!({
            "metadata": {"annotations": {"socialweb.computer/findings": r#"{"digest": "sha256:abc"}"#}},
            "data": {"spec": {"template": {"spec": {"containers": [container]}}}},
        });
        assert_eq!(of_object(&release), ["registry.test/shop:1", "registry.test/shop:1@sha256:abc"]);
    }
}
