//! Pods that take more of the node's disk than they may, or most of it when it is nearly full, are evicted as by upstream's
//! kubelet: its manager of evictions, with the default threshold `nodefs.available<10%`.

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

/// What part of the disk has to be free, and what part of it a Pod must have for its end to help.
const LEAST_FREE: u64 = 10;
const WORTHWHILE: u64 = 20;

/// What a Pod takes, bytes, by the names of its volumes and containers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    volumes: BTreeMap<String, u64>,
    containers: BTreeMap<String, u64>,
}

/// The disk of a node, bytes.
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

    /// Whether it is too full for a node that shall take more Pods.
    pub(crate) fn is_low(self) -> bool {
        self.free < self.size / LEAST_FREE
    }
}

/// The Pods that have to go, by their uids, each with the message that says why. Blocking.
pub(crate) fn look(context: &Context, pods: &[Arc<Pod>]) -> Vec<(String, String)> {
    let uid = |pod: &Pod| pod.metadata.uid.clone().unwrap_or_default();
    let low = Disk::of(&context.root).ok().filter(|disk| disk.is_low());
    let looked = pods.iter().filter(|pod| low.is_some() || is_limited(pod));
    let used: Vec<_> = looked.map(|pod| (&**pod, usage(context, pod))).collect();
    let mut evicted: Vec<_> = used.iter().filter_map(|(pod, usage)| Some((uid(pod), excess(pod, usage)?))).collect();
    if evicted.is_empty() {
        evicted.extend(low.and_then(|disk| greediest(&used, disk)).map(|(pod, why)| (uid(pod), why)));
    }
    evicted
}

/// The volumes that a Pod writes to, each with its limit.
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
    // What is just coming or going is seen the next time.
    let size = |path: PathBuf| os_linux::tree::size(&path).unwrap_or_default();
    let logs = pod_directory(&context.log_root, namespace, name, uid);
    let view = context.views.get(namespace, name, uid).unwrap_or_default();
    let layer = |container: &str| {
        let id = view.containers.get(container).and_then(|view| view.id.as_deref());
        id.and_then(|id| context.engine.written(id)).map_or(0, size)
    };
    Usage {
        volumes: volumes(pod).map(|(name, _)| (name.to_owned(), size(context.volume_dir(uid, name)))).collect(),
        containers: containers(pod)
            .map(|(_, container)| (container.name.clone(), layer(&container.name) + size(logs.join(&container.name))))
            .collect(),
    }
}

/// Why a Pod has to go by its own limits, if it has to.
fn excess(pod: &Pod, usage: &Usage) -> Option<String> {
    let bytes = |limit: &str| limit.parse::<Quantity>().ok().and_then(|limit| u64::try_from(limit.value()).ok());
    for (name, limit) in volumes(pod) {
        let Some(limit) = limit else { continue };
        if bytes(limit).is_some_and(|most| most > 0 && usage.volumes[name] > most) {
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
    // As upstream has it, who has no limit counts all the same.
    let all = limits.flatten().reduce(|one, other| one + other).filter(|all| total(usage) > *all)?;
    Some(format!("Pod ephemeral local storage usage exceeds the total limit of containers {}. ", quantity(all)))
}

/// The Pod that has most beyond what it asked for, if its end would help a disk that is nearly full.
fn greediest<'a>(used: &[(&'a Pod, Usage)], disk: Disk) -> Option<(&'a Pod, String)> {
    let asked = |pod: &Pod| containers(pod).filter_map(|(_, container)| amount(container, false)).sum::<u64>();
    let beyond = |(pod, usage): &&(&Pod, Usage)| total(usage).saturating_sub(asked(pod));
    let (pod, usage) = used.iter().max_by_key(beyond).filter(|one| beyond(one) > disk.size / WORTHWHILE)?;
    let mut why = format!(
        "The node was low on resource: {RESOURCE}. Threshold quantity: {}, available: {}. ",
        quantity(disk.size / LEAST_FREE),
        quantity(disk.free)
    );
    for (name, used) in &usage.containers {
        let asked = container(pod, name).and_then(|(_, container)| amount(&container, false)).unwrap_or_default();
        if *used > asked {
            why += &format!(
                "Container {name} was using {}, request is {}, has larger consumption of {RESOURCE}. ",
                quantity(*used),
                quantity(asked)
            );
        }
    }
    Some((pod, why))
}

fn amount(container: &Container, limits: bool) -> Option<u64> {
    u64::try_from(value(container, limits, RESOURCE)?).ok()
}

fn total(usage: &Usage) -> u64 {
    usage.volumes.values().chain(usage.containers.values()).sum()
}

/// Bytes as upstream writes them here.
fn quantity(bytes: u64) -> Quantity {
    Quantity::from_units(i64::try_from(bytes).unwrap_or(i64::MAX), Format::BinarySi)
}
