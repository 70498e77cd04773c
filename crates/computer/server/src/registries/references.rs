//! Finds the images of an account's registry that its workloads name. It reads the store, so it covers stopped clusters,
//! and loads no hibernated one.

use apiserver::registry::{Registry, decode_stored};
use bytes::Bytes;
use image_registry::Reference;
use image_registry::workloads::{KINDS, image_names, own_image_name};
use runtime::BoxError;
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use store::{KeyRange, RangeOptions, Store};
use stored_files::deleted::DeletedClusters;

const PAGE_SIZE: Option<NonZeroUsize> = NonZeroUsize::new(16);
const MAX_REFERENCES: usize = 20_000;

/// Returns one reference for each image name that starts with one of `hosts`.
pub(super) async fn find(
    objects: &Registry,
    store: &dyn Store,
    account: &str,
    hosts: &[String],
) -> Result<Vec<Reference>, BoxError> {
    let clusters = objects.account_clusters(account).await?;
    let mut users = BTreeMap::new();
    for (resource, kind) in KINDS {
        for cluster in &clusters {
            let mut range = KeyRange::prefix(format!("r/{resource}/{cluster}/"));
            loop {
                let page = store.range(&range, RangeOptions { at: None, limit: PAGE_SIZE }).await?;
                let Some(last) = page.entries.last() else { break };
                range.start = [&last.key[..], b"\0"].concat().into();
                let hosts = hosts.to_vec();
                let scan = move || {
                    page.entries.iter().map(|entry| images_of(&entry.value, &hosts)).collect::<Result<Vec<_>, _>>()
                };
                for (object, images) in controller_runtime::compute(cluster, scan).await? {
                    for image in images {
                        users.entry(image).or_insert_with(|| format!("the {kind} {object} in {cluster}"));
                    }
                }
                if users.len() > MAX_REFERENCES {
                    return Err(format!("the account's workloads name more than {MAX_REFERENCES} images").into());
                }
            }
        }
    }
    Ok(users.into_iter().filter_map(|(image, user)| Reference::parse(&image, user)).collect())
}

/// Like [`find`], for the deleted clusters that can still be restored.
pub(super) async fn of_deleted_clusters(
    deleted: &DeletedClusters,
    account: &str,
    hosts: &[String],
) -> Result<Vec<Reference>, BoxError> {
    let (deleted, account, hosts) = (deleted.clone(), account.to_owned(), hosts.to_vec());
    let read = move || {
        let mut users = BTreeMap::new();
        for files in deleted.list(Some(&account))? {
            let user = format!("the deleted cluster {} (until `cluster purge`)", files.logical_cluster());
            for image in files.container_images()?.iter().filter_map(|image| own_image_name(image, &hosts)) {
                users.insert(image, user.clone());
            }
            if users.len() > MAX_REFERENCES {
                return Err(format!("the account's deleted clusters name more than {MAX_REFERENCES} images").into());
            }
        }
        Ok(users.into_iter().filter_map(|(image, user)| Reference::parse(&image, user)).collect())
    };
    runtime::spawn_blocking(read).await?
}

/// Returns the name of a stored object, and the names of its images without their host.
fn images_of(stored: &Bytes, hosts: &[String]) -> Result<(String, Vec<String>), BoxError> {
    let object = decode_stored(stored)?.unwrap_or_default();
    let mut images = image_names(&object, hosts);
    if let Some(pinned) = deploy::pinned_image(&object) {
        images.extend(own_image_name(&pinned, hosts));
    }
    Ok((object["metadata"]["name"].as_str().unwrap_or_default().to_owned(), images))
}
