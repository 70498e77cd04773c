//! The generic implementation of create, update, apply, delete and watch.
//!
//! This layer works on decoded objects and does not use HTTP. Kind-specific write logic is in implementations of
//! [`Strategy`], which the generic code calls at fixed points.
//!
//! The registry serves many *logical clusters*: isolated Kubernetes APIs that share one store. Each starts with the
//! *base layer*, a set of default objects that are served from memory until a client changes them.

mod accounts;
pub(crate) mod apply;
mod controller_health;
pub(crate) mod conventions;
mod copy;
mod create;
pub(crate) mod custom_objects;
pub(crate) mod delete;
mod disk_reserve;
mod events;
pub(crate) mod field_manager;
pub(crate) mod input;
mod kept_values;
mod monthly_usage;
pub(crate) mod operator_work;
mod options;
mod privacy;
pub(crate) mod scale;
pub(crate) mod sharing;
pub(crate) mod strategies;
mod strategy;
mod transaction;
pub(crate) mod update;
mod validation;
pub(crate) mod view;
pub(crate) mod watch;

pub use crate::storage::{
    Definitions, Kind, LogicalClusterKind, LogicalClusterRecord, OpenError, Part, Reader, Target,
};
pub use copy::{ClusterContent, DataReplacement, InPlaceRestore, NewCluster, Replacement, decode_stored};
pub use options::Options;
pub use strategy::{ExpressionCheck, Extensions, Strategy, WriteContext};
pub use transaction::Transaction;

use crate::admission::{AdmissionController, Operation, RequestScope, Reviewer};
use crate::auth::authorization::Authorizer;
use crate::backends::Dialer;
use crate::backends::webhook::{Resolver, conversion};
use crate::concurrency::erased::ErasedArc;
use crate::concurrency::executor::FairExecutor;
use crate::pki::Authority;
use crate::storage::encoding::Object;
use crate::storage::{Limits, Storage, hibernation, keys};
use apimachinery::definition::{GroupResource, ResourceDefinition};
use apimachinery::status::ApiError;
use controller_health::ControllerHealth;
use runtime::KeyedMutex;
use serde_json::Value;
use std::sync::Arc;
use store::{KeyRange, Revision, Store};

/// Serves the objects of every kind in every logical cluster. Clones share the same state.
#[derive(Clone)]
pub struct Registry(ErasedArc<Inner>);

struct Inner {
    storage: Storage,
    reader: Reader,
    dialer: Arc<Dialer>,
    admission: AdmissionController,
    strategies: Vec<Arc<dyn Strategy>>,
    events: events::EventCache,
    node_feeds: watch::NodeFeeds,
    controller_health: ControllerHealth,
    /// See [`Transaction::lock_key`].
    key_locks: KeyedMutex<Vec<u8>>,
    /// The server's cache of RBAC rules. A registry without a server reads the rules on each use.
    authorizer: std::sync::OnceLock<Arc<Authorizer>>,
    /// When this process began to serve. No node could send it a heartbeat before.
    started_at: jiff::Timestamp,
    options: Options,
}

/// The result of a create, update or apply.
pub(crate) struct WriteResult {
    pub(crate) object: Value,
    pub(crate) created: bool,
    /// The encoded object and its revision, if a JSON response can reuse the stored bytes.
    pub(crate) stored: Option<(Object, Revision)>,
    pub(crate) warnings: Vec<String>,
}

impl WriteResult {
    fn updated(object: Value) -> Self {
        Self { object, created: false, stored: None, warnings: Vec::new() }
    }

    /// Adds the warnings of the steps before the commit.
    fn with_warnings(mut self, earlier: Vec<String>) -> Self {
        self.warnings.splice(..0, earlier);
        self
    }
}

impl Registry {
    /// Opens a registry that serves `definitions` from `store`. Every logical cluster starts with the `base` objects.
    ///
    /// # Errors
    /// If the definitions or the base objects are inconsistent.
    pub fn open(
        store: Arc<dyn Store>,
        definitions: Vec<ResourceDefinition>,
        base: Vec<Value>,
        options: Options,
    ) -> Result<Self, OpenError> {
        let executor = FairExecutor::new(
            options.compilations,
            options.max_compilations_waiting,
            options.max_compilation_wait,
            options.small_compilation_bytes,
        );
        let dialer = Arc::new(Dialer {
            tunnels: options.nodes.clone(),
            resolver: Resolver::default(),
            webhook_connections: Default::default(),
            webhook_networks: options.webhook_networks.clone(),
            max_webhook_response_bytes: options.max_webhook_answer_bytes,
        });
        let limits = Limits {
            max_body_bytes: options.max_body_bytes,
            page_entries: options.page_entries,
            purge_entries: options.purge_entries,
            expire_entries: options.expire_entries,
            max_custom_kinds: options.max_custom_kinds,
            custom_kind_idle: options.custom_kind_idle,
            max_records: options.max_records,
            account_limits: options.account_limits.into(),
            monthly_limits: Default::default(),
        };
        let conversion_webhooks = conversion::factory(Arc::clone(&dialer));
        let storage = Storage::open(store, definitions, base, executor.clone(), conversion_webhooks, limits)?;
        let reader = Reader::new(storage.clone());
        let admission = AdmissionController::new(
            reader.clone(),
            Arc::clone(&dialer),
            executor,
            options.max_admissions,
            options.parallel_webhooks,
        );
        let strategies = strategies::all(&options);
        let events = events::EventCache::new(options.shared_event_bytes);
        Ok(Self(ErasedArc::new(Inner {
            controller_health: ControllerHealth::default(),
            storage,
            reader,
            dialer,
            admission,
            strategies,
            events,
            node_feeds: watch::NodeFeeds::default(),
            key_locks: KeyedMutex::default(),
            started_at: jiff::Timestamp::now(),
            authorizer: std::sync::OnceLock::new(),
            options,
        })))
    }

    /// The registered kinds. Custom resources are not included.
    pub fn definitions(&self) -> &Definitions {
        self.storage().definitions()
    }

    /// The underlying key-value store.
    pub fn store(&self) -> &Arc<dyn Store> {
        self.storage().store()
    }

    /// A read-only view of the objects.
    pub fn reader(&self) -> &Reader {
        &self.0.reader
    }

    /// Reads one object, which may come from the base layer.
    pub async fn get(
        &self,
        cluster: &str,
        resource: &GroupResource,
        namespace: Option<&str>,
        name: &str,
    ) -> Result<Option<Value>, ApiError> {
        self.reader().get(cluster, resource, namespace, name).await
    }

    /// Lists the objects of a kind in one namespace or in all, including those of the base layer.
    pub async fn list(
        &self,
        cluster: &str,
        resource: &GroupResource,
        namespace: Option<&str>,
    ) -> Result<Vec<Value>, ApiError> {
        self.reader().list(cluster, resource, namespace).await
    }

    /// Returns the record of a logical cluster, or `None` if it does not exist or was purged.
    pub async fn logical_cluster(&self, name: &str) -> Result<Option<Arc<LogicalClusterRecord>>, ApiError> {
        self.storage().logical_cluster(name).await
    }

    pub(crate) fn controller_health(&self) -> &ControllerHealth {
        &self.0.controller_health
    }

    /// Whether a logical cluster exists. Only a restore of the same cluster reuses the name of a purged one.
    pub async fn has_logical_cluster(&self, name: &str) -> Result<bool, ApiError> {
        self.storage().has_logical_cluster(name).await
    }

    /// Lists all logical clusters, sorted by name.
    pub async fn logical_clusters(&self) -> Result<Vec<Arc<LogicalClusterRecord>>, ApiError> {
        self.storage().logical_clusters().await
    }

    /// Creates a logical cluster, or returns the existing one with that name.
    pub async fn create_logical_cluster(
        &self,
        name: &str,
        kind: LogicalClusterKind,
        authority: Authority,
    ) -> Result<Arc<LogicalClusterRecord>, ApiError> {
        self.storage().create_logical_cluster(name, kind, authority).await
    }

    /// Invalidates the credentials of a logical cluster, then deletes all of its data.
    /// Idempotent, and succeeds if the cluster never existed.
    ///
    /// # Errors
    /// If the store fails, or the cluster is being restored in place. The caller should retry.
    pub async fn purge_logical_cluster(&self, name: &str) -> Result<(), ApiError> {
        self.require_no_restore(name).await?;
        let mut other_keys = keys::purged_ranges(name);
        other_keys.extend(self.0.strategies.iter().flat_map(|strategy| strategy.cluster_keys(name)));
        // This key is last, because its deletion makes the informers load whatever remains of a hibernated cluster.
        other_keys.push(KeyRange::key(hibernation::marker_key(name)));
        let bound_exports = self.withdraw_exports(name).await?;
        self.storage().purge_logical_cluster(name, other_keys).await?;
        self.release_exports(&bound_exports).await
    }

    /// Finds the CRDs whose accepted names a client wrote in an earlier release, and the objects that such CRDs stored
    /// under the keys of other clusters. Neither are served, and nothing is deleted. Returns one description of each.
    pub async fn find_forged_objects(&self) -> Result<Vec<String>, ApiError> {
        self.storage().find_forged_objects().await
    }

    pub(crate) fn set_authorizer(&self, authorizer: Arc<Authorizer>) {
        self.0.authorizer.get_or_init(|| authorizer);
    }

    /// Evicts idle entries from all caches.
    pub(crate) fn sweep(&self) {
        self.storage().sweep();
        self.admission().sweep(self.options().custom_kind_idle);
        self.events().clear();
    }

    pub(crate) fn options(&self) -> &Options {
        &self.0.options
    }

    pub(crate) fn storage(&self) -> &Storage {
        &self.0.storage
    }

    pub(crate) fn admission(&self) -> &AdmissionController {
        &self.0.admission
    }

    pub(crate) fn dialer(&self) -> &Dialer {
        &self.0.dialer
    }

    fn events(&self) -> &events::EventCache {
        &self.0.events
    }

    /// The strategies that apply to `kind`, in the order in which they run.
    fn strategies<'a>(&'a self, kind: &'a Kind) -> impl Iterator<Item = &'a dyn Strategy> + Send {
        self.0.strategies.iter().map(Arc::as_ref).filter(|strategy| strategy.applies_to(kind.internal_resource()))
    }

    async fn reviewer<'a>(
        &'a self,
        scope: &RequestScope<'a>,
        operation: Operation,
        name: &str,
    ) -> Result<Option<Reviewer<'a>>, ApiError> {
        if strategies::workspaces::skips_admission(scope.user, scope.cluster_record, scope.kind) {
            return Ok(None);
        }
        self.admission().reviewer(*scope, operation, name).await
    }
}
