//! Selects Pods to evict for exceeding their ephemeral storage limits or for disk pressure. Follows the kubelet's
//! eviction manager, with the default threshold `nodefs.available<10%`.

#[cfg(test)]
mod tests;

use super::context::Context;
use super::model::{Role, containers, find_container};
use super::pressure::Finding;
use super::resources::{Requirement, resource_amount};
use crate::container::logs::pod_directory;
use api_values::quantity::{Format, Quantity};
use k8s_openapi::api::core::v1::{Container, Pod};
use node_api::exhaustion::{Exhaustion, Resource};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const EPHEMERAL_STORAGE: &str = "ephemeral-storage";

/// The disk is under pressure if less than a tenth of it is free.
const MIN_FREE_DIVISOR: u64 = 10;
/// Under disk pressure, a Pod is evicted only if it exceeds its request by more than a twentieth of the disk.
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
    pub(super) total_bytes: u64,
    free_bytes: u64,
}

impl Disk {
    /// Measures the disk that holds `path`.
    pub(crate) fn of(path: &Path) -> std::io::Result<Self> {
        let stats = rustix::fs::statvfs(path)?;
        Ok(Self { total_bytes: stats.f_frsize * stats.f_blocks, free_bytes: stats.f_frsize * stats.f_bavail })
    }

    /// Whether free space is below the eviction threshold.
    pub(crate) fn is_low(self) -> bool {
        self.free_bytes < self.total_bytes / MIN_FREE_DIVISOR
    }
}

/// Returns the Pods to evict. Blocks.
pub(crate) fn find_evictions(context: &Context, pods: &[Arc<Pod>]) -> Vec<Finding> {
    let evict = |pod: &Pod, message, exhaustion| Finding {
        uid: pod.metadata.uid.clone().unwrap_or_default(),
        eviction_message: Some(message),
        exhaustion,
    };
    let low_disk = Disk::of(&context.pods_dir).ok().filter(|disk| disk.is_low());
    let candidates = pods.iter().filter(|pod| low_disk.is_some() || has_storage_limit(pod));
    let usages: Vec<_> = candidates.map(|pod| (&**pod, measure_usage(context, pod))).collect();
    let mut evictions: Vec<_> =
        usages.iter().filter_map(|(pod, usage)| Some(evict(pod, limit_violation(pod, usage)?, None))).collect();
    if evictions.is_empty() {
        let largest = low_disk.and_then(|disk| largest_consumer(&usages, disk));
        evictions.extend(largest.map(|(pod, message)| evict(pod, message, find_exhaustion(context, pod))));
    }
    evictions
}

/// Checks whether the disk is low, and the Pod uses a large part of it without exceeding its own limits. Blocks.
pub(super) fn find_exhaustion(context: &Context, pod: &Pod) -> Option<Exhaustion> {
    let disk = Disk::of(&context.pods_dir).ok().filter(|disk| disk.is_low())?;
    let usage = measure_usage(context, pod);
    // A node without a disk stores these files in memory.
    let is_in_memory = tmpfs_used_bytes(&context.pods_dir).is_some();
    let resource = if is_in_memory { Resource::Memory } else { Resource::EphemeralStorage };
    (total_bytes(&usage) > disk.total_bytes / MIN_RECLAIM_DIVISOR && limit_violation(pod, &usage).is_none())
        .then(|| Exhaustion::new(resource, total_bytes(&usage)))
}

/// Returns the used space of the file system that holds `path`, if that is a tmpfs.
pub(super) fn tmpfs_used_bytes(path: &Path) -> Option<u64> {
    const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;
    let disk = Disk::of(path).ok()?;
    (rustix::fs::statfs(path).ok()?.f_type == TMPFS_MAGIC).then(|| disk.total_bytes.saturating_sub(disk.free_bytes))
}

/// Returns the name and `sizeLimit` of each `emptyDir` volume.
fn empty_dir_limits(pod: &Pod) -> impl Iterator<Item = (&str, Option<&str>)> {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).filter_map(|volume| {
        let limit = volume.empty_dir.as_ref()?.size_limit.as_ref().map(|limit| limit.0.as_str());
        Some((volume.name.as_str(), limit))
    })
}

fn has_storage_limit(pod: &Pod) -> bool {
    empty_dir_limits(pod).any(|(_, limit)| limit.is_some())
        || containers(pod)
            .any(|(_, container)| resource_amount(container, Requirement::Limit, EPHEMERAL_STORAGE).is_some())
}

fn measure_usage(context: &Context, pod: &Pod) -> Usage {
    let metadata = &pod.metadata;
    let [namespace, name, uid] =
        [&metadata.namespace, &metadata.name, &metadata.uid].map(|text| text.as_deref().unwrap_or_default());
    // A directory that is being created or removed is counted in the next check.
    let tree_bytes = |path: PathBuf| os_linux::tree::size(&path).unwrap_or_default();
    let log_dir = pod_directory(&context.log_root, namespace, name, uid);
    let view = context.pod_views.get(namespace, name, uid).unwrap_or_default();
    let writable_layer_bytes = |container: &str| {
        let id = view.containers.get(container).and_then(|view| view.id.as_deref());
        id.and_then(|id| context.engine.writable_layer(id)).map_or(0, tree_bytes)
    };
    Usage {
        volumes: empty_dir_limits(pod)
            .map(|(name, _)| (name.to_owned(), tree_bytes(context.volume_dir(uid, name))))
            .collect(),
        containers: containers(pod)
            .map(|(_, container)| {
                (
                    container.name.clone(),
                    writable_layer_bytes(&container.name) + tree_bytes(log_dir.join(&container.name)),
                )
            })
            .collect(),
    }
}

/// Returns an eviction message if a Pod exceeds one of its limits.
fn limit_violation(pod: &Pod, usage: &Usage) -> Option<String> {
    let parse_bytes = |limit: &str| limit.parse::<Quantity>().ok().and_then(|limit| u64::try_from(limit.value()).ok());
    for (name, limit) in empty_dir_limits(pod) {
        let Some(limit) = limit else { continue };
        if parse_bytes(limit).is_some_and(|max| max > 0 && usage.volumes[name] > max) {
            return Some(format!("Usage of EmptyDir volume {name:?} exceeds the limit {limit:?}. "));
        }
    }
    let container_limit =
        |name: &str| find_container(pod, name).and_then(|(_, container)| storage_bytes(&container, Requirement::Limit));
    for (name, used_bytes) in &usage.containers {
        if let Some(limit) = container_limit(name).filter(|limit| *used_bytes > *limit) {
            let limit = to_quantity(limit);
            return Some(format!("Container {name} exceeded its local ephemeral storage limit \"{limit}\". "));
        }
    }
    let limits = containers(pod)
        .filter(|(role, _)| *role != Role::Init)
        .map(|(_, container)| storage_bytes(container, Requirement::Limit));
    // As in the kubelet, containers without a limit still count towards the total usage.
    let total_limit = limits
        .flatten()
        .reduce(|sum, limit_bytes| sum + limit_bytes)
        .filter(|total_limit| total_bytes(usage) > *total_limit)?;
    Some(format!(
        "Pod ephemeral local storage usage exceeds the total limit of containers {}. ",
        to_quantity(total_limit)
    ))
}

/// Returns the Pod that exceeds its request the most, if evicting it would free enough space.
fn largest_consumer<'a>(usages: &[(&'a Pod, Usage)], disk: Disk) -> Option<(&'a Pod, String)> {
    let requested = |pod: &Pod| {
        containers(pod).filter_map(|(_, container)| storage_bytes(container, Requirement::Request)).sum::<u64>()
    };
    let over_request = |(pod, usage): &&(&Pod, Usage)| total_bytes(usage).saturating_sub(requested(pod));
    let (pod, usage) = usages
        .iter()
        .max_by_key(over_request)
        .filter(|candidate| over_request(candidate) > disk.total_bytes / MIN_RECLAIM_DIVISOR)?;
    let mut message = format!(
        "The node was low on resource: {EPHEMERAL_STORAGE}. Threshold quantity: {}, available: {}. ",
        to_quantity(disk.total_bytes / MIN_FREE_DIVISOR),
        to_quantity(disk.free_bytes)
    );
    for (name, used_bytes) in &usage.containers {
        let requested = find_container(pod, name)
            .and_then(|(_, container)| storage_bytes(&container, Requirement::Request))
            .unwrap_or_default();
        if *used_bytes > requested {
            message += &format!(
                "Container {name} was using {}, request is {}, has larger consumption of {EPHEMERAL_STORAGE}. ",
                to_quantity(*used_bytes),
                to_quantity(requested)
            );
        }
    }
    Some((pod, message))
}

fn storage_bytes(container: &Container, requirement: Requirement) -> Option<u64> {
    u64::try_from(resource_amount(container, requirement, EPHEMERAL_STORAGE)?).ok()
}

fn total_bytes(usage: &Usage) -> u64 {
    usage.volumes.values().chain(usage.containers.values()).sum()
}

/// Formats bytes as the kubelet's eviction messages do.
pub(super) fn to_quantity(bytes: u64) -> Quantity {
    Quantity::from_units(i64::try_from(bytes).unwrap_or(i64::MAX), Format::BinarySi)
}
