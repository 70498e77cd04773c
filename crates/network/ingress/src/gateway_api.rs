//! Gateway API: the built-in GatewayClass, and the Gateways and HTTPRoutes that the proxy serves beside Ingresses.
//!
//! The tenant installs the CRDs. The shared informers hold the objects of all clusters, so hibernation and the
//! accounts' memory limits apply as they do to Ingresses. A cluster without a Gateway has no state here.
//!
//! ```text
//! informers -> objects (gateway, route, matches, filters) -> attachments -+-> routes, proxy
//!                                                                         +-> status -> controller
//! ```

mod addresses;
mod attachments;
mod controller;
mod cors;
mod filters;
mod gateway;
mod matches;
mod objects;
mod route;
mod status;
mod warnings;

pub(crate) use attachments::{Attachments, MatchedRule};
pub(crate) use controller::spawn;
pub(crate) use filters::{Filters, PathChange, Redirect};
pub(crate) use matches::{HostKind, Query, Request, RequestedHost};
pub use objects::watched_crds;
pub use warnings::{GatewayReader, gateway_warnings};

use crate::backend::Backend;
use crate::context::Context;
use crate::stored_routes::fill;
use attachments::Snapshot;
use controller_runtime::{ApiResource, Change, Client, ClientError, Controller, Informer, Informers, ObjectKey};
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::networking::v1::ServiceBackendPort;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use objects::{Gateway, GatewayClass, HttpRoute, Object, Problem, Reference, ReferenceGrant, Spec};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::OnceCell;

const CLASS_NAME: &str = "socialweb";
const CONTROLLER_NAME: &str = "socialweb.computer/gateway";

/// A change removes the entry of its cluster, and the next reader computes it again.
type Cache = Mutex<BTreeMap<Arc<str>, Arc<OnceCell<Arc<Attachments>>>>>;

/// The Gateways and HTTPRoutes of all clusters.
#[derive(Clone)]
pub(crate) struct Gateways {
    classes: Informer<GatewayClass>,
    gateways: Informer<Gateway>,
    routes: Informer<HttpRoute>,
    grants: Informer<ReferenceGrant>,
    namespaces: Informer<Namespace>,
    cache: Arc<Cache>,
    /// The parent domain of the clusters' subdomains.
    domain: Arc<str>,
}

impl Gateways {
    /// Call this before a controller watches the informers, so that its reconciles never read an outdated entry.
    pub(crate) fn new(informers: &Informers, domain: &str) -> Self {
        let cache = Arc::<Cache>::default();
        let evicted_cache = cache.clone();
        informers.hibernation().subscribe(move |cluster| drop(evicted_cache.lock().remove(cluster)));
        Self {
            classes: invalidating(informers, &cache),
            gateways: invalidating(informers, &cache),
            routes: invalidating(informers, &cache),
            grants: invalidating(informers, &cache),
            namespaces: invalidating(informers, &cache),
            cache,
            domain: domain.into(),
        }
    }

    /// Reads the objects of the client's cluster once, into `informers` that never start.
    pub(crate) async fn read(client: &Client, informers: &Informers, domain: &str) -> Result<Self, ClientError> {
        let this = Self {
            classes: informers.of(),
            gateways: informers.of(),
            routes: informers.of(),
            grants: informers.of(),
            namespaces: informers.of(),
            cache: Arc::default(),
            domain: domain.into(),
        };
        fill(client, &this.gateways).await?;
        if this.exist_in(client.cluster_name()) {
            fill(client, &this.classes).await?;
            fill(client, &this.routes).await?;
            fill(client, &this.grants).await?;
            fill(client, &this.namespaces).await?;
        }
        Ok(this)
    }

    pub(crate) async fn synced(&self) {
        self.classes.synced().await;
        self.gateways.synced().await;
        self.routes.synced().await;
        self.grants.synced().await;
        self.namespaces.synced().await;
    }

    /// Whether a cluster has a Gateway of any class.
    pub(crate) fn exist_in(&self, cluster: &str) -> bool {
        let next = self.gateways.store().after(Some(&ObjectKey::new(cluster, "", "")), 1);
        next.first().is_some_and(|(key, _)| *key.cluster == *cluster)
    }

    /// Returns `None` if the cluster has no Gateway.
    pub(crate) async fn attachments(&self, cluster: &Arc<str>) -> Option<Arc<Attachments>> {
        if !self.exist_in(cluster) {
            return None;
        }
        let entry = self.cache.lock().entry(cluster.clone()).or_default().clone();
        // The last Gateway may have been removed before the entry was added.
        if !entry.initialized() && !self.exist_in(cluster) {
            self.cache.lock().remove(cluster);
        }
        Some(entry.get_or_init(|| self.compute_attachments(cluster)).await.clone())
    }

    async fn compute_attachments(&self, cluster: &Arc<str>) -> Arc<Attachments> {
        let (this, name) = (self.clone(), cluster.clone());
        let compute = move || {
            let snapshot = Snapshot {
                classes: this.classes.store().in_cluster(&name),
                gateways: this.gateways.store().in_cluster(&name),
                routes: this.routes.store().in_cluster(&name),
                grants: this.grants.store().in_cluster(&name),
            };
            let subdomain = format!("{name}.{}", this.domain);
            Arc::new(Attachments::new(name, subdomain, snapshot, this.namespaces.store().clone()))
        };
        controller_runtime::compute(cluster, compute).await
    }

    /// Finds the rule for a request. Calls `describe` only if the cluster has a Gateway.
    pub(crate) async fn find(&self, cluster: &Arc<str>, describe: impl FnOnce() -> Request) -> Option<MatchedRule> {
        let attachments = self.attachments(cluster).await?;
        let request = describe();
        self.search(cluster, move || attachments.find(&request)).await
    }

    /// Whether a Gateway, a listener or an attached route has exactly this host name.
    pub(crate) async fn names_exactly(&self, cluster: &Arc<str>, host: RequestedHost) -> bool {
        let Some(attachments) = self.attachments(cluster).await else { return false };
        self.search(cluster, move || attachments.names_exactly(&host)).await
    }

    /// A search is linear in the cluster's routes, so it leaves the async workers if the account has many.
    async fn search<T: Send + 'static>(&self, cluster: &str, search: impl FnOnce() -> T + Send + 'static) -> T {
        if self.routes.store().is_large_for(cluster) {
            controller_runtime::compute(cluster, search).await
        } else {
            search()
        }
    }

    /// Makes a controller reconcile a cluster whenever its [`Attachments`] may have changed.
    pub(crate) fn watch(&self, controller: Controller<Arc<str>>) -> Controller<Arc<str>> {
        controller
            .ignoring_own_writes()
            .watch(&self.classes, cluster_with_changed_spec)
            .watch(&self.gateways, cluster_with_changed_spec)
            .watch(&self.routes, cluster_with_changed_spec)
            .watch(&self.grants, cluster_with_changed_spec)
            .watch(&self.namespaces, self.cluster_with_gateway())
    }

    /// Maps a change to its cluster, if that has a Gateway.
    fn cluster_with_gateway<K>(&self) -> impl Fn(&Change<K>) -> Vec<Arc<str>> + use<K> {
        let this = self.clone();
        move |change| if this.exist_in(&change.key.cluster) { vec![change.key.cluster.clone()] } else { Vec::new() }
    }
}

/// Returns an informer whose changes remove their cluster from `cache`.
fn invalidating<K: ApiResource>(informers: &Informers, cache: &Arc<Cache>) -> Informer<K> {
    let (informer, cache) = (informers.of::<K>(), cache.clone());
    informer.store().on_change(move |change| drop(cache.lock().remove(&change.key.cluster)));
    informer
}

/// Ignores changes to the status. A tenant's schema or webhook can alter each status that the controller writes, which
/// would otherwise cause an endless series of writes.
fn cluster_with_changed_spec<S: Spec>(change: &Change<Object<S>>) -> Vec<Arc<str>> {
    let is_unchanged = change.before.as_ref().zip(change.after.as_ref()).is_some_and(|(before, after)| {
        before.metadata.uid == after.metadata.uid && before.metadata.generation == after.metadata.generation
    });
    if is_unchanged { Vec::new() } else { vec![change.key.cluster.clone()] }
}

impl MatchedRule {
    pub(crate) fn route_metadata(&self) -> &ObjectMeta {
        &self.route.metadata
    }

    /// Returns the Services to which the rule can send a request.
    pub(crate) fn services(&self) -> Vec<ObjectKey> {
        let backends = self.action.iter().flat_map(|action| action.backends.iter());
        backends.filter_map(|backend| self.attachments.resolve_service(&self.route, &backend.service).ok()).collect()
    }

    /// Resolves one of the rule's `backendRefs`.
    pub(crate) fn backend(&self, context: &Context, service: &Reference) -> Result<Backend, Problem> {
        resolve_backend(context, &self.attachments, &self.route, service)
    }
}

fn resolve_backend(
    context: &Context,
    attachments: &Attachments,
    route: &HttpRoute,
    service: &Reference,
) -> Result<Backend, Problem> {
    let port = ServiceBackendPort { number: service.port.map(i32::from), name: None };
    let backend = Backend::resolve(context, attachments.resolve_service(route, service)?, &port);
    backend.map_err(|error| Problem::new("BackendNotFound", error.to_string()))
}
