//! Object storage on top of the key-value store: key layout, encoding, version conversion and the base layer.
//!
//! [`Storage`] reads and commits without validation or admission, so object writes go through the registry.
//! Components that only need to look up objects get a [`Reader`].
//!
//! An idle logical cluster uses no memory here. Its record and its custom kinds are loaded on demand and evicted
//! when unused.
//!
//! A *logical cluster* is one of the isolated Kubernetes APIs that share the store, and its *record* holds its UID and
//! CA. The *base layer* is the set of default objects that each of them serves from memory.

pub(crate) mod base;
mod changes;
mod compile;
pub(crate) mod conversion;
pub(crate) mod crd_names;
pub(crate) mod custom_kinds;
pub(crate) mod decoded;
pub(crate) mod default_crds;
pub(crate) mod defaulting;
pub(crate) mod encoding;
pub(crate) mod expire;
pub(crate) mod forged;
pub(crate) mod hibernation;
pub(crate) mod keys;
pub(crate) mod kinds;
pub(crate) mod list;
mod list_cache;
pub(crate) mod logical_clusters;
mod measured;
pub(crate) mod meta;
pub(crate) mod nesting;
pub(crate) mod objects;
pub(crate) mod paging;
pub(crate) mod privacy;
mod reader;
pub(crate) mod selection;
pub(crate) mod sharing;
pub(crate) mod tenancy;
#[cfg(test)]
mod tests;
pub(crate) mod usage;
pub(crate) mod workspaces;

pub use kinds::{Definitions, Kind, Part};
pub use logical_clusters::{LogicalClusterKind, LogicalClusterRecord};
pub use objects::Target;
pub use reader::Reader;

use crate::cache::IdleCache;
use crate::cache::compiled::CompiledCache;
use crate::concurrency::budget::Budgets;
use crate::concurrency::erased::ErasedArc;
use crate::concurrency::executor::FairExecutor;
use crate::concurrency::sessions::Sessions;
use crate::concurrency::shedding::LoadShedder;
use apimachinery::definition::ResourceDefinition;
use apimachinery::status::ApiError;
use base::Base;
use conversion::ConversionWebhookFactory;
use custom_kinds::CustomKinds;
use list_cache::ListCache;
use metrics::Metrics;
use serde_json::Value;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use store::{Revision, Store};

/// An inconsistency in the definitions or base objects with which a registry is opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// A version of this resource is defined twice.
    #[error("two definitions of {0}")]
    DuplicateDefinition(String),
    /// The storage version of this resource is not registered.
    #[error("the storage version of {0} is not registered")]
    KeptAsNothing(String),
    /// A base object is invalid.
    #[error("base object: {0}")]
    BaseObject(String),
}

/// Limits of the storage layer. The registry's options document the fields of the same names.
pub(crate) struct Limits {
    pub(crate) max_body_bytes: usize,
    pub(crate) page_entries: usize,
    pub(crate) purge_entries: usize,
    pub(crate) expire_entries: usize,
    pub(crate) max_custom_kinds: usize,
    pub(crate) custom_kind_idle: Duration,
    pub(crate) max_records: usize,
    pub(crate) account_limits: parking_lot::RwLock<api::account::Resources>,
    pub(crate) monthly_limits: parking_lot::RwLock<api::account::MonthlyLimits>,
}

/// Read and write access to the objects of all logical clusters. Clones share the same state.
#[derive(Clone)]
pub(crate) struct Storage(ErasedArc<Inner>);

struct Inner {
    store: Arc<dyn Store>,
    definitions: Definitions,
    base: Base,
    default_crds: std::sync::OnceLock<Vec<default_crds::DefaultCrd>>,
    watched_crds: std::sync::OnceLock<Vec<default_crds::DefaultCrd>>,
    compiled: CompiledCache,
    /// Each record is cached with the revision of its last change.
    records: IdleCache<(Arc<LogicalClusterRecord>, Revision)>,
    shedder: LoadShedder,
    list_cache: ListCache,
    metrics: Arc<Metrics>,
    /// The number of bytes that each active user account stores.
    meters: usage::Meters,
    budgets: Budgets,
    /// Tracks which connections use which clusters, so that revoking access can end their requests.
    sessions: Sessions,
    /// Whether a node needs a live NodeClaim even if its credential names none.
    requires_node_claims: AtomicBool,
    executor: FairExecutor,
    conversion_webhooks: ConversionWebhookFactory,
    limits: Limits,
    /// The URL under which clients reach the server.
    url: OnceLock<String>,
    disk_check: OnceLock<DiskCheck>,
}

/// Returns whether the store's disk is nearly full.
pub(crate) type DiskCheck = Box<dyn Fn() -> bool + Send + Sync>;

impl Storage {
    pub(crate) fn open(
        store: Arc<dyn Store>,
        definitions: Vec<ResourceDefinition>,
        base: Vec<Value>,
        executor: FairExecutor,
        conversion_webhooks: ConversionWebhookFactory,
        limits: Limits,
    ) -> Result<Self, OpenError> {
        let definitions = Definitions::new(definitions)?;
        let base = Base::new(base, &definitions)?;
        let (budgets, records) = (Budgets::default(), IdleCache::new(limits.max_records));
        let metrics = Arc::new(Metrics::default());
        metrics.store.errors.declare(&measured::ERROR_REASONS);
        Ok(Self(ErasedArc::new(Inner {
            store,
            definitions,
            base,
            default_crds: std::sync::OnceLock::new(),
            watched_crds: std::sync::OnceLock::new(),
            compiled: CompiledCache::new(budgets.clone()),
            records,
            shedder: LoadShedder::new(std::time::Instant::now()),
            list_cache: ListCache::default(),
            metrics,
            meters: usage::Meters::default(),
            budgets,
            sessions: Sessions::default(),
            requires_node_claims: AtomicBool::new(false),
            executor,
            conversion_webhooks,
            limits,
            url: OnceLock::new(),
            disk_check: OnceLock::new(),
        })))
    }

    pub(crate) fn definitions(&self) -> &Definitions {
        &self.0.definitions
    }

    pub(crate) fn store(&self) -> &Arc<dyn Store> {
        &self.0.store
    }

    pub(crate) fn base(&self) -> &Base {
        &self.0.base
    }

    /// The cache of compiled CRDs, RBAC rules, admission configurations and API documents.
    pub(crate) fn compiled(&self) -> &CompiledCache {
        &self.0.compiled
    }

    /// The executor that compiles CRDs and admission policies.
    pub(crate) fn executor(&self) -> &FairExecutor {
        &self.0.executor
    }

    pub(crate) fn set_disk_check(&self, check: DiskCheck) {
        self.0.disk_check.get_or_init(|| check);
    }

    pub(crate) fn is_disk_nearly_full(&self) -> bool {
        self.0.disk_check.get().is_some_and(|check| check())
    }

    /// The memory budgets of the accounts.
    pub(crate) fn budgets(&self) -> &Budgets {
        &self.0.budgets
    }

    /// The limits of the accounts whose Workspaces do not override them.
    pub(crate) fn default_account_limits(&self) -> api::account::Resources {
        *self.0.limits.account_limits.read()
    }

    pub(crate) fn default_monthly_limits(&self) -> api::account::MonthlyLimits {
        *self.0.limits.monthly_limits.read()
    }

    pub(crate) fn set_default_monthly_limits(&self, limits: api::account::MonthlyLimits) {
        *self.0.limits.monthly_limits.write() = limits;
    }

    pub(crate) fn set_default_account_limits(&self, limits: api::account::Resources) {
        *self.0.limits.account_limits.write() = limits;
    }

    pub(crate) fn sessions(&self) -> &Sessions {
        &self.0.sessions
    }

    pub(crate) fn metrics(&self) -> &Arc<Metrics> {
        &self.0.metrics
    }

    pub(crate) fn set_server_url(&self, url: &str) {
        self.0.url.get_or_init(|| url.trim_end_matches('/').to_owned());
    }

    pub(crate) fn server_url(&self) -> Option<&str> {
        self.0.url.get().map(String::as_str)
    }

    /// The URL of the workspace at `path`, if the server's URL is known.
    pub(crate) fn workspace_url(&self, path: &str) -> Option<String> {
        self.server_url().map(|url| format!("{url}/clusters/{path}"))
    }

    pub(crate) fn require_node_claims(&self) {
        self.0.requires_node_claims.store(true, Ordering::Relaxed);
    }

    fn requires_node_claims(&self) -> bool {
        self.0.requires_node_claims.load(Ordering::Relaxed)
    }

    fn limits(&self) -> &Limits {
        &self.0.limits
    }

    pub(crate) fn shedder(&self) -> &LoadShedder {
        &self.0.shedder
    }

    /// Evicts idle custom kinds, logical cluster records, cached ranges, usage meters and budgets.
    pub(crate) fn sweep(&self) {
        self.0.compiled.sweep::<CustomKinds>(self.limits().custom_kind_idle);
        self.0.meters.sweep();
        self.0.budgets.sweep();
        self.0.list_cache.sweep();
        self.0.records.sweep(logical_clusters::RECORD_IDLE_TIMEOUT);
    }
}

pub(crate) fn no_such_cluster(cluster: &str) -> ApiError {
    ApiError::new(404, "NotFound", format!("logical cluster {cluster:?} not found"))
}

/// Converts a store error to an API error.
pub(crate) fn store_error(error: store::Error) -> ApiError {
    match error {
        store::Error::Compacted { requested, oldest } => {
            ApiError::expired(format!("too old resource version: {requested} ({oldest})"))
        }
        store::Error::Future { requested, newest } => {
            ApiError::new(504, "Timeout", format!("Too large resource version: {requested}, current: {newest}"))
                .with_details(serde_json::json!({
                    "causes": [{"reason": "ResourceVersionTooLarge", "message": "Too large resource version"}],
                    "retryAfterSeconds": 1,
                }))
        }
        store::Error::OutOfSpace => {
            ApiError::new(507, "InsufficientStorage", "the server has no room left to store the object")
        }
        store::Error::TooLarge { limit, .. } => ApiError::too_large(limit),
        store::Error::WatchLagged => ApiError::expired("the watch fell behind"),
        store::Error::Unavailable(_) => {
            tracing::warn!(%error, "a store request failed");
            ApiError::unavailable("the store is unavailable")
        }
        store::Error::Closed => ApiError::unavailable("the server is shutting down"),
        error => {
            tracing::error!(%error, "the store failed");
            ApiError::internal("the store failed")
        }
    }
}
