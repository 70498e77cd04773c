//! Assembles a [`Server`] from its layers.
//!
//! The server hosts many *logical clusters*, which are isolated Kubernetes APIs. The *workspace* `root` is the one
//! through which the operator manages the others.

use super::Server;
use super::administration::Administration;
use crate::audit;
use crate::auth::authentication::Authenticator;
use crate::auth::authentication::oidc::{self, Issuers};
use crate::auth::authorization::Authorizer;
use crate::concurrency::limiter::ConcurrencyLimiter;
use crate::connect::{ConnectHandler, NodeRequestHandler};
use crate::endpoints::aggregation::Aggregator;
use crate::endpoints::discovery::Catalog;
use crate::endpoints::nodes::NodeJoinHandler;
use crate::endpoints::rotation::Rotation;
use crate::endpoints::token_request::TokenRequests;
use crate::endpoints::{Endpoints, proxy};
use crate::filters::FilterChain;
use crate::filters::audit::Auditor;
use crate::filters::forwarding::Forwarder;
use crate::filters::request_labels::RequestLabels;
use crate::options::Options;
use crate::pki::{self, ServerKeys};
use crate::registry::{self, Registry};
use crate::request::ROOT_CLUSTER;
use crate::routing::Router;
use crate::storage::LogicalClusterKind;
use apimachinery::definition::{GroupResource, ResourceDefinition};
use runtime::KeyedMutex;
use runtime::Shutdown;
use serde_json::Value;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use store::Store;
use transport::drain::Drain;

/// An error from [`ServerBuilder::open`].
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The server's keys could not be loaded or generated.
    #[error("the server's keys could not be loaded or generated")]
    Keys(#[from] pki::Error),
    /// The registry could not be opened.
    #[error("the registry could not be opened")]
    Registry(#[from] registry::OpenError),
    /// The authentication configuration could not be loaded.
    #[error("the authentication configuration could not be loaded")]
    Issuers(#[from] oidc::Error),
    /// The audit log could not be set up.
    #[error("the audit log could not be set up")]
    Audit(#[from] audit::Error),
    /// The root workspace could not be read or created.
    #[error("the workspace {ROOT_CLUSTER:?} could not be read or created: {0}")]
    Root(String),
}

/// Configures and builds a [`Server`].
pub struct ServerBuilder {
    registry: Registry,
    keys: Arc<ServerKeys>,
    definitions: Vec<ResourceDefinition>,
    options: Options,
    issuers: Issuers,
    auditor: Option<Auditor>,
    router: Option<Arc<dyn Router>>,
    drain: Drain,
    handlers: HashMap<(GroupResource, String), Arc<dyn ConnectHandler>>,
    tunnel: Option<Arc<dyn ConnectHandler>>,
    node_requests: Option<Arc<dyn NodeRequestHandler>>,
}

impl std::fmt::Debug for ServerBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServerBuilder").field("options", &self.options).finish_non_exhaustive()
    }
}

impl ServerBuilder {
    /// Reads the authentication configuration and the audit policy that `options` name. Writes no file.
    ///
    /// # Errors
    /// If [`open`](Self::open) would reject one of them.
    pub fn check_files(options: &Options) -> Result<(), OpenError> {
        Issuers::open(options)?;
        options.audit.as_ref().map(Auditor::check).transpose()?;
        Ok(())
    }

    /// Loads the server's keys, opens the registry on `store`, and creates the workspace `root` if it is missing.
    ///
    /// `base` receives the serving CA certificate as PEM and returns the default objects that all clusters share. To
    /// add a kind, pass its definition in `definitions` and its write logic in [`registry::Options::strategies`].
    pub async fn open(
        store: Arc<dyn Store>,
        definitions: Vec<ResourceDefinition>,
        base: impl FnOnce(&str) -> Vec<Value>,
        options: Options,
        registry_options: registry::Options,
    ) -> Result<Self, OpenError> {
        let issuers = Issuers::open(&options)?;
        let auditor = options.audit.as_ref().map(Auditor::open).transpose()?;
        let keys = Arc::new(ServerKeys::open(Arc::clone(&store), &options).await?);
        let ca_bundle = keys.certificate_authority();
        let base = base(&ca_bundle);
        let registry_options = registry::Options { keys: Some(Arc::clone(&keys)), ..registry_options };
        let registry = Registry::open(store, definitions.clone(), base, registry_options)?;
        registry.storage().base().follow_ca_bundle(ca_bundle, keys.subscribe());
        let root = registry.logical_cluster(ROOT_CLUSTER).await.map_err(|error| OpenError::Root(error.to_string()))?;
        if root.is_none() {
            let authority = pki::new_client_authority(ROOT_CLUSTER)?;
            registry
                .create_logical_cluster(ROOT_CLUSTER, LogicalClusterKind::Workspace, authority)
                .await
                .map_err(|error| OpenError::Root(error.to_string()))?;
        }
        let service_accounts = GroupResource { group: String::new(), resource: "serviceaccounts".into() };
        let token_handler = TokenRequests {
            registry: registry.clone(),
            keys: Arc::clone(&keys),
            max_lifetime: options.max_token_lifetime,
        };
        let builder = Self {
            registry,
            keys,
            definitions,
            options,
            issuers,
            auditor,
            router: None,
            drain: Drain::default(),
            handlers: HashMap::new(),
            tunnel: None,
            node_requests: None,
        };
        Ok(builder.connect(service_accounts, "token", Arc::new(token_handler)))
    }

    /// Serves the kinds of these CustomResourceDefinitions in every tenant cluster that has no CRD of the same name.
    /// The CRDs are not stored or listed. Call this at most once.
    ///
    /// # Errors
    /// If a CRD does not serve exactly one version, or defines a registered kind.
    pub async fn default_crds(self, crds: Vec<Value>) -> Result<Self, apimachinery::status::ApiError> {
        let root = self.registry.logical_cluster(ROOT_CLUSTER).await?;
        let root = root.ok_or_else(|| crate::storage::no_such_cluster(ROOT_CLUSTER))?;
        self.registry.storage().set_default_crds(&root, crds).await?;
        Ok(self)
    }

    /// Serves the kinds of these CustomResourceDefinitions only to lists and watches across all clusters, which then
    /// return the objects of the tenants' own CRDs of the same names. Call this at most once.
    ///
    /// # Errors
    /// If a CRD does not serve exactly one version, or defines a registered kind.
    pub async fn watched_crds(self, crds: Vec<Value>) -> Result<Self, apimachinery::status::ApiError> {
        let root = self.registry.logical_cluster(ROOT_CLUSTER).await?;
        let root = root.ok_or_else(|| crate::storage::no_such_cluster(ROOT_CLUSTER))?;
        self.registry.storage().set_watched_crds(&root, crds).await?;
        Ok(self)
    }

    /// Adds objects of the [default CRDs](Self::default_crds) to the base layer, so that every cluster starts with them.
    /// Call this at most once.
    ///
    /// # Errors
    /// If the kind of an object is not a cluster-scoped default CRD.
    pub fn default_objects(self, objects: Vec<Value>) -> Result<Self, OpenError> {
        let storage = self.registry.storage();
        storage.base().set_custom_objects(objects, storage.default_crds())?;
        Ok(self)
    }

    /// The registry, for use by in-process handlers.
    pub fn registry(&self) -> Registry {
        self.registry.clone()
    }

    /// A handle to manage logical clusters and issue credentials.
    pub fn administration(&self) -> Administration {
        Administration::new(self.registry.clone(), Arc::clone(&self.keys), &self.options)
    }

    /// Sets the handler of a connect subresource. A subresource without a handler is not served.
    pub fn connect(mut self, resource: GroupResource, subresource: &str, handler: Arc<dyn ConnectHandler>) -> Self {
        self.handlers.insert((resource, subresource.to_owned()), handler);
        self
    }

    /// Sets the handler that accepts tunnels: the connections that nodes keep open so that the server can reach them.
    /// The handler receives a null object, and the user `system:node:<name>`.
    pub fn node_tunnel(mut self, handler: Arc<dyn ConnectHandler>) -> Self {
        self.tunnel = Some(handler);
        self
    }

    /// Sets the handler of the requests that nodes send outside the Kubernetes API.
    pub fn node_requests(mut self, handler: Arc<dyn NodeRequestHandler>) -> Self {
        self.node_requests = Some(handler);
        self
    }

    /// Refuses every node without a live NodeClaim, and the tokens of its Pods. Otherwise, a node needs a live claim only
    /// if it had one when its credential was issued.
    pub fn require_node_claims(self) -> Self {
        self.registry.storage().require_node_claims();
        self
    }

    /// Sets the URL under which clients reach the server, for `spec.URL` of Workspaces. Only the first call has an effect.
    pub fn url(self, url: &str) -> Self {
        self.registry.storage().set_server_url(url);
        self
    }

    /// Makes the server one of several replicas on its store. With `None`, it serves every cluster itself.
    pub fn router(mut self, router: Option<Arc<dyn Router>>) -> Self {
        self.router = router;
        self
    }

    /// Records the metadata of clients' writes in `log`. This replaces the audit log of [`Options::audit`].
    pub fn write_log(mut self, log: audit::WriteLog) -> Self {
        self.auditor = Some(Auditor::of_writes(log));
        self
    }

    /// Registers the server's connections and requests in `drain`, and makes `/readyz` fail when it is withdrawn.
    pub fn drain(mut self, drain: Drain) -> Self {
        self.drain = drain;
        self
    }

    /// Builds the server.
    pub fn build(self) -> Server {
        let administration = self.administration();
        let Self {
            registry,
            keys,
            definitions,
            options,
            issuers,
            auditor,
            handlers,
            tunnel,
            node_requests,
            router,
            drain,
            ..
        } = self;
        let mut handled_subresources: HashSet<_> = handlers.keys().cloned().collect();
        // The `proxy` subresources work only if the registry has access to the node tunnels.
        if registry.options().nodes.is_some() {
            let core = |resource: &str| GroupResource { group: String::new(), resource: resource.to_owned() };
            handled_subresources
                .extend(proxy::RESOURCES.map(|resource| (core(resource), proxy::SUBRESOURCE.to_owned())));
        }
        let catalog = Catalog::new(&definitions, &handled_subresources);
        let reader = registry.reader().clone();
        let authenticator = Arc::new(Authenticator::new(reader.clone(), Arc::clone(&keys), issuers, &options));
        let authorizer = Arc::new(Authorizer::new(reader.clone(), &options));
        registry.set_authorizer(Arc::clone(&authorizer));
        let stopping = Shutdown::new();
        if let Some(router) = &router {
            registry.storage().set_router(Arc::clone(router));
        }
        let endpoints = Endpoints {
            keys: Arc::clone(&keys),
            authenticator: Arc::clone(&authenticator),
            authorizer: Arc::clone(&authorizer),
            catalog,
            aggregator: Aggregator { registry: registry.clone(), keys: Arc::clone(&keys) },
            handlers,
            tunnel,
            transfers: std::sync::OnceLock::new(),
            doctor: std::sync::OnceLock::new(),
            cloud: std::sync::OnceLock::new(),
            node_requests,
            join_handler: NodeJoinHandler { registry: registry.clone(), lifetime: options.node_certificate_lifetime },
            rotation: Rotation {
                storage: registry.storage().clone(),
                keys: Arc::clone(&keys),
                node_certificate_lifetime: options.node_certificate_lifetime,
            },
            max_body_bytes: options.max_body_bytes,
            cluster_metrics: Default::default(),
            rbac_write_locks: KeyedMutex::default(),
            stopping: stopping.clone(),
            drain: drain.clone(),
            registry,
        };
        let filters = FilterChain {
            endpoints,
            reader,
            authenticator,
            authorizer,
            auditor,
            forwarder: router.map(|router| Forwarder::new(router, Arc::clone(&keys), stopping.clone(), drain.clone())),
            request_labels: RequestLabels::new(&definitions),
            request_limiter: ConcurrencyLimiter::with_throttling(
                options.max_requests_in_flight,
                options.max_requests_waiting,
                options.max_wait,
                options.min_requests_in_flight,
            ),
            stream_limiter: ConcurrencyLimiter::without_queue(options.max_long_running),
            blocked_limiter: ConcurrencyLimiter::without_queue(options.max_requests_blocked),
            stopping,
            drain,
            options,
        };
        Server::new(Arc::new(filters), keys, administration)
    }
}
