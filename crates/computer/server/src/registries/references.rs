//! Finds the images of an account's registry that its workloads name. It reads the store, so it covers stopped clusters,
//! and loads no hibernated one.

use apiserver::registry::{Registry, decode_stored};
use bytes::Bytes;
use image_registry::Reference;
use runtime::BoxError;
use serde_json::Value;
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use store::{KeyRange, RangeOptions, Store};

/// The kinds with a Pod or a Pod template. ReplicaSets and ControllerRevisions hold the targets of rollbacks.
const KINDS: [(&str, &str); 9] = [
    ("apps/deployments", "Deployment"),
    ("apps/statefulsets", "StatefulSet"),
    ("apps/daemonsets", "DaemonSet"),
    ("batch/cronjobs", "CronJob"),
    ("batch/jobs", "Job"),
    ("core/replicationcontrollers", "ReplicationController"),
    ("core/pods", "Pod"),
    ("apps/replicasets", "ReplicaSet"),
    ("apps/controllerrevisions", "ControllerRevision"),
];
/// The places of a Pod's spec in those kinds.
const POD_SPECS: [&str; 4] =
    ["/spec", "/spec/template/spec", "/spec/jobTemplate/spec/template/spec", "/data/spec/template/spec"];
const PAGE_SIZE: Option<NonZeroUsize> = NonZeroUsize::new(16);
const MAX_REFERENCES: usize = 20_000;
const MAX_NAME_BYTES: usize = 512;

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

/// Returns the name of a stored object, and the names of its images without their host.
fn images_of(stored: &Bytes, hosts: &[String]) -> Result<(String, Vec<String>), BoxError> {
    let object = decode_stored(stored)?.unwrap_or_default();
    let pinned = deploy::pinned_image(&object);
    let mut names: Vec<&str> = pinned.as_deref().into_iter().collect();
    for spec in POD_SPECS.iter().filter_map(|pointer| object.pointer(pointer)) {
        let items = |field: &'static str| spec[field].as_array().into_iter().flatten();
        let containers = ["containers", "initContainers", "ephemeralContainers"].into_iter().flat_map(items);
        let volumes = items("volumes").map(|volume| &volume["image"]["reference"]);
        names.extend(containers.map(|container| &container["image"]).chain(volumes).filter_map(Value::as_str));
    }
    let mut images = Vec::new();
    for name in names {
        let Some((host, name)) = name.trim().split_once('/') else { continue };
        if name.len() <= MAX_NAME_BYTES && hosts.iter().any(|own| own.eq_ignore_ascii_case(host)) {
            images.push(name.to_owned());
        }
    }
    Ok((object["metadata"]["name"].as_str().unwrap_or_default().to_owned(), images))
}
