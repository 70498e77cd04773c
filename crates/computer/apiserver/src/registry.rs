//! The generic registry: every verb for every kind, over the store and the base layer.
//!
//! A request is served by [`Registry::serve`]; the rest of the server reads with [`Registry::get`]
//! and [`Registry::list`]. A cluster that nobody asks for takes no memory: what it is, is read
//! from the store when it is asked for, and kept for a while.

mod accept;
pub(crate) mod account_tokens;
mod admission;
mod api_services;
pub(crate) mod apply;
mod base;
mod convert;
mod create;
mod custom;
mod custom_objects;
mod definitions;
mod delete;
mod events;
pub(crate) mod expire;
mod input;
mod keys;
mod listing;
mod logical;
mod manage;
mod meta;
mod options;
mod patch;
mod query;
mod quota;
mod read;
mod reserved;
mod respond;
mod review;
mod rules;
mod scale;
mod services;
mod signers;
mod subresource;
#[cfg(test)]
mod tests;
pub(crate) mod update;
mod value;
mod versions;
mod watch;
mod write;

pub(crate) use accept::Encoding;
pub use definitions::{Definitions, Kind};
pub use logical::{LogicalClusterKind, LogicalClusterRecord};
pub use options::Options;
pub(crate) use respond::warned;
pub use value::CLUSTER_ANNOTATION;

use crate::admission::Admission;
use crate::audit::Notes;
use crate::beside::Workbench;
use crate::idle::IdleCache;
use crate::keyed_mutex::KeyedMutex;
use crate::request::{ClusterScope, RequestContext};
use crate::webhook::Resolver;
use apimachinery::auth::UserInfo;
use apimachinery::definition::{GroupResource, ResourceDefinition};
use apimachinery::status::ApiError;
use base::Base;
use bytes::Bytes;
use controller_runtime::Body;
use custom::CustomKinds;
use http::{HeaderMap, Response};
use serde_json::Value;
use std::sync::Arc;
use store::Store;
use write::Target;

/// Why a registry cannot be opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// Two definitions claim the same storage.
    #[error("two definitions of {0}")]
    DuplicateDefinition(String),
    /// A kind is to be kept as one that there is not.
    #[error("what {0} are kept as is not defined")]
    KeptAsNothing(String),
    /// A base object cannot be served.
    #[error("base object: {0}")]
    BaseObject(String),
}

/// Serves every kind of every logical cluster. Cloning shares it.
#[derive(Clone)]
pub struct Registry(Arc<Inner>);

struct Inner {
    store: Arc<dyn Store>,
    definitions: Definitions,
    custom: IdleCache<Arc<CustomKinds>>,
    admission: IdleCache<Arc<Admission>>,
    records: IdleCache<Arc<LogicalClusterRecord>>,
    workbench: Workbench,
    base: Base,
    /// Serializes writers per quota ledger. This only avoids conflicts; the ledger keeps the count correct.
    quota_locks: KeyedMutex,
    resolver: Resolver,
    events: events::Recent,
    options: Options,
}

impl Registry {
    /// A registry over `store` that serves `definitions`; `base` is what every cluster has from
    /// birth.
    ///
    /// # Errors
    /// When definitions or base objects contradict each other.
    pub fn open(
        store: Arc<dyn Store>,
        definitions: Vec<ResourceDefinition>,
        base: Vec<Value>,
        options: Options,
    ) -> Result<Self, OpenError> {
        let definitions = Definitions::new(definitions)?;
        let base = Base::new(base, &definitions)?;
        let custom = IdleCache::new(options.max_custom_kinds);
        let admission = IdleCache::new(options.max_admissions);
        let records = IdleCache::new(options.max_records);
        let workbench = Workbench::new(
            options.compilations,
            options.max_compilations_waiting,
            options.max_compilation_wait,
            options.small_compilation_bytes,
        );
        let events = events::Recent::new(options.shared_event_bytes);
        let (quota_locks, resolver) = (KeyedMutex::default(), Resolver::default());
        let inner = Inner {
            store,
            definitions,
            custom,
            admission,
            records,
            workbench,
            base,
            quota_locks,
            resolver,
            events,
            options,
        };
        Ok(Self(Arc::new(inner)))
    }

    /// The kinds that are served.
    #[must_use]
    pub fn definitions(&self) -> &Definitions {
        &self.0.definitions
    }

    /// Where everything is kept.
    #[must_use]
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.0.store
    }

    pub(crate) fn options(&self) -> &Options {
        &self.0.options
    }

    fn base(&self) -> &Base {
        &self.0.base
    }

    /// Where what clusters bring is compiled.
    pub(crate) fn workbench(&self) -> &Workbench {
        &self.0.workbench
    }

    /// Resolves the host names of webhooks.
    pub(crate) fn resolver(&self) -> &Resolver {
        &self.0.resolver
    }

    fn events(&self) -> &events::Recent {
        &self.0.events
    }

    /// Answers a request for a resource that has been authorized.
    ///
    /// # Errors
    /// What becomes a `Status` response.
    pub async fn serve(
        &self,
        context: &RequestContext,
        headers: &HeaderMap,
        body: Bytes,
    ) -> Result<Response<Body>, ApiError> {
        let info = &context.info;
        let request = info.resource.as_ref().ok_or_else(ApiError::no_such_path)?;
        let (group, version, resource) = (&request.group, &request.version, &request.resource);
        if info.cluster == ClusterScope::Every && group == api::GROUP && resource == custom_objects::RESOURCE {
            return self.serve_custom_objects(info).await;
        }
        let record = match &info.cluster {
            ClusterScope::One(cluster) => {
                Some(self.logical_cluster(cluster).await?.ok_or_else(|| no_such_cluster(cluster))?)
            }
            _ => None,
        };
        let kind = match &record {
            Some(record) => self.kind(record, group, version, resource).await?,
            None => self.definitions().find(group, version, resource).cloned(),
        };
        let served = |kind: &Arc<Kind>| kind.is_stored() || subresource::is_binding(kind);
        let kind = kind.filter(served).ok_or_else(ApiError::no_such_path)?;
        let response = self.answer(context, headers, &body, record, &kind).await?;
        Ok(warned(response, kind.deprecation.as_slice()))
    }

    /// Answers a request for a kind that is served, in one cluster or in all.
    async fn answer(
        &self,
        context: &RequestContext,
        headers: &HeaderMap,
        body: &Bytes,
        record: Option<Arc<LogicalClusterRecord>>,
        kind: &Arc<Kind>,
    ) -> Result<Response<Body>, ApiError> {
        let info = &context.info;
        let request = info.resource.as_ref().ok_or_else(ApiError::no_such_path)?;
        let method_error = || ApiError::method_not_supported(&request.group, &request.resource, &info.verb);
        if request.subresource.is_none() && kind.is_built_in() && !kind.verbs.contains(&info.verb) {
            return Err(method_error());
        }
        if request.namespace.is_some() && !kind.is_namespaced() {
            return Err(ApiError::no_such_path());
        }
        let Some(record) = record else {
            return match (info.verb.as_str(), &request.subresource) {
                ("list", None) => self.serve_list(kind, None, request, info, headers).await,
                ("watch", None) => self.serve_watch(kind, None, request, info, headers).await,
                _ => Err(method_error()),
            };
        };
        if !matches!(info.verb.as_str(), "get" | "list" | "watch") {
            // Nothing is done for whom it could not be told.
            accept::Accept::of(headers, kind)?;
            self.compile_rules(&record, kind).await?;
        }
        match (info.verb.as_str(), &request.subresource) {
            ("list", None) => return self.serve_list(kind, Some(&record), request, info, headers).await,
            ("watch", None) => return self.serve_watch(kind, Some(&record), request, info, headers).await,
            _ => {}
        }
        if kind.is_namespaced() && request.namespace.is_none() {
            return Err(if request.name.is_some() { ApiError::no_such_path() } else { method_error() });
        }
        let call = Call {
            record: &record,
            kind,
            namespace: request.namespace.as_deref(),
            info,
            headers,
            body,
            max_body_bytes: self.options().max_body_bytes,
            create_refusal: context.create_refusal.as_ref(),
            user: &context.user,
            signer: context.signer.as_deref(),
            notes: &context.notes,
        };
        let target = request.name.as_deref().map(|name| call.target(name));
        match (info.verb.as_str(), request.subresource.as_deref(), target) {
            ("create", None, None) if subresource::is_binding(kind) => self.serve_binding(&call).await,
            ("create", None, None) => self.serve_create(&call).await,
            ("deletecollection", None, None) => self.serve_delete_collection(&call, request).await,
            ("get", None | Some("status"), Some(target)) => self.serve_get(&call, &target).await,
            ("update", None, Some(target)) => self.serve_update(&call, &target).await,
            ("patch", None, Some(target)) => self.serve_patch(&call, &target).await,
            ("delete", None, Some(target)) => self.serve_delete(&call, &target).await,
            (_, Some(subresource), Some(target)) => self.serve_subresource(&call, &target, subresource).await,
            _ => Err(method_error()),
        }
    }

    /// Reads one object; base objects too.
    ///
    /// # Errors
    /// When there is no such kind, or the store fails.
    pub async fn get(
        &self,
        cluster: &str,
        resource: &GroupResource,
        namespace: Option<&str>,
        name: &str,
    ) -> Result<Option<Value>, ApiError> {
        let kind = self.definitions().resource(resource).ok_or_else(ApiError::no_such_path)?.clone();
        let Some(record) = self.logical_cluster(cluster).await? else { return Ok(None) };
        let target = Target { record: &record, kind: &kind, namespace, name };
        Ok(self.slot(&target).await?.value)
    }

    /// Reads every object of a kind, in one namespace or in all; base objects too.
    ///
    /// # Errors
    /// When there is no such kind, or the store fails.
    pub async fn list(
        &self,
        cluster: &str,
        resource: &GroupResource,
        namespace: Option<&str>,
    ) -> Result<Vec<Value>, ApiError> {
        let kind = self.definitions().resource(resource).ok_or_else(ApiError::no_such_path)?.clone();
        let Some(record) = self.logical_cluster(cluster).await? else { return Ok(Vec::new()) };
        self.list_values(&kind, &record, namespace).await
    }

    /// The Pods of a namespace that are bound to a node.
    ///
    /// # Errors
    /// When the store fails.
    pub(crate) async fn pods_on(&self, cluster: &str, namespace: &str, node: &str) -> Result<Vec<Value>, ApiError> {
        let pods = GroupResource { group: String::new(), resource: "pods".into() };
        let kind = self.definitions().resource(&pods).ok_or_else(ApiError::no_such_path)?.clone();
        let Some(record) = self.logical_cluster(cluster).await? else { return Ok(Vec::new()) };
        let selection = query::Selection::of_field(namespace, "spec.nodeName", node)?;
        self.select_values(&kind, &record, &selection).await
    }

    /// The EndpointSlices of a Service.
    ///
    /// # Errors
    /// When the store fails.
    pub(crate) async fn slices_of(
        &self,
        record: &LogicalClusterRecord,
        namespace: &str,
        service: &str,
    ) -> Result<Vec<Value>, ApiError> {
        let slices = GroupResource { group: "discovery.k8s.io".into(), resource: "endpointslices".into() };
        let kind = self.definitions().resource(&slices).ok_or_else(ApiError::no_such_path)?;
        let selection = query::Selection::of_label(namespace, "kubernetes.io/service-name", service)?;
        self.select_values(kind, record, &selection).await
    }
}

/// A request for something in one cluster.
struct Call<'a> {
    record: &'a LogicalClusterRecord,
    kind: &'a Kind,
    namespace: Option<&'a str>,
    info: &'a crate::request::RequestInfo,
    headers: &'a HeaderMap,
    body: &'a Bytes,
    max_body_bytes: usize,
    create_refusal: Option<&'a ApiError>,
    user: &'a UserInfo,
    signer: Option<&'a str>,
    notes: &'a Notes,
}

impl<'a> Call<'a> {
    fn target(&self, name: &'a str) -> Target<'a> {
        Target { record: self.record, kind: self.kind, namespace: self.namespace, name }
    }
}

fn no_such_cluster(cluster: &str) -> ApiError {
    ApiError::new(404, "NotFound", format!("logical cluster {cluster:?} not found"))
}

/// What a client is told of a failure of the store.
fn failure(error: store::Error) -> ApiError {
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
        store::Error::Closed => ApiError::unavailable("the server is shutting down"),
        error => {
            tracing::error!(%error, "the store failed");
            ApiError::internal("the store failed")
        }
    }
}
