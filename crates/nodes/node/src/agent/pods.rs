//! Starts the tasks that run Pods, manage their images, and serve logs, exec and metrics.

use super::bootstrap::LocalImages;
use super::{JoinedNode, Tasks};
use crate::boot::init;
use crate::container::Runtime;
use crate::control_plane::ControlPlane;
use crate::events::Recorder;
use crate::freezer::Freezer;
use crate::image::ImageManager;
use crate::kubelet::{self, Kubelet};
use crate::net::controller::NetworkController;
use crate::net::pods::PodNetworks;
use crate::pod::context::{Context, PodOptions};
use crate::pod::manager;
use crate::pod::node_engine::NodeEngine;
use crate::pod::persistent::PersistentVolumes;
use crate::pod::pressure::MemoryMonitor;
use crate::pod::views::PodViews;
use crate::tunnel::{self, TunnelHandler, TunnelOptions};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::watch;

/// The parts of the agent that Pods depend on.
pub(super) struct Dependencies {
    pub(super) runtime: Runtime,
    pub(super) log_root: PathBuf,
    pub(super) images: LocalImages,
    pub(super) network: NetworkController,
    pub(super) pod_networks: PodNetworks,
    pub(super) recorder: Recorder,
    pub(super) memory: MemoryMonitor,
}

pub(super) fn start(node: &JoinedNode, tasks: &mut Tasks, dependencies: Dependencies) {
    let JoinedNode { config, client, machine, .. } = node;
    let Dependencies { runtime, log_root, images: mut local_images, network, pod_networks, recorder, memory } =
        dependencies;
    let state_dir = Path::new(init::STATE_DIR);
    let control_plane = ControlPlane::new(client.clone(), &config.node_name);

    let images =
        Arc::new(ImageManager::new(config.clone(), control_plane.clone(), state_dir, local_images.store.clone()));
    let (images_imported_tx, images_imported) = watch::channel(false);
    runtime::spawn(async move {
        local_images.import_archives().await;
        images_imported_tx.send_replace(true);
    });
    tasks.spawn("image-gc", images.clone().collect_garbage(runtime.clone()));

    let context = Context {
        persistent_volumes: Some(PersistentVolumes::start(control_plane, recorder.clone())),
        client: client.clone(),
        engine: Arc::new(NodeEngine { runtime: runtime.clone(), images, images_imported }),
        pod_networks: Some(Arc::new(pod_networks)),
        network: Some(network),
        recorder,
        pod_views: PodViews::default(),
        options: PodOptions::default(),
        node_name: config.node_name.clone(),
        host_ip: machine.internal_ip.clone(),
        cluster_domain: config.cluster_domain.clone(),
        cluster_dns: config.cluster_dns.clone(),
        node_cpus: i64::try_from(machine.cpus).unwrap_or(1),
        node_memory_bytes: i64::try_from(machine.memory_kib.saturating_mul(1024)).unwrap_or(i64::MAX),
        pods_dir: state_dir.join("pods"),
        log_root,
    };
    let context = Arc::new(context);
    let kubelet = Kubelet::new(context.clone(), runtime.clone(), machine.clone());
    tasks.spawn("kubelet-port", kubelet::server::run(kubelet.clone(), node.ip, node.cluster_cidr));
    let (freezer, freezer_task) =
        Freezer::new(runtime.options().cgroup_mount.clone(), node.cluster_cidr, node.transport.clone());
    tasks.spawn("freezer", freezer_task);
    // The tunnel is a connection that the node opens, over which the API server sends log and exec requests.
    let (pod_views, log_root) = (context.pod_views.clone(), context.log_root.clone());
    let tunnel_handler = TunnelHandler { runtime, pod_views, log_root, kubelet, freezer };
    tasks
        .spawn("tunnel", tunnel::run(config.clone(), node.transport.clone(), tunnel_handler, TunnelOptions::default()));
    tasks.spawn("pods", manager::run(context, memory));
}
