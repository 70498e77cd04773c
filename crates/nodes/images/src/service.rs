//! Handles the image requests that node agents send to the host.
//!
//! A node first asks the host to pull an image, and long-polls while a background task does so. A successful pull
//! records a *grant*: the permission for the node's cluster to use that image from the shared cache. The node then asks
//! the host to attach the image's root file system to its VM as a read-only disk. If the host may not contact the
//! registry or the image does not fit in the cache, the host tells the node to pull *directly*, that is, by itself.
//! A node can pull and attach only the images of its own Pods.

pub(crate) mod keeper;
mod stale_users;

use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::Arc;

use api_values::status::ApiError;
use async_trait::async_trait;
use bytes::Bytes;
use compute_api::{Architecture, CallingNode, DiskAccess, DiskAttacher, NodeService};
use image_registry::Registry;
use oci::protocol::{Attached, DirectPull, KeptRequest, MAX_CREDENTIALS, Pull, PullStatus, Request};
use oci::wire_messages::TEMPORARY_FAILURE_PREFIX;
use oci::{DEFAULT_REGISTRY, Digest, Error, IoContext, Reference, RegistryAuth, blocking};
use runtime::{KeyedGuard, KeyedMutex, KeyedSemaphore, error_chain};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::allowance::SharedPulls;
use crate::kept::KeptImages;
use crate::pod_images::{self, PodImages};
use crate::pull::{AccountImages, Puller};
use crate::store::cache::Cache;
use crate::store::{Owner, PinnedImage, full_name};
use crate::{AccountRegistries, Options, OtherHosts, Overflow, Store};

const MAX_REQUEST_BYTES: usize = 128 << 10;
/// The number of calls of one account that may read its Pods or Nodes at a time. The others wait.
const MAX_LOOKUPS_PER_ACCOUNT: usize = 2;
/// Error messages are truncated to this size, because they can quote a registry's documents.
const MAX_MESSAGE_BYTES: usize = 1024;
/// A node pulls the name of an imported image only for a container with the policy `Always`.
const IMPORTED_HINT: &str = "`imagePullPolicy: Always`, the default for :latest, ignores the imported image with this \
                             name; to use that image, set `imagePullPolicy: IfNotPresent`";
/// Why a node that cannot mount the host's images may be denied an image of its own account.
const PULL_SECRET_HINT: &str =
    "it cannot mount the host's images, so it needs an image pull secret with a registry token";
const CANNOT_MOUNT_REFUSAL: &str = "the kernel of this node lacks NBD or EROFS to mount the image";
const INTERNAL_PORT_REFUSAL: &str = "the host of the account's registry has no port; remove it from the image's name";
const PULL_SCOPE_REFUSAL: &str = "the token that has created this test cluster may not pull the image; load it into \
                                  the cluster (CLI: `cluster load`), or use a token that may push (CLI: --allow push)";
const STORAGE_LIMIT_HINT: &str = "the account's storage limit has no room for it either; delete a volume or an image, \
                                  or purge a deleted cluster (CLI: `cluster purge`)";

/// The [`NodeService`] for [`oci::protocol::SERVICE`].
pub struct ImageService {
    store: Store,
    clusters_dir: PathBuf,
    disks: Arc<dyn DiskAttacher>,
    puller: Arc<Puller>,
    jobs: Arc<Mutex<Jobs>>,
    pod_images: Option<Arc<dyn PodImages>>,
    lookups: KeyedSemaphore<String>,
    account_registries: AccountRegistries,
    overflow: Option<Overflow>,
    /// Allows one copy of kept images per cluster.
    staging_locks: KeyedMutex<String>,
    other_hosts: Option<Arc<dyn OtherHosts>>,
}

/// Running and recently finished pulls by cluster.
type Jobs = HashMap<String, HashMap<NodePull, Arc<PullJob>>>;

/// A node's request for a pull, and the node's architecture.
#[derive(Clone, PartialEq, Eq, Hash)]
struct NodePull {
    request: Pull,
    architecture: Architecture,
}

struct PullJob {
    status: watch::Sender<PullStatus>,
    polled: Notify,
}

impl PullJob {
    fn is_pending(&self) -> bool {
        matches!(*self.status.borrow(), PullStatus::Pending(_))
    }
}

#[async_trait]
impl NodeService for ImageService {
    async fn call(&self, node: &CallingNode, body: Bytes) -> Result<Bytes, ApiError> {
        if body.len() > MAX_REQUEST_BYTES {
            return Err(ApiError::too_large(MAX_REQUEST_BYTES));
        }
        if let Ok(request) = serde_json::from_slice::<KeptRequest>(&body) {
            let reference = self.find_kept(node, request).await?;
            return serde_json::to_vec(&reference).map(Bytes::from).map_err(ApiError::internal);
        }
        let response = match serde_json::from_slice(&body).map_err(|error| ApiError::bad_request(error.to_string()))? {
            Request::Attach(name) => serde_json::to_vec(&self.attach(node, &name).await?),
            Request::Detach(rootfs) => serde_json::to_vec(&self.detach(node, &rootfs).await?),
            Request::Pull(pull) => serde_json::to_vec(&self.pull(node, pull, PullJob::is_pending).await?),
            Request::Poll(pull) => serde_json::to_vec(&self.pull(node, pull, |_| true).await?),
        };
        response.map(Bytes::from).map_err(ApiError::internal)
    }
}

impl ImageService {
    /// Creates the service. It records each cluster's pulls in `<clusters>/<cluster name>/images`.
    pub fn new(store: Store, clusters_dir: PathBuf, disks: Arc<dyn DiskAttacher>, options: Options) -> Self {
        let puller = Arc::new(Puller::new(store.cache.clone(), options));
        Self {
            store,
            clusters_dir,
            disks,
            puller,
            jobs: Arc::default(),
            pod_images: None,
            lookups: KeyedSemaphore::new(MAX_LOOKUPS_PER_ACCOUNT),
            account_registries: AccountRegistries::default(),
            overflow: None,
            staging_locks: KeyedMutex::default(),
            other_hosts: None,
        }
    }

    /// Sets how pulls without a tenant's credential are made and limited.
    pub fn with_shared_pulls(self, shared: SharedPulls) -> Self {
        let mut puller = Puller::new(self.store.cache.clone(), self.puller.options.clone());
        puller.shared = shared;
        Self { puller: Arc::new(puller), ..self }
    }

    /// Refuses to pull or attach an image that no Pod on the calling node uses. Without this, a node can attach every
    /// imported image, and every image that its cluster has pulled.
    pub fn restricted_to(self, pod_images: Arc<dyn PodImages>) -> Self {
        Self { pod_images: Some(pod_images), ..self }
    }

    /// Serves the images on these hosts from the [`Registry`] of the calling cluster's account, without a credential.
    /// The [`SharedPulls`] determine the account.
    pub fn with_account_registries(self, account_registries: AccountRegistries) -> Self {
        Self { account_registries, ..self }
    }

    /// Stores an image of an account's registry in `overflow` if the cache is full. Without this, the node pulls it.
    pub fn with_overflow(self, overflow: Overflow) -> Self {
        Self { overflow: Some(overflow), ..self }
    }

    /// Returns the images of the cluster's account, if `name` refers to its registry.
    fn account_images(&self, cluster: &str, name: &Reference, credentials: &[RegistryAuth]) -> Option<AccountImages> {
        let owner = (self.puller.shared.account_of)(cluster);
        let account = self.account_registries.select(owner, name, !credentials.is_empty())?;
        let registry = Registry::of_account(&self.clusters_dir, account);
        Some(AccountImages { account: account.to_owned(), registry, overflow: self.overflow.clone() })
    }

    /// Returns the caches in which a cluster's pulled images can be, in the order of lookup.
    fn caches(&self, cluster: &str) -> Vec<Cache> {
        let mut caches = Vec::new();
        if let Some(overflow) = &self.overflow {
            let owner = (self.puller.shared.account_of)(cluster);
            caches.push(overflow.open(owner.unwrap_or(&self.account_registries.operator_account)));
        }
        caches.push(self.store.cache.clone());
        caches
    }

    fn owner(&self, cluster: &str) -> Owner {
        match (self.puller.shared.account_of)(cluster) {
            Some(_) => Owner::Account,
            None => Owner::Operator,
        }
    }

    fn kept(&self, cluster: &str) -> KeptImages {
        KeptImages {
            owner: self.owner(cluster),
            cluster_dir: self.clusters_dir.join(cluster),
            store: self.store.clone(),
            caches: self.caches(cluster),
        }
    }

    /// Checks that a Pod on the node uses the image with the full name `name`. Returns its names in the Pods' specs.
    async fn authorize(&self, node: &CallingNode, name: &str) -> Result<BTreeSet<String>, ApiError> {
        let Some(pod_images) = &self.pod_images else { return Ok(BTreeSet::from([name.to_owned()])) };
        let permit = self.lookup_permit(node).await;
        let (used, kept, requested) = (pod_images.on_node(node).await?, self.kept(&node.cluster), name.to_owned());
        let names = runtime::spawn_blocking(move || {
            let _permit = permit;
            pod_images::names_for(&requested, &used, &kept)
        });
        let names = names.await.map_err(ApiError::internal)?;
        if names.is_empty() {
            return Err(ApiError::forbidden("", "images", name, "no Pod on this node uses the image"));
        }
        Ok(names)
    }

    /// Whether an earlier release has imported the image for an app. The pull scope covers it like one in the registry.
    async fn is_deployed_import(&self, name: String) -> Result<bool, ApiError> {
        let store = self.store.clone();
        let is_deployed = blocking(move || store.imported.is_deployed(&name)).await;
        is_deployed.map_err(|error| ApiError::internal(error_message(&error)))
    }

    /// Whether the cluster can pull an image of its account's registry, which has these names in the Pods' specs.
    async fn is_in_pull_scope(&self, node: &CallingNode, spec_names: &BTreeSet<String>) -> Result<bool, ApiError> {
        let Some(pod_images) = &self.pod_images else { return Ok(true) };
        let _permit = self.lookup_permit(node).await;
        let scope = pod_images.pull_scope(node).await?;
        Ok(spec_names
            .iter()
            .any(|name| Reference::parse(name, DEFAULT_REGISTRY).is_ok_and(|name| scope.contains(&name))))
    }

    async fn architecture(&self, node: &CallingNode) -> Result<Architecture, ApiError> {
        let Some(pod_images) = &self.pod_images else { return Ok(Architecture::NATIVE) };
        let _permit = self.lookup_permit(node).await;
        pod_images.architecture(node).await
    }

    async fn lookup_permit(&self, node: &CallingNode) -> KeyedGuard<String> {
        let account = (self.puller.shared.account_of)(&node.cluster).unwrap_or(&node.cluster);
        self.lookups.acquire(account.to_owned()).await
    }

    /// Attaches an image to the node's VM. Returns `None` unless the operator has imported the image, a sleep of the
    /// cluster has kept it, or it is cached and the cluster has a grant for it.
    async fn attach(&self, node: &CallingNode, reference: &str) -> Result<Option<Attached>, ApiError> {
        let Ok(name) = full_name(reference) else { return Ok(None) };
        let spec_names = self.authorize(node, &name).await?;
        if self.is_deployed_import(name.clone()).await? && !self.is_in_pull_scope(node, &spec_names).await? {
            return Ok(None);
        }
        let architecture = self.architecture(node).await?;
        let kept = self.kept(&node.cluster);
        let attachments = kept.attachments();
        let found = blocking(move || find_image(&kept, &name, architecture));
        let internal = |error: Error| ApiError::internal(error_message(&error));
        let Some(mut pinned) = found.await.map_err(internal)? else { return Ok(None) };
        self.correct_user(&node.cluster, &mut pinned.image, architecture).await.map_err(internal)?;
        let image = pinned.image.clone();
        let recorded = blocking(move || {
            for name in &spec_names {
                // Images must start on a full disk too.
                if let Err(error) = attachments.insert(name, &image, architecture) {
                    tracing::warn!(image = name.as_str(), %error, "cannot record an attached image");
                }
            }
            Ok(())
        });
        recorded.await.map_err(internal)?;
        let disk = self.disks.attach(&node.machine, &pinned.path, DiskAccess::ReadOnly).await;
        let disk = disk.map_err(|error| ApiError::unavailable(format!("cannot attach the image: {error}")))?;
        Ok(Some(Attached { image: pinned.image, disk }))
    }

    async fn detach(&self, node: &CallingNode, rootfs: &Digest) -> Result<(), ApiError> {
        for path in self.kept(&node.cluster).attachable_paths(rootfs) {
            self.disks.detach(&node.machine, &path).await.map_err(ApiError::internal)?;
        }
        let store = self.store.clone();
        blocking(move || store.imported.clean()).await.map_err(|error| ApiError::internal(error_message(&error)))
    }

    /// Waits for the next status of a pull. Starts the pull unless `can_reuse` accepts an existing job.
    async fn pull(
        &self,
        node: &CallingNode,
        pull: Pull,
        can_reuse: fn(&PullJob) -> bool,
    ) -> Result<PullStatus, ApiError> {
        let options = &self.puller.options;
        let name = Reference::parse(&pull.reference, DEFAULT_REGISTRY)
            .map_err(|error| ApiError::bad_request(error.to_string()))?;
        if pull.credentials.len() > MAX_CREDENTIALS {
            return Err(ApiError::bad_request(format!("a pull may have at most {MAX_CREDENTIALS} credentials")));
        }
        let spec_names = self.authorize(node, &name.to_string()).await?;
        let is_own_image = self.account_images(&node.cluster, &name, &pull.credentials).is_some();
        let is_internal = self.account_registries.is_internal(&name);
        if is_internal && !is_own_image {
            return Ok(PullStatus::Failed(INTERNAL_PORT_REFUSAL.to_owned()));
        }
        if is_internal && pull.in_cluster {
            return Ok(PullStatus::Failed(CANNOT_MOUNT_REFUSAL.to_owned()));
        }
        let is_scoped = (is_own_image && !pull.in_cluster) || self.is_deployed_import(name.to_string()).await?;
        if is_scoped && !self.is_in_pull_scope(node, &spec_names).await? {
            return Ok(PullStatus::Failed(PULL_SCOPE_REFUSAL.to_owned()));
        }
        if (options.direct && !is_own_image) || pull.in_cluster {
            let reason = is_own_image.then(|| PULL_SECRET_HINT.to_owned());
            let proxy = options.registries.proxy.clone().filter(|_| !pull.in_cluster);
            let status = PullStatus::Direct(DirectPull { proxy, reason, ..direct_pull_settings(options, &name) });
            return Ok(self.mention_imported(&node.cluster, &name, status).await);
        }
        let pull = NodePull { request: pull, architecture: self.architecture(node).await? };
        let mut updates = self.subscribe(&node.cluster, pull, &name, can_reuse)?;
        if matches!(*updates.borrow(), PullStatus::Pending(_)) {
            let _ = timeout(options.poll_timeout, updates.changed()).await;
        }
        let status = updates.borrow().clone();
        // Record the grant here instead of in the background task, which can outlive the cluster and its directory.
        if let PullStatus::Pulled(repo_digest) = status.clone() {
            let grants = self.kept(&node.cluster).grants();
            let granted = blocking(move || grants.insert(&name.to_string(), &repo_digest).context("record the pull"));
            if let Err(error) = granted.await {
                return Ok(PullStatus::Failed(error_message(&error)));
            }
            return Ok(status);
        }
        if is_internal && let PullStatus::Direct(settings) = status {
            return Ok(PullStatus::Failed(settings.reason.unwrap_or_default()));
        }
        Ok(self.mention_imported(&node.cluster, &name, status).await)
    }

    /// Adds [`IMPORTED_HINT`] to a pull that has failed or may still fail on the node, if an image of that name is imported.
    async fn mention_imported(&self, cluster: &str, name: &Reference, status: PullStatus) -> PullStatus {
        let store = self.store.clone();
        let name = name.to_string();
        let owner = self.owner(cluster);
        let is_imported = async {
            matches!(blocking(move || store.imported.find(&name, Architecture::NATIVE, owner)).await, Ok(Some(_)))
        };
        match status {
            PullStatus::Pending(_) | PullStatus::Pulled(_) => status,
            _ if !is_imported.await => status,
            PullStatus::Failed(message) => PullStatus::Failed(format!("{message}; {IMPORTED_HINT}")),
            // The host's own reason suggests allowing the registry, which does not select the imported image.
            PullStatus::Direct(settings) => {
                PullStatus::Direct(DirectPull { reason: Some(IMPORTED_HINT.to_owned()), ..settings })
            }
        }
    }

    /// Returns the status channel of a pull. Spawns a job unless the cluster has an identical one that `can_reuse`
    /// accepts.
    fn subscribe(
        &self,
        cluster: &str,
        pull: NodePull,
        name: &Reference,
        can_reuse: fn(&PullJob) -> bool,
    ) -> Result<watch::Receiver<PullStatus>, ApiError> {
        let mut jobs_by_cluster = self.jobs.lock();
        let jobs = jobs_by_cluster.entry(cluster.to_owned()).or_default();
        if let Some(job) = jobs.get(&pull).filter(|job| can_reuse(job)) {
            job.polled.notify_one();
            return Ok(job.status.subscribe());
        }
        let max_jobs = self.puller.options.queue_per_cluster;
        if jobs.len() >= max_jobs {
            jobs.retain(|_, job| job.is_pending());
        }
        if jobs.len() >= max_jobs {
            return Err(ApiError::too_many_requests(
                format!("the cluster already has {max_jobs} pulls in progress"),
                10,
            ));
        }
        let (status, updates) = watch::channel(PullStatus::Pending(None));
        let job = Arc::new(PullJob { status, polled: Notify::new() });
        jobs.insert(pull.clone(), job.clone());
        let own_images = self.account_images(cluster, name, &pull.request.credentials);
        let (puller, jobs_by_cluster, cluster, name) =
            (self.puller.clone(), self.jobs.clone(), cluster.to_owned(), name.clone());
        runtime::spawn(async move {
            job.status.send_replace(Box::pin(run_pull(&puller, &cluster, &name, pull, own_images, &job)).await);
            // A node that is between two polls still needs the result.
            let finished = Arc::downgrade(&job);
            drop(job);
            tokio::time::sleep(puller.options.abandon_timeout).await;
            let mut jobs_by_cluster = jobs_by_cluster.lock();
            if let Some(jobs) = jobs_by_cluster.get_mut(&cluster) {
                jobs.retain(|_, job| Arc::as_ptr(job) != finished.as_ptr());
                if jobs.is_empty() {
                    jobs_by_cluster.remove(&cluster);
                }
            }
        });
        Ok(updates)
    }
}

/// Finds an image that the cluster of `kept` may use. Blocks.
fn find_image(kept: &KeptImages, name: &str, architecture: Architecture) -> Result<Option<PinnedImage>, Error> {
    if let Some(image) = kept.open(name, architecture).context("read the cluster's kept images")? {
        return Ok(Some(image));
    }
    match (kept.store.imported.find(name, architecture, kept.owner)?, kept.grants().get(name)) {
        (None, Some(repo_digest)) => {
            let found = kept.caches.iter().find_map(|cache| cache.find(&repo_digest, architecture).transpose());
            found.transpose().context("read the host's image cache")
        }
        (imported, _) => Ok(imported),
    }
}

/// Runs a pull until it ends, times out or is abandoned. `own_images` is set for an image of the account's registry.
async fn run_pull(
    puller: &Puller,
    cluster: &str,
    name: &Reference,
    pull: NodePull,
    own_images: Option<AccountImages>,
    job: &PullJob,
) -> PullStatus {
    let options = &puller.options;
    let warn = |warning| drop(job.status.send_replace(PullStatus::Pending(Some(warning))));
    let abandoned = async { while timeout(options.abandon_timeout, job.polled.notified()).await.is_ok() {} };
    let pulled = async {
        match &own_images {
            Some(images) => puller.pull_from_account(cluster, name, pull.architecture, images).await,
            None => puller.pull(cluster, name, pull.architecture, &pull.request.credentials, &warn).await,
        }
    };
    let result = tokio::select! {
        result = timeout(options.pull_timeout, pulled) => result,
        () = abandoned => {
            let message = format!("{TEMPORARY_FAILURE_PREFIX}the pull was cancelled because no node waited for it");
            return PullStatus::Failed(message);
        }
    };
    match result {
        Ok(Ok(repo_digest)) => PullStatus::Pulled(repo_digest),
        Ok(Err(error @ (Error::Forbidden { .. } | Error::CacheFull { .. }))) => {
            tracing::info!(cluster, %name, %error, "the host declines to pull an image");
            let mut reason = error_message(&error);
            let has_storage_limit = (puller.shared.account_of)(cluster).is_some();
            if has_storage_limit && own_images.as_ref().is_some_and(|images| images.overflow.is_some()) {
                reason = format!("{reason}, and {STORAGE_LIMIT_HINT}");
            }
            PullStatus::Direct(DirectPull { reason: Some(reason), ..direct_pull_settings(options, name) })
        }
        Ok(Err(error)) => {
            let prefix = if error.is_registry_unavailable() { TEMPORARY_FAILURE_PREFIX } else { "" };
            let error = error_message(&error);
            tracing::info!(cluster, %name, error, "cannot pull an image");
            PullStatus::Failed(format!("{prefix}{error}"))
        }
        Err(_) => PullStatus::Failed(format!("the pull did not finish within {:?}", options.pull_timeout)),
    }
}

/// The settings that any node may see. The proxy is not among them, because it can have a password.
fn direct_pull_settings(options: &Options, name: &Reference) -> DirectPull {
    let mirrors = options.registries.mirrors_of(&name.registry).to_vec();
    DirectPull { mirrors, authorities: options.registries.registry_authorities.clone(), ..DirectPull::default() }
}

fn error_message(error: &Error) -> String {
    let prefix = if error.is_disk_full() { "the host's disk is full: " } else { "" };
    let mut message = format!("{prefix}{}", error_chain(error));
    message.truncate(message.floor_char_boundary(MAX_MESSAGE_BYTES));
    message
}
