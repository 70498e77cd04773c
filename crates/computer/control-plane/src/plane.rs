//! A running control plane: its tasks, clients and shutdown.

use crate::{Builder, Error, kubeconfig};
use apimachinery::auth::{GROUP_AUTHENTICATED, GROUP_MASTERS, UserInfo};
use apiserver::request::ROOT_CLUSTER;
use apiserver::{GROUP_CONTROLLERS, LocalTransport, Server};
use async_trait::async_trait;
use bytes::Bytes;
use controller_runtime::{
    Body, BoxError, Client, ClientOptions, InformerOptions, Informers, LogicalClusters as _, ObjectKey, Store,
    Transport,
};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use runtime::{Shutdown, TaskSet};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;

/// How long the client certificate of a kubeconfig is valid.
pub(crate) const CREDENTIAL_LIFETIME: Duration = Duration::from_secs(365 * 86_400);
/// How long tasks may take to stop before they are aborted.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long closing the store waits for operations in progress.
const STORE_CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the standard controllers may take to see a stored CRD.
const SYNC_TIMEOUT: Duration = Duration::from_secs(120);
const SYNC_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A running control plane. It works in background tasks from [`Builder::start`] until [`run`](Self::run) or
/// [`shutdown`](Self::shutdown) returns.
///
/// Dropping it aborts those tasks without waiting for them. No acknowledged write is lost, but the directory and the
/// port may stay in use for a moment.
#[must_use = "dropping the control plane stops it"]
pub struct ControlPlane {
    server: Server,
    store: Arc<store::Closable>,
    tasks: TaskSet,
    /// The cache from which the standard controllers learn about custom kinds.
    crds: Store<CustomResourceDefinition>,
    address: Option<SocketAddr>,
    url: Option<String>,
}

impl ControlPlane {
    /// Returns the default configuration.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Starts the standard controllers and the expiry of Events.
    pub(crate) fn new(
        server: Server,
        store: Arc<store::Closable>,
        address: Option<SocketAddr>,
        url: Option<String>,
    ) -> Self {
        let mut tasks = TaskSet::new(Shutdown::new());
        let user = administrator("system:control-plane:controller", GROUP_CONTROLLERS);
        let client = Client::wildcard(Arc::new(server.local(user)));
        let informers = Arc::new(Informers::new(&client, InformerOptions::default()));
        let ca_pem = server.administration().certificate_authority();
        let mut options = controllers::Options::new(apimachinery::builtin::definitions(), ca_pem);
        options.root_ca_updates = Some(server.key_updates().ca_bundle());
        controllers::run(&client, &informers, options, &mut tasks);
        server.observe_controllers(&informers, &mut tasks);
        let crds = informers.of().store().clone();
        informers.start(&mut tasks);
        server.spawn_event_expiry(&mut tasks);
        Self { server, store, tasks, crds, address, url }
    }

    pub(crate) fn tasks(&mut self) -> &mut TaskSet {
        &mut self.tasks
    }

    /// Waits until the standard controllers know a CRD. Before that, deleting a namespace would skip its objects.
    pub(crate) async fn wait_for_crd(&self, name: &str) -> Result<(), Error> {
        let key = ObjectKey::new(ROOT_CLUSTER, "", name);
        let is_cached = async {
            while self.crds.get(&key).is_none() {
                tokio::time::sleep(SYNC_POLL_INTERVAL).await;
            }
        };
        let result = tokio::time::timeout(SYNC_TIMEOUT, is_cached).await;
        result.map_err(|_| Error::internal(format!("the controllers did not see the CRD {name} in {SYNC_TIMEOUT:?}")))
    }

    /// Accepts connections until shutdown.
    pub(crate) fn serve(&mut self, listener: TcpListener) {
        self.server.spawn(listener.into(), &mut self.tasks);
    }

    /// Returns an in-process client with all permissions. It needs no listener, and its writes pass the same admission
    /// and validation as those from the network. After shutdown, its requests fail.
    #[must_use]
    pub fn client(&self) -> Client {
        let server = self.server.local(administrator("system:control-plane:program", GROUP_AUTHENTICATED));
        let options = ClientOptions { user_agent: "control-plane", ..ClientOptions::default() };
        Client::new(Arc::new(ProgramTransport { server, store: self.store.clone() }), ROOT_CLUSTER).with_limits(options)
    }

    /// The address of the listener, if there is one.
    #[must_use]
    pub fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Issues a kubeconfig with all permissions. It contains a private key, and is valid for one year.
    ///
    /// # Errors
    /// [`Error::NotListening`] without a listener.
    pub async fn kubeconfig(&self) -> Result<String, Error> {
        let url = self.url.as_deref().ok_or(Error::NotListening)?;
        let (administration, groups) = (self.server.administration(), [GROUP_MASTERS.to_owned()]);
        let credential = administration.issue_credential(ROOT_CLUSTER, "admin", &groups, CREDENTIAL_LIFETIME).await;
        Ok(kubeconfig::render(url, &administration.certificate_authority(), &credential.map_err(Error::internal)?))
    }

    /// Atomically writes a [`kubeconfig`](Self::kubeconfig) to `file`, with mode 0600.
    ///
    /// # Errors
    /// [`Error::Kubeconfig`] if the file cannot be written, or if it has content that this method did not write.
    pub async fn write_kubeconfig(&self, file: impl AsRef<Path>) -> Result<(), Error> {
        let (file, text) = (file.as_ref().to_owned(), self.kubeconfig().await?);
        let write = move || kubeconfig::write(&file, &text).map_err(|source| Error::Kubeconfig { file, source });
        runtime::spawn_blocking(write).await.map_err(Error::internal)?
    }

    /// Waits for SIGINT or SIGTERM, and then shuts down. A program that handles signals itself calls
    /// [`shutdown`](Self::shutdown) instead.
    ///
    /// # Errors
    /// If a component fails, which also shuts the control plane down.
    pub async fn run(self) -> Result<(), Error> {
        self.tasks.shutdown().trigger_on_signals().map_err(Error::internal)?;
        self.join().await
    }

    /// Stops the listener and the controllers, and closes the store. Reconciles in progress get five seconds to finish.
    /// When this returns, the port and the directory are free, even if clients still exist.
    ///
    /// # Errors
    /// If a component has failed or does not stop.
    pub async fn shutdown(self) -> Result<(), Error> {
        self.tasks.shutdown().trigger();
        self.join().await
    }

    async fn join(mut self) -> Result<(), Error> {
        let no_tasks = TaskSet::new(self.tasks.shutdown().clone());
        let stopped = std::mem::replace(&mut self.tasks, no_tasks).join(SHUTDOWN_TIMEOUT).await;
        let closed = self.store.close(STORE_CLOSE_TIMEOUT).await.map_err(Error::internal);
        stopped.map_err(Error::internal).and(closed)
    }
}

impl Drop for ControlPlane {
    fn drop(&mut self) {
        self.tasks.shutdown().trigger();
        self.store.detach();
    }
}

impl std::fmt::Debug for ControlPlane {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ControlPlane").field("address", &self.address).finish_non_exhaustive()
    }
}

fn administrator(name: &str, other_group: &str) -> UserInfo {
    let groups = vec![GROUP_MASTERS.to_owned(), other_group.to_owned()];
    UserInfo { name: name.to_owned(), groups, ..UserInfo::default() }
}

/// Fails after shutdown. The server itself would still answer some requests from its caches.
struct ProgramTransport {
    server: LocalTransport,
    store: Arc<store::Closable>,
}

#[async_trait]
impl Transport for ProgramTransport {
    async fn send(&self, request: http::Request<Bytes>) -> Result<http::Response<Body>, BoxError> {
        if self.store.is_closed() {
            return Err("the control plane has shut down".into());
        }
        self.server.send(request).await
    }
}
