//! Selects Pods to evict for exceeding their ephemeral storage limits or for disk pressure. Follows the kubelet's
//! eviction manager, with the default threshold `nodefs.available<10%`.

#[cfg(test)]
mod tests;

use super::context::Context;
use super::model::{Role, container, containers};
use super::resources::value;
use crate::container::logs::pod_directory;
use api_values::quantity::{Format, Quantity};
use k8s_openapi::api::core::v1::{Container, Pod};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const RESOURCE: &str = "ephemeral-storage";

/// The disk is under pressure if less than 1/10 is free. A Pod is evicted only if it exceeds its request by 1/20 of the
/// disk.
const MIN_FREE_DIVISOR: u64 = 10;
const MIN_RECLAIM_DIVISOR: u64 = 20;

/// A Pod's disk usage in bytes, by volume and container name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    volumes: BTreeMap<String, u64>,
    containers: BTreeMap<String, u64>,
}

/// The size and free space of a disk, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Disk {
    size: u64,
    free: u64,
}

impl Disk {
    /// The disk that holds a path.
    pub(crate) fn of(path: &Path) -> std::io::Result<Self> {
        let found = rustix::fs::statvfs(path)?;
        Ok(Self { size: found.f_frsize * found.f_blocks, free: found.f_frsize * found.f_bavail })
    }

    /// Whether free space is below the eviction threshold.
    pub(crate) fn is_low(self) -> bool {
        self.free < self.size / MIN_FREE_DIVISOR
    }
}

/// Returns the UID and eviction message of each Pod to evict. Blocks.
pub(crate) fn find_evictions(context: &Context, pods: &[Arc<Pod>]) -> Vec<(String, String)> {
    let uid = |pod: &Pod| pod.metadata.uid.clone().unwrap_or_default();
    let low = Disk::of(&context.root).ok().filter(|disk| disk.is_low());
    let candidates = pods.iter().filter(|pod| low.is_some() || is_limited(pod));
    let used: Vec<_> = candidates.map(|pod| (&**pod, usage(context, pod))).collect();
    let mut evicted: Vec<_> =
        used.iter().filter_map(|(pod, usage)| Some((uid(pod), limit_violation(pod, usage)?))).collect();
    if evicted.is_empty() {
        evicted.extend(low.and_then(|disk| largest_consumer(&used, disk)).map(|(pod, message)| (uid(pod), message)));
    }
    evicted
}

/// Returns the name and `sizeLimit` of each `emptyDir` volume.
fn volumes(pod: &Pod) -> impl Iterator<Item = (&str, Option<&str>)> {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).filter_map(|volume| {
        let limit = volume.empty_dir.as_ref()?.size_limit.as_ref().map(|limit| limit.0.as_str());
        Some((volume.name.as_str(), limit))
    })
}

fn is_limited(pod: &Pod) -> bool {
    volumes(pod).any(|(_, limit)| limit.is_some())
        || containers(pod).any(|(_, container)| value(container, true, RESOURCE).is_some())
}

fn usage(context: &Context, pod: &Pod) -> Usage {
    let metadata = &pod.metadata;
    let [namespace, name, uid] =
        [&metadata.namespace, &metadata.name, &metadata.uid].map(|text| text.as_deref().unwrap_or_default());
    // A directory that is being created or removed is counted in the next check.
    let size = |path: PathBuf| os_linux::tree::size(&path).unwrap_or_default();
    let logs = pod_directory(&context.log_root, namespace, name, uid);
    let view = context.views.get(namespace, name, uid).unwrap_or_default();
    let layer = |container: &str| {
        let id = view.containers.get(container).and_then(|view| view.id.as_deref());
        id.and_then(|id| context.engine.writable_layer(id)).map_or(0, size)
    };
    Usage {
        volumes: volumes(pod).map(|(name, _)| (name.to_owned(), size(context.volume_dir(uid, name)))).collect(),
        containers: containers(pod)
            .map(|(_, container)| (container.name.clone(), layer(&container.name) + size(logs.join(&container.name))))
            .collect(),
    }
}

/// Returns an eviction message if a Pod exceeds one of its limits.
fn limit_violation(pod: &Pod, usage: &Usage) -> Option<String> {
    let bytes = |limit: &str| limit.parse::<Quantity>().ok().and_then(|limit| u64::try_from(limit.value()).ok());
    for (name, limit) in volumes(pod) {
        let Some(limit) = limit else { continue };
        if bytes(limit).is_some_and(|max| max > 0 && usage.volumes[name] > max) {
            return Some(format!("Usage of EmptyDir volume {name:?} exceeds the limit {limit:?}. "));
        }
    }
    let limit = |name: &str| container(pod, name).and_then(|(_, container)| amount(&container, true));
    for (name, used) in &usage.containers {
        if let Some(limit) = limit(name).filter(|limit| *used > *limit) {
            let limit = quantity(limit);
            return Some(format!("Container {name} exceeded its local ephemeral storage limit \"{limit}\". "));
        }
    }
    let limits = containers(pod).filter(|(role, _)| *role != Role::Init).map(|(_, container)| amount(container, true));
    // As in the kubelet, containers without a limit still count towards the total usage.
    let all = limits.flatten().reduce(|one, other| one + other).filter(|all| total(usage) > *all)?;
    Some(format!("Pod ephemeral local storage usage exceeds the total limit of containers {}. ", quantity(all)))
}

/// Returns the Pod that exceeds its request the most, if evicting it would free enough space.
fn largest_consumer<'a>(used: &[(&'a Pod, Usage)], disk: Disk) -> Option<(&'a Pod, String)> {
    let requested = |pod: &Pod| containers(pod).filter_map(|(_, container)| amount(container, false)).sum::<u64>();
    let over_request = |(pod, usage): &&(&Pod, Usage)| total(usage).saturating_sub(requested(pod));
    let (pod, usage) =
        used.iter().max_by_key(over_request).filter(|one| over_request(one) > disk.size / MIN_RECLAIM_DIVISOR)?;
    let mut message = format!(
        "The node was low on resource: {RESOURCE}. Threshold quantity: {}, available: {}. ",
        quantity(disk.size / MIN_FREE_DIVISOR),
        quantity(disk.free)
    );
    for (name, used) in &usage.containers {
        let requested = container(pod, name).and_then(|(_, container)| amount(&container, false)).unwrap_or_default();
        if *used > requested {
            message += &format!(
                "Container {name} was using {}, request is {}, has larger consumption of {RESOURCE}. ",
                quantity(*used),
                quantity(requested)
            );
        }
    }
    Some((pod, message))
}

fn amount(container: &Container, limits: bool) -> Option<u64> {
    u64::try_from(value(container, limits, RESOURCE)?).ok()
}

fn total(usage: &Usage) -> u64 {
    usage.volumes.values().chain(usage.containers.values()).sum()
}

/// Formats bytes as the kubelet's eviction messages do.
fn quantity(bytes: u64) -> Quantity {
    Quantity::from_units(i64::try_from(bytes).unwrap_or(i64::MAX), Format::BinarySi)
}
