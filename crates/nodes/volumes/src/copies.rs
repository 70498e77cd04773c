//! Fills the images that the provisioner has reserved for clones, snapshots and restored volumes.
//!
//! A copy can take hours, so it runs in a controller of its own and does not delay the other volumes of its account. The
//! name of a reservation contains the source, so a copy starts again after a restart or a failover.

use crate::Options;
use crate::accounts::queue_key;
use crate::controller::report_content_error;
use crate::files::ImageFiles;
use crate::objects::handle_for;
use crate::plan::PROVISIONING_FAILED;
use crate::snapshots::objects::Content;
use async_trait::async_trait;
use controller_runtime::{
    Action, BoxError, Client, Controller, ControllerOptions, EventRecorder, Informers, ObjectKey, Queue, Reconciler,
    Store,
};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use runtime::TaskSet;
use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

const COPY_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);

/// Copies a volume, even while a node writes to it.
#[async_trait]
pub trait VolumeCopier: Send + Sync + 'static {
    /// Makes `target` a copy of the volume `handle` of `cluster`, as the disk would be after a power failure at one
    /// instant during the call. The caller fsyncs `target`.
    async fn copy(&self, cluster: &str, handle: &str, target: Arc<File>) -> Result<(), BoxError>;
}

struct Copies {
    client: Client,
    claims: Store<PersistentVolumeClaim>,
    contents: Store<Content>,
    copier: Arc<dyn VolumeCopier>,
    provisioner_queue: Queue<ObjectKey>,
    events: EventRecorder,
    options: Options,
}

/// Starts the controller and returns its queue. The name of a key is the handle of a reserved image.
pub(crate) fn start(
    client: &Client,
    informers: &Informers,
    copier: Arc<dyn VolumeCopier>,
    provisioner_queue: Queue<ObjectKey>,
    events: EventRecorder,
    options: Options,
    tasks: &mut TaskSet,
) -> Queue<ObjectKey> {
    let mut controller_options =
        ControllerOptions { workers: 1, timeout: COPY_TIMEOUT, ..ControllerOptions::default() };
    controller_options.queue.per_cluster = 1;
    controller_options.queue.backoff.initial = INITIAL_BACKOFF;
    let (claims, contents) = (informers.of::<PersistentVolumeClaim>(), informers.of::<Content>());
    let controller = Controller::new("volume-copier", controller_options).require(&claims).require(&contents);
    let queue = controller.queue().clone();
    let (claims, contents) = (claims.store().clone(), contents.store().clone());
    let copies = Copies { client: client.clone(), claims, contents, copier, provisioner_queue, events, options };
    controller.spawn(tasks, Arc::new(copies));
    queue
}

#[async_trait]
impl Reconciler for Copies {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        if let Err(error) = self.copy(&key.cluster, &key.name).await {
            self.report(&key.cluster, &key.name, &runtime::error_chain(&*error)).await?;
            return Err(error);
        }
        Ok(Action::Done)
    }
}

impl Copies {
    async fn copy(&self, cluster: &str, handle: &str) -> Result<(), BoxError> {
        let files = ImageFiles::new(&self.options, cluster);
        let Some((source, staged)) = files.run_blocking(handle, ImageFiles::begin_copy).await? else { return Ok(()) };
        self.copier.copy(cluster, &source, Arc::new(staged.file().try_clone()?)).await?;
        files.run_blocking(handle, move |files, handle| files.finish_copy(handle, staged)).await?;
        self.provisioner_queue.add(queue_key(cluster));
        Ok(())
    }

    /// Reports a failure on the claim or the VolumeSnapshotContent that waits for the image.
    async fn report(&self, cluster: &Arc<str>, handle: &str, cause: &str) -> Result<(), BoxError> {
        let message = crate::stored_messages::copy_failure(cause);
        if let Some(claim) = self.claims.in_cluster(cluster).iter().find(|claim| handle_for(claim) == handle) {
            self.events.warning(cluster, &**claim, PROVISIONING_FAILED, message);
        } else if let Some(content) =
            self.contents.in_cluster(cluster).iter().find(|content| content.handle() == handle)
        {
            // Each new message restarts the copy without a backoff, so only the first is stored.
            if content.error_message().is_none_or(|old| !crate::stored_messages::is_copy_failure(old)) {
                report_content_error(&self.client.cluster(cluster.clone()), content, &message).await?;
            }
        }
        Ok(())
    }
}
