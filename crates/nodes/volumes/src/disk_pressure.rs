//! Notifies tenants when the host's disk is full.
//!
//! The disk images of node VMs are sparse files, so they can fill the host's disk. The host pauses a VM that is about to
//! do so, and QEMU pauses one whose write does not fit. A paused VM cannot report the problem itself. This monitor
//! records a warning Event on every unfinished Pod instead.
//!
//! Storing those Events needs disk space too. The monitor therefore keeps a reserve file, and deletes it when the disk
//! fills up. The file is needed only while nodes exist. Each node has a `NodeClaim` object.

use api::NodeClaim;
use compute_api::{PAUSE_BELOW_FREE_MIB, RESUME_FROM_FREE_MIB};
use controller_runtime::{EventRecorder, Informers, Store};
use k8s_openapi::api::core::v1::Pod;
use runtime::{BackoffOptions, TaskPolicy, TaskSet};
use rustix::fs::{FallocateFlags, fallocate};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use stored_files::{ClustersDirectory, content};

const RESERVE_FILE: &str = "disk-reserve";
const RESERVE_BYTES: u64 = 32 << 20;
/// The reserve file is deleted below this much free space. That alone does not free enough for nodes to resume.
const RELEASE_THRESHOLD_BYTES: u64 = 16 << 20;
const FULL_THRESHOLD_BYTES: u64 = PAUSE_BELOW_FREE_MIB << 20;
const RECOVERED_THRESHOLD_BYTES: u64 = RESUME_FROM_FREE_MIB << 20;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

const MESSAGE: &str = "The host's disk is full. A node that writes to a disk or volume may be paused until the \
                       operator frees space. Data that was fsynced is safe.";

pub(crate) fn start(state_dir: PathBuf, informers: &Informers, events: EventRecorder, tasks: &mut TaskSet) {
    let (node_claims, pods) = (informers.of::<NodeClaim>().store().clone(), informers.of::<Pod>().store().clone());
    let (monitor, shutdown) = (Monitor { state_dir, node_claims, pods, events }, tasks.shutdown().clone());
    tasks.spawn("disk pressure", TaskPolicy::Restart(BackoffOptions::default()), move || {
        let (monitor, shutdown) = (monitor.clone(), shutdown.clone());
        async move { shutdown.unless_triggered(monitor.run()).await.unwrap_or(Ok(())) }
    });
}

#[derive(Clone)]
struct Monitor {
    state_dir: PathBuf,
    node_claims: Store<NodeClaim>,
    pods: Store<Pod>,
    events: EventRecorder,
}

impl Monitor {
    async fn run(&self) -> Result<(), runtime::BoxError> {
        let (mut last_reported_at, mut had_nodes) = (None::<Instant>, true);
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let has_nodes = !self.node_claims.is_empty();
            // Without nodes, run only once more, to delete the reserve file.
            if !std::mem::replace(&mut had_nodes, has_nodes) && !has_nodes {
                continue;
            }
            let dir = self.state_dir.clone();
            let free = runtime::spawn_blocking(move || least_free_bytes(&dir, has_nodes)).await??;
            if free >= RECOVERED_THRESHOLD_BYTES {
                last_reported_at = None;
            } else if last_reported_at.map_or(free < FULL_THRESHOLD_BYTES, |at| at.elapsed() >= REPEAT_INTERVAL) {
                self.report();
                last_reported_at = Some(Instant::now());
            }
        }
    }

    fn report(&self) {
        tracing::error!(directory = %self.state_dir.display(), "the disk of the state directory or of its `clusters` is full; nodes that write may be paused");
        for (key, pod) in self.pods.all() {
            let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
            if !matches!(phase, Some("Succeeded" | "Failed")) {
                self.events.warning(&key.cluster, &*pod, "HostDiskFull", MESSAGE);
            }
        }
    }
}

/// Updates the reserve file, and returns the free space for the nodes' disks or for volumes, whichever is less.
fn least_free_bytes(state_dir: &Path, has_nodes: bool) -> io::Result<u64> {
    Ok(update_reserve(state_dir, has_nodes)?.min(ClustersDirectory::new(state_dir).free_bytes()?))
}

/// Creates or deletes the reserve file, and returns the free space before the change.
fn update_reserve(dir: &Path, has_nodes: bool) -> io::Result<u64> {
    let free = content::free_bytes(&File::open(dir)?)?;
    let reserve = dir.join(RESERVE_FILE);
    if reserve.exists() {
        if !has_nodes || free < RELEASE_THRESHOLD_BYTES {
            fs::remove_file(reserve)?;
        }
    } else if has_nodes
        && free >= FULL_THRESHOLD_BYTES + RESERVE_BYTES
        && let Err(error) = fallocate(File::create(reserve)?, FallocateFlags::empty(), 0, RESERVE_BYTES)
    {
        tracing::debug!(%error, "cannot reserve disk space");
    }
    Ok(free)
}
