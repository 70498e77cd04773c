//! Starts the volume controllers and the disk monitor.
//!
//! The controller provisions the persistent volumes of all clusters as disk images on the host, and the monitor warns
//! when the host's disk is full. Capacity is limited per `Cluster` and per *account* (tenant). An account's limits are
//! in its `Workspace` object, so the controller watches both kinds.

use crate::accounts::{Accounts, queue_key};
use crate::attachments::Attachments;
use crate::controller::{Provisioner, StorageLimits};
use crate::copies::{self, VolumeCopier};
use crate::disk_pressure;
use crate::snapshots::binder;
use crate::snapshots::objects::{Content, VolumeSnapshot};
use crate::suspended_nodes::SuspendedClusters;
use crate::usage::PendingReports;
use api::account::{Resources, is_account_id};
use api::{Cluster, Workspace};
use compute_api::{DiskAttacher, NodeService};
use controller_runtime::{
    Change, Client, Controller, ControllerOptions, EventOptions, EventRecorder, Informers, ObjectKey, Store,
};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use runtime::TaskSet;
use std::path::PathBuf;
use std::sync::Arc;
use stored_files::Inventory;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;

/// The location and limits of volumes.
#[derive(Clone, Debug)]
pub struct Options {
    /// The state directory. Images are in `clusters/<cluster ID>/volumes` below it.
    pub state_dir: PathBuf,
    /// Maximum total capacity of one cluster's volumes and snapshots. A `Cluster` may set a lower limit.
    pub max_cluster_bytes: u64,
    /// Maximum number of volumes and snapshots of one cluster.
    pub max_cluster_volumes: usize,
    /// Free space that the host's disk must have to create or expand a volume.
    pub min_free_bytes: u64,
    /// The records of the images that must exist.
    pub records: Inventory,
}

impl Options {
    /// The default limits.
    pub fn new(state_dir: PathBuf) -> Self {
        Self {
            state_dir,
            max_cluster_bytes: 100 << 30,
            max_cluster_volumes: 128,
            min_free_bytes: 128 << 20,
            records: Inventory::default(),
        }
    }
}

/// Starts the tasks and returns the handler for the requests that nodes send to [`node_api::volume::SERVICE`]. The
/// caller starts the informers. The API server must serve the [snapshot API](crate::snapshots). `account_limits` has the
/// default limits of an account.
pub fn start(
    client: &Client,
    informers: &Informers,
    attacher: Arc<dyn DiskAttacher>,
    copier: Arc<dyn VolumeCopier>,
    options: Options,
    account_limits: watch::Receiver<Resources>,
    tasks: &mut TaskSet,
) -> Arc<dyn NodeService> {
    let (claims, volumes) = (informers.of::<PersistentVolumeClaim>(), informers.of::<PersistentVolume>());
    let events = EventRecorder::start(client, node_api::volume::DRIVER, EventOptions::default(), tasks);
    disk_pressure::start(options.state_dir.clone(), informers, events.clone(), tasks);
    let (limits, suspended_clusters) = (StorageLimits::default(), SuspendedClusters::default());
    let accounts = Accounts::new(informers, account_limits.clone());
    let snapshots = informers.of::<VolumeSnapshot>();
    let contents = informers.of::<Content>();
    let controller = Controller::new("volume-provisioner", ControllerOptions::default());
    let queue = controller.queue().clone();
    let reports = Arc::new(PendingReports::new(queue.clone()));
    let handler_reports = reports.clone();
    informers.of::<Cluster>().store().on_change(move |change| handler_reports.forget_deleted(change));
    let copies = copies::start(client, informers, copier, queue, events.clone(), options.clone(), tasks);
    let provisioner = Provisioner {
        client: client.clone(),
        claims: claims.store().clone(),
        volumes: volumes.store().clone(),
        snapshots: snapshots.store().clone(),
        contents: contents.store().clone(),
        copies,
        limits: limits.clone(),
        suspended_clusters: suspended_clusters.clone(),
        reports: reports.clone(),
        accounts: accounts.clone(),
        hibernation: informers.hibernation().clone(),
        events: events.clone(),
        options: options.clone(),
    };
    binder::start(client, informers, events.clone(), tasks);
    requeue_on_change(account_limits, claims.store().clone(), controller.queue().clone(), tasks);
    requeue_on_missing_image(options.records.clone(), controller.queue().clone(), tasks);
    // The provisioner skips a cluster until it is loaded, so reconcile it again afterwards.
    let (queue, cached_claims, cached_volumes) =
        (controller.queue().clone(), claims.store().clone(), volumes.store().clone());
    let cached_contents = provisioner.contents.clone();
    informers.hibernation().subscribe(move |cluster| {
        if !cached_claims.in_cluster(cluster).is_empty()
            || !cached_volumes.in_cluster(cluster).is_empty()
            || !cached_contents.in_cluster(cluster).is_empty()
        {
            queue.add(queue_key(cluster));
        }
    });
    controller
        .reconcile_hibernated()
        .reads_clusters(move |key: &ObjectKey| {
            if is_account_id(&key.cluster) {
                accounts.logical_clusters(&key.cluster).into_iter().map(Arc::from).collect()
            } else {
                vec![key.cluster.clone()]
            }
        })
        .watch(&snapshots, cluster_key)
        .watch(&contents, cluster_key)
        .watch(&claims, cluster_key)
        .watch(&volumes, cluster_key)
        .watch(&informers.of::<Cluster>(), move |change| limits.apply(change).into_iter().collect())
        .watch(&informers.of::<Cluster>(), move |change| suspended_clusters.apply(change).into_iter().collect())
        .watch(&informers.of::<Workspace>(), |change| {
            change.object().spec.cluster.as_deref().filter(|id| is_account_id(id)).map(queue_key).into_iter().collect()
        })
        .spawn(tasks, Arc::new(provisioner));
    let (claims, volumes) = (claims.store().clone(), volumes.store().clone());
    let lookups = runtime::KeyedSemaphore::new(crate::attachments::MAX_LOOKUPS_PER_ACCOUNT);
    Arc::new(Attachments { client: client.clone(), claims, volumes, attacher, events, options, lookups, reports })
}

/// Enqueues every account that has a PVC when the default limits change, because a PVC may be waiting for capacity.
fn requeue_on_change(
    account_limits: watch::Receiver<Resources>,
    claims: Store<PersistentVolumeClaim>,
    queue: controller_runtime::Queue<ObjectKey>,
    tasks: &mut TaskSet,
) {
    let shutdown = tasks.shutdown().clone();
    tasks.spawn("volume limits", runtime::TaskPolicy::Restart(runtime::BackoffOptions::default()), move || {
        let (mut account_limits, claims, queue) = (account_limits.clone(), claims.clone(), queue.clone());
        let shutdown = shutdown.clone();
        async move {
            while let Some(Ok(())) = shutdown.unless_triggered(account_limits.changed()).await {
                for (key, _) in claims.all() {
                    queue.add(queue_key(&key.cluster));
                }
            }
            Ok(())
        }
    });
}

/// Enqueues each cluster in which a backup, `doctor` or a node finds an image missing, because no watch reports that.
fn requeue_on_missing_image(records: Inventory, queue: controller_runtime::Queue<ObjectKey>, tasks: &mut TaskSet) {
    let Some(reports) = records.subscribe() else { return };
    let shutdown = tasks.shutdown().clone();
    tasks.spawn("missing volumes", runtime::TaskPolicy::Restart(runtime::BackoffOptions::default()), move || {
        let mut reports = reports.resubscribe();
        let queue = queue.clone();
        let shutdown = shutdown.clone();
        async move {
            loop {
                match shutdown.unless_triggered(reports.recv()).await {
                    Some(Ok(cluster)) => {
                        queue.add(queue_key(&cluster));
                    }
                    Some(Err(RecvError::Lagged(_))) => {}
                    Some(Err(RecvError::Closed)) | None => return Ok(()),
                }
            }
        }
    });
}

fn cluster_key<K>(change: &Change<K>) -> Vec<ObjectKey> {
    vec![queue_key(&change.key.cluster)]
}
