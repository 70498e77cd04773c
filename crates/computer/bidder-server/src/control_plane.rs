//! The Kubernetes API server inside the bidder process. It stores the bidder's objects and runs no workloads.
//!
//! A *bidder* rents out this host's VMs. It has one MarketBidder for its settings, one MarketIdentity for its account,
//! and one Bid per offered VM. The operator uses kubectl, or the `bidder` commands, which call subresources.

use crate::api_profile;
use anyhow::{Context, Result};
use apimachinery::definition::{GroupResource, ResourceDefinition};
use apimachinery::status::ApiError;
use apiserver::Server;
use apiserver::connect::ConnectHandler;
use apiserver::request::RequestContext;
use applications::{Kind, Runtime};
use async_trait::async_trait;
use bidder::Bidder;
use bytes::Bytes;
use controller_runtime::{Body, Client};
use http_body_util::{BodyExt, Full};
use runtime::TaskSet;
use serde_json::{Value, json};
use server_base::credential::{self, AdminKubeconfigIssuer};
use server_base::findings::Checks;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use store::Store;
use tokio::net::TcpListener;
use transport::drain::Drain;
use transport::tcp::Listener;

/// A subresource that the operator invokes with POST.
#[derive(Clone, Copy)]
pub enum OperatorAction {
    /// Stops bidding.
    Suspend,
    /// Starts bidding again.
    Resume,
    /// Destroys the VM of one bid.
    Terminate,
}

impl OperatorAction {
    pub(crate) const ALL: [Self; 3] = [Self::Suspend, Self::Resume, Self::Terminate];

    pub(crate) fn resource_and_subresource(self) -> (&'static str, &'static str) {
        match self {
            Self::Suspend => ("marketidentities", "suspend"),
            Self::Resume => ("marketidentities", "resume"),
            Self::Terminate => ("bids", "terminate"),
        }
    }

    /// Invokes the action on the object called `name`.
    pub async fn invoke(self, client: &Client, name: &str) -> Result<()> {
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
    drain: Drain,
    bidder: BidderSlot,
}

impl ControlPlane {
    pub(super) async fn open(
        store: Arc<dyn Store>,
        vault_kind: Option<ResourceDefinition>,
        drain: Drain,
    ) -> Result<Self> {
        let mut builder = api_profile::profile(vault_kind).open(store).await?.drain(drain.clone());
        let bidder = BidderSlot::default();
        for action in OperatorAction::ALL.map(Some).into_iter().chain([None]) {
            let (resource, subresource) =
                action.map_or(super::trust::RESOURCE_AND_SUBRESOURCE, OperatorAction::resource_and_subresource);
            let resource = GroupResource { group: market::GROUP.into(), resource: resource.into() };
            builder =
                builder.connect(resource, subresource, Arc::new(ActionHandler { action, bidder: bidder.clone() }));
        }
        Ok(Self { server: builder.build(), drain, bidder })
    }

    /// Returns an in-process client.
    pub(super) fn client(&self) -> Client {
        server_base::api_profile::root_client(&self.server)
    }

    /// Writes the operator's kubeconfig, and keeps renewing it.
    pub(super) async fn write_kubeconfig(
        &self,
        listener: &TcpListener,
        file: PathBuf,
        tasks: &mut TaskSet,
    ) -> Result<()> {
        let issuer = AdminKubeconfigIssuer::new(&self.server, listener.local_addr()?);
        issuer.refresh(&file).await?;
        credential::spawn_renewal(tasks, issuer, file);
        Ok(())
    }

    pub(super) fn serve_checks(&self, checks: &Checks, tasks: &mut TaskSet) {
        checks.serve(&self.server, tasks);
    }

    /// Accepts the operator's connections until the shutdown.
    pub(super) fn serve(self, listener: TcpListener, bidder: Arc<Bidder>, application: Runtime, tasks: &mut TaskSet) {
        crate::monitoring::observe_bids(bidder.bids(), &self.server.metrics());
        let root = Arc::new(RootWriter { application, client: self.client() });
        self.bidder.get_or_init(|| (Arc::downgrade(&bidder), Arc::downgrade(&root)));
        self.server.spawn_event_expiry(tasks);
        self.server.spawn(Listener::from(listener).with_drain(self.drain), tasks);
        // The handlers have only a weak reference, because the writer refers to their server.
        tasks.on_shutdown("MarketBidder writer", async move { drop(root) });
    }
}

struct ActionHandler {
    /// `None` for the subresource `trust`, which has a request body.
    action: Option<OperatorAction>,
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
        let mut status = json!({"apiVersion": "v1", "kind": "Status", "status": "Success"});
        let result = match self.action {
            None => {
                status["details"] = json!({"name": super::trust::serve(&bidder, request.into_body()).await?});
                Ok(())
            }
            Some(OperatorAction::Suspend) => root.set_suspended(true).await,
            Some(OperatorAction::Resume) => root.set_suspended(false).await,
            Some(OperatorAction::Terminate) => bidder
                .terminate(object["metadata"]["name"].as_str().unwrap_or_default())
                .await
                .map_err(|error| error.to_string()),
        };
        result.map_err(ApiError::internal)?;
        let body = Full::new(Bytes::from(status.to_string())).map_err(|never| match never {}).boxed_unsync();
        let response = http::Response::builder().header(http::header::CONTENT_TYPE, "application/json").body(body);
        response.map_err(|error| ApiError::internal(error.to_string()))
    }
}
