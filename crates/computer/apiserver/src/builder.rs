//! Puts a server together.

use crate::administration::Administration;
use crate::audit::{self, Auditor};
use crate::authentication::Authenticator;
use crate::authentication::oidc::{self, Issuers};
use crate::authorization::Authorizer;
use crate::backends::aggregation::Aggregator;
use crate::backends::proxy;
use crate::connect::{ConnectHandler, NodeRequestHandler};
use crate::discovery::Catalog;
use crate::flow::Gate;
use crate::keyed_mutex::KeyedMutex;
use crate::nodes::Joins;
use crate::options::Options;
use crate::pki::{self, ServerKeys};
use crate::registry::{self, LogicalClusterKind, Registry};
use crate::request::ROOT_CLUSTER;
use crate::server::Server;
use crate::service::Service;
use crate::token_request::TokenRequests;
use apimachinery::definition::{GroupResource, ResourceDefinition};
use runtime::Shutdown;
use serde_json::Value;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use store::Store;

/// Why a server could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The server's keys could not be read or made.
    #[error("the server's keys could not be read or made")]
    Keys(#[from] pki::Error),
    /// The registry could not be opened.
    #[error("the registry could not be opened")]
    Registry(#[from] registry::OpenError),
    /// Who vouches for users cannot be read.
    #[error("the issuers of users cannot be read")]
    Issuers(#[from] oidc::Error),
    /// There can be no audit log.
    #[error("there can be no audit log")]
    Audit(#[from] audit::Error),
    /// The first workspace could not be read or made.
    #[error("the workspace {ROOT_CLUSTER:?} could not be read or made: {0}")]
    Root(String),
}

/// A server under construction.
pub struct ServerBuilder {
    registry: Registry,
    keys: Arc<ServerKeys>,
    definitions: Vec<ResourceDefinition>,
    options: Options,
    issuers: Issuers,
    auditor: Option<Auditor>,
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
    /// Opens the server's keys and its registry over `store`, and makes the workspace `root` if
    /// there is none. `base` makes the base layer's objects from the serving CA (PEM).
    ///
    /// # Errors
    /// When the store fails or what it holds is damaged.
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
        let base = base(&keys.certificate_authority());
        let registry_options = registry::Options { keys: Some(Arc::clone(&keys)), ..registry_options };
        let registry = Registry::open(store, definitions.clone(), base, registry_options)?;
        let root = registry.logical_cluster(ROOT_CLUSTER).await.map_err(|error| OpenError::Root(error.to_string()))?;
        if root.is_none() {
            let authority = pki::new_client_authority(ROOT_CLUSTER)?;
            registry
                .create_logical_cluster(ROOT_CLUSTER, LogicalClusterKind::Workspace, authority)
                .await
                .map_err(|error| OpenError::Root(error.to_string()))?;
        }
        let accounts = GroupResource { group: String::new(), resource: "serviceaccounts".into() };
        let tokens = TokenRequests {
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
            handlers: HashMap::new(),
            tunnel: None,
            node_requests: None,
        };
        Ok(builder.connect(accounts, "token", Arc::new(tokens)))
    }

    /// The objects of every cluster, for handlers in this process.
    #[must_use]
    pub fn registry(&self) -> Registry {
        self.registry.clone()
    }

    /// Administration of the logical clusters.
    #[must_use]
    pub fn administration(&self) -> Administration {
        Administration::new(self.registry.clone(), Arc::clone(&self.keys), &self.options)
    }

    /// Has `handler` answer a connect subresource; one without a handler is not served.
    #[must_use]
    pub fn connect(mut self, resource: GroupResource, subresource: &str, handler: Arc<dyn ConnectHandler>) -> Self {
        self.handlers.insert((resource, subresource.to_owned()), handler);
        self
    }

    /// Has `handler` take the tunnels of nodes. Its object is null; the node is the user's name
    /// without `system:node:`.
    #[must_use]
    pub fn node_tunnel(mut self, handler: Arc<dyn ConnectHandler>) -> Self {
        self.tunnel = Some(handler);
        self
    }

    /// Sets the handler of the requests that nodes send outside the Kubernetes API.
    #[must_use]
    pub fn node_requests(mut self, handler: Arc<dyn NodeRequestHandler>) -> Self {
        self.node_requests = Some(handler);
        self
    }

    /// The server.
    #[must_use]
    pub fn build(self) -> Server {
        let administration = self.administration();
        let Self { registry, keys, definitions, options, issuers, auditor, handlers, tunnel, node_requests } = self;
        let mut handled: HashSet<_> = handlers.keys().cloned().collect();
        if registry.options().nodes.is_some() {
            let core = |resource: &str| GroupResource { group: String::new(), resource: resource.to_owned() };
            handled.extend(proxy::RESOURCES.map(|resource| (core(resource), proxy::SUBRESOURCE.to_owned())));
        }
        let catalog = Catalog::new(&definitions, &handled);
        let service = Service {
            authenticator: Authenticator::new(registry.clone(), Arc::clone(&keys), issuers, &options),
            authorizer: Authorizer::new(registry.clone(), &options),
            catalog: Arc::new(catalog),
            aggregator: Aggregator { registry: registry.clone(), keys: Arc::clone(&keys) },
            handlers,
            tunnel,
            node_requests,
            joins: Joins { registry: registry.clone(), lifetime: options.node_certificate_lifetime },
            auditor,
            requests: Gate::with_room(
                options.max_requests_in_flight,
                options.max_requests_waiting,
                options.max_wait,
                options.min_requests_in_flight,
            ),
            streams: Gate::without_queue(options.max_long_running),
            blocked: Gate::without_queue(options.max_requests_blocked),
            grants: KeyedMutex::default(),
            stopping: Shutdown::new(),
            registry,
            options,
        };
        Server::new(Arc::new(service), keys, administration)
    }
}
