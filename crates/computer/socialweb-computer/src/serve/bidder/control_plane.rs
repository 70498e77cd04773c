//! The Kubernetes API server inside the bidder process. It stores the bidder's objects and runs no workloads.
//!
//! A *bidder* rents out this host's VMs. It has one MarketBidder for its settings, one MarketIdentity for its account,
//! and one Bid per offered VM. The operator uses kubectl, or the `bidder` commands, which call subresources.

use crate::serve::application::OperatorRules;
use crate::serve::credential::{self, AdminKubeconfigIssuer};
use crate::serve::wiring;
use anyhow::{Context, Result};
use apimachinery::definition::{ConnectSubresource, GroupResource, ResourceDefinition};
use apimachinery::status::ApiError;
use apiserver::connect::ConnectHandler;
use apiserver::request::{ROOT_CLUSTER, RequestContext};
use apiserver::{Server, ServerBuilder};
use applications::{Kind, Runtime};
use async_trait::async_trait;
use bidder::Bidder;
use bytes::Bytes;
use controller_runtime::{Body, Client};
use http_body_util::{BodyExt, Full};
use runtime::{BackoffOptions, TaskPolicy, TaskSet};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use store::Store;
use tokio::net::TcpListener;

/// How long open requests may take to finish at shutdown. It is short, because watches never finish.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

/// A subresource that the operator invokes with POST.
#[derive(Clone, Copy)]
pub(crate) enum OperatorAction {
    Suspend,
    Resume,
    Terminate,
}

impl OperatorAction {
    const ALL: [Self; 3] = [Self::Suspend, Self::Resume, Self::Terminate];

    fn resource_and_subresource(self) -> (&'static str, &'static str) {
        match self {
            Self::Suspend => ("marketidentities", "suspend"),
            Self::Resume => ("marketidentities", "resume"),
            Self::Terminate => ("bids", "terminate"),
        }
    }

    /// Invokes the action on the object called `name`.
    pub(crate) async fn invoke(self, client: &Client, name: &str) -> Result<()> {
        let (resource, subresource) = self.resource_and_subresource();
        let path = format!("/apis/{}/{resource}/{name}/{subresource}", market::Kind::Bid.api_kind().api_version());
        match client.post_json::<Value>(&path, &json!({})).await {
            // The VM has just been released.
            Err(error) if error.is_not_found() && matches!(self, Self::Terminate) => Ok(()),
            result => result.map(drop).with_context(|| format!("cannot {subresource} {name}")),
        }
    }
}

/// Filled in after the server is built, because the bidder is itself a client of the server.
type BidderSlot = Arc<OnceLock<(Weak<Bidder>, Weak<RootWriter>)>>;

/// Changes the MarketBidder object.
struct RootWriter {
    application: Runtime,
    client: Client,
}

impl RootWriter {
    async fn set_suspended(&self, suspend: bool) -> Result<(), String> {
        let result = self.application.set_suspended(&self.client, Kind::MarketBidder, suspend).await;
        result.map_err(|error| runtime::error_chain(&*error))
    }
}

pub(super) struct ControlPlane {
    server: Server,
    bidder: BidderSlot,
}

impl ControlPlane {
    pub(super) async fn open(store: Arc<dyn Store>, vault_kind: Option<ResourceDefinition>) -> Result<Self> {
        let mut definitions = definitions();
        definitions.extend(vault_kind);
        let options = apiserver::Options { shutdown_grace: SHUTDOWN_GRACE, ..apiserver::Options::default() };
        let registry_options =
            apiserver::registry::Options { strategies: vec![Arc::new(OperatorRules)], ..Default::default() };
        // Events about cluster-scoped objects are stored in this namespace.
        let namespace = json!({
            "apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default"}, "status": {"phase": "Active"},
        });
        let mut builder = ServerBuilder::open(store, definitions, |_| vec![namespace], options, registry_options)
            .await
            .context("cannot open the API server")?;
        let bidder = BidderSlot::default();
        for action in OperatorAction::ALL {
            let (resource, subresource) = action.resource_and_subresource();
            let resource = GroupResource { group: market::GROUP.into(), resource: resource.into() };
            builder =
                builder.connect(resource, subresource, Arc::new(ActionHandler { action, bidder: bidder.clone() }));
        }
        Ok(Self { server: builder.build(), bidder })
    }

    /// Returns an in-process client.
    pub(super) fn client(&self) -> Client {
        Client::new(Arc::new(self.server.local(wiring::controller_user())), ROOT_CLUSTER)
    }

    /// Writes the operator's kubeconfig, and keeps renewing it.
    pub(super) async fn write_kubeconfig(
        &self,
        listener: &TcpListener,
        file: PathBuf,
        tasks: &mut TaskSet,
    ) -> Result<()> {
        let url = wiring::local_url(listener.local_addr()?);
        let issuer = AdminKubeconfigIssuer {
            logical_clusters: Arc::new(self.server.administration()),
            url,
            keys: Some(self.server.key_updates()),
        };
        issuer.refresh(&file).await?;
        credential::spawn_renewal(tasks, issuer, file);
        Ok(())
    }

    /// Accepts the operator's connections until the shutdown.
    pub(super) fn serve(self, listener: TcpListener, bidder: Arc<Bidder>, application: Runtime, tasks: &mut TaskSet) {
        crate::serve::monitoring::observe_bids(bidder.bids(), &self.server.metrics());
        let root = Arc::new(RootWriter { application, client: self.client() });
        self.bidder.get_or_init(|| (Arc::downgrade(&bidder), Arc::downgrade(&root)));
        let (server, shutdown) = (self.server.clone(), tasks.shutdown().clone());
        tasks.spawn("event expiry", TaskPolicy::Restart(BackoffOptions::default()), move || {
            let (server, shutdown) = (server.clone(), shutdown.clone());
            async move {
                server.expire_events(&shutdown).await;
                Ok(())
            }
        });
        let mut first_run = Some((self.server, root, listener, tasks.shutdown().clone()));
        tasks.spawn("api server", TaskPolicy::Fail, move || {
            let (server, root, listener, shutdown) = first_run.take().expect("this task is never restarted");
            async move {
                // The handlers have only a weak reference, because the writer refers to their server.
                let _root = root;
                Ok(server.serve(listener, shutdown).await?)
            }
        });
    }
}

/// Returns the definitions of all resources that the bidder serves.
pub(in crate::serve) fn definitions() -> Vec<ResourceDefinition> {
    let mut definitions = market::definitions();
    for (resource, subresource) in OperatorAction::ALL.map(OperatorAction::resource_and_subresource) {
        let definition = definitions.iter_mut().find(|definition| definition.names.plural == resource);
        let definition = definition.expect("the market defines this resource");
        let (name, kind, verbs) = (subresource.into(), definition.gvk.clone(), vec!["create".into()]);
        definition.subresources.connect.push(ConnectSubresource { name, kind, verbs });
    }
    definitions.extend(applications::definitions());
    definitions.push(host::mirror::definition());
    definitions.extend(apimachinery::builtin::definitions());
    definitions
}

struct ActionHandler {
    action: OperatorAction,
    bidder: BidderSlot,
}

#[async_trait]
impl ConnectHandler for ActionHandler {
    async fn connect(
        &self,
        _context: &RequestContext,
        object: Value,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, ApiError> {
        if request.method() != http::Method::POST {
            return Err(ApiError::bad_request("this subresource accepts only POST"));
        }
        let running = self.bidder.get().and_then(|(bidder, root)| bidder.upgrade().zip(root.upgrade()));
        let (bidder, root) = running.ok_or_else(|| ApiError::unavailable("the bidder is stopping"))?;
        let result = match self.action {
            OperatorAction::Suspend => root.set_suspended(true).await,
            OperatorAction::Resume => root.set_suspended(false).await,
            OperatorAction::Terminate => bidder
                .terminate(object["metadata"]["name"].as_str().unwrap_or_default())
                .await
                .map_err(|error| error.to_string()),
        };
        result.map_err(ApiError::internal)?;
        let status = json!({"apiVersion": "v1", "kind": "Status", "status": "Success"});
        let body = Full::new(Bytes::from(status.to_string())).map_err(|never| match never {}).boxed_unsync();
        let response = http::Response::builder().header(http::header::CONTENT_TYPE, "application/json").body(body);
        response.map_err(|error| ApiError::internal(error.to_string()))
    }
}
