//! Reads the counters of the node, its Pods and their containers from the kernel. Every function blocks.

use super::Kubelet;
use crate::container::counters::{Counters, device_path};
use crate::container::logs::pod_directory;
use crate::pod::claims::claim_name;
use crate::pod::model::{find_container, has_terminal_phase};
use crate::pod::views::{PodView, ProbeCounts};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Volume;
use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Maximum number of reported interfaces per network namespace. A privileged Pod can create any number.
const MAX_INTERFACES: usize = 16;
/// The loopback interface, and those whose traffic is also counted at a Pod or at a nested container.
const IGNORED_INTERFACE_PREFIXES: [&str; 4] = ["lo", "pod", "veth", "docker"];

/// The state of the node at one time.
#[derive(Clone, Debug, Default)]
pub(super) struct Snapshot {
    pub(super) time: Timestamp,
    pub(super) node: NodeSnapshot,
    /// Sorted by namespace and name.
    pub(super) pods: Vec<PodSnapshot>,
    /// The disk usage of the directories that have been measured.
    pub(super) tree_bytes: HashMap<PathBuf, u64>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct NodeSnapshot {
    pub(super) name: String,
    pub(super) boot_id: String,
    pub(super) machine_id: String,
    pub(super) cpus: u64,
    pub(super) memory_bytes: u64,
    pub(super) started_at: Timestamp,
    pub(super) cgroup: Counters,
    pub(super) interfaces: Vec<Interface>,
    /// The file system of logs, writable layers and `emptyDir` volumes.
    pub(super) file_system: FileSystem,
    pub(super) agent_cpu_seconds: f64,
    pub(super) agent_resident_bytes: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct PodSnapshot {
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) uid: String,
    pub(super) started_at: Option<Timestamp>,
    /// Whether the Pod has neither succeeded nor failed.
    pub(super) is_active: bool,
    /// `None` while no container runs.
    pub(super) cgroup: Option<Counters>,
    /// Empty for a Pod on the node's network.
    pub(super) interfaces: Vec<Interface>,
    /// The running containers.
    pub(super) containers: Vec<ContainerSnapshot>,
    pub(super) exited_containers: usize,
    pub(super) volumes: Vec<VolumeSnapshot>,
    /// The results of each probe, with the name of its container.
    pub(super) probes: Vec<(String, ProbeCounts)>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct ContainerSnapshot {
    pub(super) name: String,
    pub(super) id: String,
    pub(super) image: String,
    pub(super) started_at: Timestamp,
    pub(super) cgroup: Counters,
    pub(super) writable_layer: PathBuf,
    pub(super) log_directory: PathBuf,
}

#[derive(Clone, Debug, Default)]
pub(super) struct VolumeSnapshot {
    pub(super) name: String,
    pub(super) claim: Option<String>,
    pub(super) file_system: FileSystem,
    /// The volume's directory, if the volume shares the node's file system.
    pub(super) tree: Option<PathBuf>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct FileSystem {
    pub(super) device: String,
    pub(super) capacity_bytes: u64,
    pub(super) available_bytes: u64,
    pub(super) used_bytes: u64,
    pub(super) inodes: u64,
    pub(super) inodes_free: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Interface {
    pub(super) name: String,
    pub(super) received: Traffic,
    pub(super) transmitted: Traffic,
}

/// The counters of one direction of an interface.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Traffic {
    pub(super) bytes: u64,
    pub(super) packets: u64,
    pub(super) errors: u64,
    pub(super) dropped: u64,
}

impl Snapshot {
    pub(super) fn take(kubelet: &Kubelet) -> Self {
        let views = kubelet.context.pod_views.all();
        let mut pods: Vec<_> = views.into_iter().map(|(uid, view)| read_pod(kubelet, uid, view)).collect();
        pods.sort_by(|a, b| (&a.namespace, &a.name, a.started_at).cmp(&(&b.namespace, &b.name, b.started_at)));
        Self { time: Timestamp::now(), node: read_node(kubelet), pods, tree_bytes: HashMap::new() }
    }

    /// The running containers, each with its Pod.
    pub(super) fn containers(&self) -> impl Iterator<Item = (&PodSnapshot, &ContainerSnapshot)> {
        self.pods.iter().flat_map(|pod| pod.containers.iter().map(move |container| (pod, container)))
    }
}

impl FileSystem {
    /// Measures the file system of a directory. Returns `None` for a missing path or another file type.
    fn of(directory: &Path) -> Option<Self> {
        use std::os::unix::fs::MetadataExt;
        let device = fs::metadata(directory).ok().filter(fs::Metadata::is_dir)?.dev();
        let stats = rustix::fs::statvfs(directory).ok()?;
        Some(Self {
            device: device_path(&format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device))),
            capacity_bytes: stats.f_blocks.saturating_mul(stats.f_frsize),
            available_bytes: stats.f_bavail.saturating_mul(stats.f_frsize),
            used_bytes: stats.f_blocks.saturating_sub(stats.f_bfree).saturating_mul(stats.f_frsize),
            inodes: stats.f_files,
            inodes_free: stats.f_ffree,
        })
    }

    pub(super) fn inodes_used(&self) -> u64 {
        self.inodes.saturating_sub(self.inodes_free)
    }
}

fn read_node(kubelet: &Kubelet) -> NodeSnapshot {
    let Kubelet { context, machine, .. } = kubelet;
    let cgroup_mount = &kubelet.runtime.options().cgroup_mount;
    let agent_cpu = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let resident_kib =
        status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next()?.parse::<u64>().ok());
    NodeSnapshot {
        name: context.node_name.clone(),
        boot_id: machine.boot_id.clone(),
        machine_id: machine.machine_id.clone(),
        cpus: machine.cpus as u64,
        memory_bytes: machine.memory_kib.saturating_mul(1024),
        started_at: kubelet.started_at,
        cgroup: Counters::read(cgroup_mount, cgroup_mount),
        interfaces: read_interfaces("self"),
        file_system: FileSystem::of(&kubelet.runtime.options().root).unwrap_or_default(),
        agent_cpu_seconds: agent_cpu.tv_sec as f64 + agent_cpu.tv_nsec as f64 / 1e9,
        agent_resident_bytes: resident_kib.unwrap_or_default() * 1024,
    }
}

fn read_pod(kubelet: &Kubelet, uid: String, view: PodView) -> PodSnapshot {
    let PodView { namespace, name, pod: object, .. } = view;
    let cgroup_mount = &kubelet.runtime.options().cgroup_mount;
    let log_directory = pod_directory(&kubelet.context.log_root, &namespace, &name, &uid);
    let volumes = object.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let mut pod = PodSnapshot {
        volumes: volumes.filter_map(|volume| read_volume(kubelet, &uid, volume, claim_name(&object, volume))).collect(),
        started_at: object.status.as_ref().and_then(|status| status.start_time.as_ref()).map(|time| time.0),
        is_active: !has_terminal_phase(&object),
        namespace,
        name,
        uid,
        ..PodSnapshot::default()
    };
    for (name, container) in view.containers {
        pod.probes.extend(container.probes.iter().map(|counts| (name.clone(), *counts)));
        let running = container.id.and_then(|id| Some((kubelet.runtime.cgroup_and_pid(&id)?, id)));
        let Some(((cgroup, pid), id)) = running else {
            pod.exited_containers += usize::from(container.has_started);
            continue;
        };
        let counters = Counters::read(cgroup_mount, &cgroup);
        // The cgroup of a container that exits is removed, and zeros would look like a reset of its counters.
        if !kubelet.runtime.is_running(&id) {
            continue;
        }
        if pod.containers.is_empty() {
            pod.cgroup = cgroup.parent().map(|parent| Counters::read(cgroup_mount, parent));
            if view.network_namespace.is_some() {
                pod.interfaces = read_interfaces(&pid.to_string());
            }
        }
        pod.containers.push(ContainerSnapshot {
            image: find_container(&object, &name).and_then(|(_, spec)| spec.image.clone()).unwrap_or_default(),
            started_at: container.started_at.unwrap_or_default(),
            cgroup: counters,
            writable_layer: kubelet.runtime.writable_layer(&id),
            log_directory: log_directory.join(&name),
            name,
            id,
        });
    }
    pod
}

/// Returns `None` for a volume that is not mounted, a block device, an image or a `hostPath`.
fn read_volume(kubelet: &Kubelet, uid: &str, volume: &Volume, claim: Option<String>) -> Option<VolumeSnapshot> {
    if volume.image.is_some() {
        return None;
    }
    let directory = kubelet.context.volume_dir(uid, &volume.name);
    let file_system = FileSystem::of(&directory)?;
    let is_tmpfs = volume.empty_dir.as_ref().is_some_and(|source| source.medium.as_deref() == Some("Memory"));
    let tree = (claim.is_none() && !is_tmpfs).then_some(directory);
    Some(VolumeSnapshot { name: volume.name.clone(), claim, file_system, tree })
}

/// Reads the interfaces in the network namespace of a process.
fn read_interfaces(process: &str) -> Vec<Interface> {
    parse_interfaces(&fs::read_to_string(format!("/proc/{process}/net/dev")).unwrap_or_default())
}

/// Parses `/proc/net/dev`, which has eight columns for each direction.
pub(super) fn parse_interfaces(text: &str) -> Vec<Interface> {
    let parse_line = |line: &str| {
        let (name, columns) = line.split_once(':')?;
        let columns: Vec<u64> = columns.split_whitespace().map(|column| column.parse().ok()).collect::<Option<_>>()?;
        let traffic = |start: usize| {
            let [bytes, packets, errors, dropped] = *columns.get(start..)?.first_chunk::<4>()?;
            Some(Traffic { bytes, packets, errors, dropped })
        };
        Some(Interface { name: name.trim().to_owned(), received: traffic(0)?, transmitted: traffic(8)? })
    };
    let is_reported =
        |interface: &Interface| !IGNORED_INTERFACE_PREFIXES.iter().any(|prefix| interface.name.starts_with(prefix));
    text.lines().filter_map(parse_line).filter(is_reported).take(MAX_INTERFACES).collect()
}
