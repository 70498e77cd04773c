//! The read-only view of storage that authentication, authorization, admission and strategies use.
//!
//! Lookups name a logical cluster, which is one of the isolated Kubernetes APIs on this server, or pass its *record*
//! (its stored metadata). Results include the *base layer*: default objects that are served without being stored.

use super::encoding::{Object, Stored};
use super::kinds::Kind;
use super::logical_clusters::LogicalClusterRecord;
use super::objects::Target;
use super::selection::{ListOptions, Selection};
use super::tenancy::{Key, Sleep};
use super::{Definitions, Storage, keys, meta, store_error};
use crate::cache::compiled::CompiledCache;
use crate::concurrency::executor::FairExecutor;
use api::account::CertificateRecord;
use apimachinery::definition::GroupResource;
use apimachinery::selector::LabelSelector;
use apimachinery::status::ApiError;
use futures_util::TryStreamExt as _;
use jiff::Timestamp;
use serde_json::Value;
use std::sync::Arc;
use store::{KeyRange, Revision, WatchItem, WatchStream};

/// Looks up logical clusters and their objects, including those of the base layer. Cheap to clone.
#[derive(Clone)]
pub struct Reader(Storage);

impl std::fmt::Debug for Reader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reader").finish_non_exhaustive()
    }
}

impl Reader {
    pub(crate) fn new(storage: Storage) -> Self {
        Self(storage)
    }

    /// See [`ServerBuilder::require_node_claims`](crate::ServerBuilder::require_node_claims).
    pub(crate) fn requires_node_claims(&self) -> bool {
        self.0.requires_node_claims()
    }

    /// The kinds that were registered when the server started. Custom resources are not included.
    pub fn definitions(&self) -> &Definitions {
        self.0.definitions()
    }

    /// Returns the record of a logical cluster, or `None` if it does not exist or was purged.
    pub async fn logical_cluster(&self, name: &str) -> Result<Option<Arc<LogicalClusterRecord>>, ApiError> {
        self.0.logical_cluster(name).await
    }

    pub(crate) async fn has_logical_cluster(&self, name: &str) -> Result<bool, ApiError> {
        self.0.has_logical_cluster(name).await
    }

    /// Whether the cluster was ever restored in place.
    pub(crate) async fn was_restored(&self, cluster: &str) -> Result<bool, ApiError> {
        Ok(self.0.restored_at(cluster).await?.is_some())
    }

    pub(crate) fn budgets(&self) -> &crate::concurrency::budget::Budgets {
        self.0.budgets()
    }

    /// The record of an owner certificate.
    pub(crate) async fn certificate(&self, cluster: &str, serial: &str) -> Result<Option<CertificateRecord>, ApiError> {
        self.0.certificate(cluster, serial).await
    }

    /// The time up to which signing out everywhere has ended the credentials of an account's workspaces.
    pub(crate) async fn signed_out_until(&self, account: &str) -> Result<Option<Timestamp>, ApiError> {
        self.0.tenancy_record(Key::SignedOutUntil { account }).await
    }

    /// The sleep state of a cluster, or `None` if its Pods and webhooks should be running.
    pub(crate) async fn sleep(&self, cluster: &str) -> Result<Option<Sleep>, ApiError> {
        self.0.tenancy_record(Key::Sleep { cluster }).await
    }

    /// Whether the logical cluster `workspace` is a workspace below `ancestor`.
    pub(crate) async fn is_ancestor(&self, ancestor: &str, workspace: &str) -> Result<bool, ApiError> {
        self.0.is_ancestor(ancestor, workspace).await
    }

    /// The revision of the last change to a cluster's record, or `None` if the cluster does not exist.
    pub(crate) async fn logical_cluster_version(&self, name: &str) -> Result<Option<Revision>, ApiError> {
        self.0.logical_cluster_version(name).await
    }

    /// Reads one object. Returns `None` if the object or the cluster does not exist.
    pub async fn get(
        &self,
        cluster: &str,
        resource: &GroupResource,
        namespace: Option<&str>,
        name: &str,
    ) -> Result<Option<Value>, ApiError> {
        let kind = self.definitions().resource(resource).ok_or_else(ApiError::no_such_path)?.clone();
        let Some(cluster_record) = self.logical_cluster(cluster).await? else { return Ok(None) };
        let target = Target { record: &cluster_record, kind: &kind, namespace, name };
        Ok(self.0.read_state(&target).await?.value)
    }

    /// Lists the objects of a kind, in one namespace or in all.
    pub async fn list(
        &self,
        cluster: &str,
        resource: &GroupResource,
        namespace: Option<&str>,
    ) -> Result<Vec<Value>, ApiError> {
        let kind = self.definitions().resource(resource).ok_or_else(ApiError::no_such_path)?.clone();
        let Some(cluster_record) = self.logical_cluster(cluster).await? else { return Ok(Vec::new()) };
        self.0.list_values(&kind, &cluster_record, namespace).await
    }

    /// Like [`Self::get`], for a cluster whose record is already loaded. Returns `None` if `name` is `None` or the kind
    /// is not registered.
    pub(crate) async fn get_in(
        &self,
        cluster_record: &LogicalClusterRecord,
        resource: &GroupResource,
        namespace: Option<&str>,
        name: Option<&str>,
    ) -> Result<Option<Value>, ApiError> {
        let (Some(name), Some(kind)) = (name, self.definitions().resource(resource)) else {
            return Ok(None);
        };
        Ok(self.0.read_state(&Target { record: cluster_record, kind, namespace, name }).await?.value)
    }

    /// Like [`Self::get_in`], but also finds a custom resource, if the cluster serves it in `version`.
    pub async fn get_served(
        &self,
        cluster_record: &LogicalClusterRecord,
        resource: &GroupResource,
        version: &str,
        namespace: Option<&str>,
        name: &str,
    ) -> Result<Option<Value>, ApiError> {
        match self.kind(cluster_record, &resource.group, version, &resource.resource).await? {
            Some(kind) => self.object(cluster_record, &kind, namespace, name).await,
            None => Ok(None),
        }
    }

    /// Like [`Self::list`], for a cluster whose record is already loaded. An unregistered kind has no objects.
    pub async fn list_in(
        &self,
        cluster_record: &LogicalClusterRecord,
        resource: &GroupResource,
        namespace: Option<&str>,
    ) -> Result<Vec<Value>, ApiError> {
        match self.definitions().resource(resource) {
            Some(kind) => self.0.list_values(kind, cluster_record, namespace).await,
            None => Ok(Vec::new()),
        }
    }

    /// Like [`Self::list_in`] for all namespaces, but does not parse the objects.
    pub(crate) async fn list_encoded(
        &self,
        cluster_record: &LogicalClusterRecord,
        resource: &GroupResource,
    ) -> Result<Vec<Object>, ApiError> {
        let Some(kind) = self.definitions().resource(resource) else { return Ok(Vec::new()) };
        let (selection, options) = (Selection::everything(None), ListOptions::default());
        let page = self.0.list_page(kind, Some(cluster_record), &selection, &options).await?;
        Ok(page.items.into_iter().map(|item| item.object).collect())
    }

    pub(crate) fn compiled(&self) -> &CompiledCache {
        self.0.compiled()
    }

    pub(crate) fn executor(&self) -> &FairExecutor {
        self.0.executor()
    }

    /// Lists the Pods in a namespace that are bound to `node`.
    pub(crate) async fn pods_on_node(
        &self,
        cluster: &str,
        namespace: &str,
        node: &str,
    ) -> Result<Vec<Value>, ApiError> {
        let pods = GroupResource { group: String::new(), resource: "pods".into() };
        let kind = self.definitions().resource(&pods).ok_or_else(ApiError::no_such_path)?.clone();
        let Some(cluster_record) = self.logical_cluster(cluster).await? else { return Ok(Vec::new()) };
        let selection = Selection::by_field(namespace, "spec.nodeName", node)?;
        self.0.select_values(&kind, &cluster_record, &selection).await
    }

    /// Lists the EndpointSlices of a Service.
    pub(crate) async fn endpoint_slices(
        &self,
        cluster_record: &LogicalClusterRecord,
        namespace: &str,
        service: &str,
    ) -> Result<Vec<Value>, ApiError> {
        let slices = GroupResource { group: "discovery.k8s.io".into(), resource: "endpointslices".into() };
        let kind = self.definitions().resource(&slices).ok_or_else(ApiError::no_such_path)?;
        let selection = Selection::by_label(namespace, "kubernetes.io/service-name", service)?;
        self.0.select_values(kind, cluster_record, &selection).await
    }

    /// Finds a registered or custom kind by its group, version and kind name.
    pub(crate) async fn find_kind(
        &self,
        cluster_record: &LogicalClusterRecord,
        group: &str,
        version: &str,
        kind: &str,
    ) -> Result<Option<Arc<Kind>>, ApiError> {
        let has_gvk = |candidate: &&Arc<Kind>| {
            let gvk = &candidate.gvk;
            gvk.kind == kind && gvk.group == group && gvk.version == version
        };
        if let Some(candidate) =
            self.definitions().served_in(cluster_record.kind).filter(|candidate| candidate.is_stored()).find(has_gvk)
        {
            return Ok(Some(Arc::clone(candidate)));
        }
        let (mut kinds, _) = self.0.custom_kinds(cluster_record).await?;
        self.0.append_default_kinds(cluster_record, &mut kinds);
        Ok(kinds.iter().find(has_gvk).cloned())
    }

    /// Reads an object of a registered or custom kind.
    pub(crate) async fn object(
        &self,
        cluster_record: &LogicalClusterRecord,
        kind: &Kind,
        namespace: Option<&str>,
        name: &str,
    ) -> Result<Option<Value>, ApiError> {
        Ok(self.0.read_state(&Target { record: cluster_record, kind, namespace, name }).await?.value)
    }

    /// Lists the objects that match a label selector.
    pub(crate) async fn list_by_labels(
        &self,
        cluster_record: &LogicalClusterRecord,
        kind: &Kind,
        namespace: Option<&str>,
        labels: &LabelSelector,
    ) -> Result<Vec<Value>, ApiError> {
        let mut objects = self.0.list_values(kind, cluster_record, namespace).await?;
        objects.retain(|object| labels.matches(&object["metadata"]["labels"]));
        Ok(objects)
    }

    /// Converts an object between two versions of a resource, by way of the storage version.
    pub(crate) async fn convert_version(
        &self,
        cluster_record: &LogicalClusterRecord,
        from: &Kind,
        to: &Kind,
        object: &Value,
    ) -> Result<Value, ApiError> {
        let stored = Stored::decode(&self.0.encode_for_storage(from, cluster_record, object).await?)?.object();
        let stored = stored.ok_or_else(|| ApiError::internal("an encoded object decoded as a tombstone"))?;
        let mut converted = self.0.convert_from_storage(to, Some(cluster_record), stored).await?.parse()?;
        // The storage encoding does not include the resource version.
        let resource_version = object["metadata"].get("resourceVersion").cloned();
        meta::set(meta::metadata_mut(&mut converted), "resourceVersion", resource_version);
        Ok(converted)
    }

    /// Finds a registered or custom kind by its plural name.
    pub(crate) async fn kind(
        &self,
        cluster_record: &LogicalClusterRecord,
        group: &str,
        version: &str,
        resource: &str,
    ) -> Result<Option<Arc<Kind>>, ApiError> {
        self.0.kind(cluster_record, group, version, resource).await
    }

    /// Returns the other groups and versions in which a cluster serves the objects of `kind`.
    pub(crate) async fn equivalent_kinds(
        &self,
        cluster_record: &LogicalClusterRecord,
        kind: &Kind,
    ) -> Result<Vec<Arc<Kind>>, ApiError> {
        self.0.equivalent_kinds(cluster_record, kind).await
    }

    /// The revision at which a cluster's admission webhooks or policies last changed, or `None` if it never had any.
    pub(crate) async fn admission_revision(&self, cluster: &str) -> Result<Option<Revision>, ApiError> {
        Ok(self.0.store().get(&keys::admission(cluster), None).await.map_err(store_error)?.map(|entry| entry.modified))
    }

    /// Watches the objects of an API group in all clusters, from a revision that is current during the call.
    ///
    /// The watch has caught up, so a single poll returns each change that the process has received.
    pub(crate) async fn watch_group(&self, group: &str) -> Result<WatchStream, store::Error> {
        let store = self.0.store();
        let mut watch = store.watch(&KeyRange::prefix(format!("r/{group}/")), store.revision()).await?;
        while let Some(WatchItem::Changes { .. }) = watch.try_next().await? {}
        Ok(watch)
    }
}
