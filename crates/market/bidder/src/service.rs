//! Starts a bidder's tasks, and implements the operator's actions.

use crate::guest_api::{self, GuestApi};
use crate::guests::Guests;
use crate::monitor::Monitor;
use crate::sign_in::SessionExpiry;
use crate::user_data::PublicIssuer;
use crate::vms::Vms;
use crate::webrtc::WebRtc;
use crate::{
    Dependencies, IDENTITY_NAME, Options, Phase, Status, VmStatus, http_server, link_server, offering, write_budget,
};
use axum::Router;
use market::{Bids, DriverOptions, Kind, Network, Repository, Table, TokenIssuer};
use market_protocol::records::{Policy, Resources, TerminationReason, WorkloadIdentity};
use market_protocol::{Result, bidder};
use runtime::{BackoffOptions, TaskPolicy, TaskSet};
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::{Mutex, Notify, watch};

/// A running bidder.
pub struct Bidder {
    pub(crate) bids: Bids,
    pub(crate) repository: Repository,
    pub(crate) endpoint: links::Endpoint,
    pub(crate) webrtc: Option<WebRtc>,
    pub(crate) options: Options,
    /// Makes the offering's task publish immediately.
    pub(crate) republish: Arc<Notify>,
    pub(crate) session_expiry: SessionExpiry,
    /// A copy of the stored status.
    status: watch::Sender<Status>,
    /// Held while the status or the bidding options change.
    pub(crate) update_lock: Mutex<()>,
    pub(crate) tuning: watch::Sender<crate::Tuning>,
    identities: Table<Status>,
    pub(crate) vm_objects: Table<VmStatus>,
    /// The routes of the public URL.
    public_routes: Router,
}

impl Bidder {
    /// Loads the stored bids and starts the tasks. It does not wait for the network.
    pub async fn start(dependencies: Dependencies, options: Options, tasks: &mut TaskSet) -> Result<Arc<Self>> {
        let Dependencies {
            repository,
            sign_in,
            resolver,
            endpoint,
            guest_listener,
            client,
            vault,
            provider,
            check_host,
            general_vms,
        } = dependencies;
        let identities = Table::<Status>::new(client.clone(), Kind::MarketIdentity);
        let stored = identities.get(IDENTITY_NAME).await?;
        let was_suspended = stored.as_ref().is_some_and(|stored| stored.state.suspended);
        let budget = write_budget::load(stored.as_ref(), options.write_limits);
        let status = Status {
            did: repository.did().clone(),
            handle: options.handle.clone(),
            role: "bidder".into(),
            phase: Phase::Starting,
            message: String::new(),
            suspended: options.suspended.unwrap_or(was_suspended),
            capacity: options.capacity,
            policy: options.policy.name.clone(),
            operators: Default::default(),
            ticket: endpoint.ticket().to_string(),
            sign_in_url: sign_in.as_ref().map(|sign_in| sign_in.url.clone()),
        };
        identities.put(&write_budget::identity(status.clone(), budget.full_at())).await?;

        let vms = Arc::new(Vms {
            provider,
            check_host,
            plain_vms: general_vms,
            images: Vms::open_image_cache(&options, &resolver).await?,
            tools: options.guest_tools.clone(),
            terminating: watch::Sender::default(),
            guests: Guests::load(vault.clone()).await?,
            guest_url: options.guest_url.clone(),
            link_relays: endpoint.options().relays.clone(),
            relay_ca_pem: endpoint.options().relay_ca_pem.clone(),
            link_discovery: endpoint.options().discovery.clone(),
            issuer: PublicIssuer::of(&options),
            drain: options.drain.clone(),
        });
        // The issuer of the VMs' tokens needs a URL. Without a public one, it is named after the link endpoint, at which
        // this program's requesters fetch the keys.
        let link_url = || format!("iroh://{}", endpoint.id());
        let public_url = options.public_url.as_ref().map_or_else(link_url, atproto::http::origin);
        let issuer_uri = WorkloadIdentity::new(repository.did(), &public_url).issuer_uri;
        let mut bid_options = bidder::Options::new(options.capacity, public_url);
        bid_options.architecture = vms.provider.architectures()[0];
        bid_options.policy = options.policy.clone();
        options.lifetimes.apply(&mut bid_options);
        bid_options.suspended = status.suspended;
        let role = market::Bidder::open(repository.clone(), &*vault, bid_options, vms.clone()).await?;
        let driver_options = DriverOptions { sources: options.event_sources(), ..DriverOptions::default() };
        let network = Network::new(resolver, Some(endpoint.clone()));
        let bids = Bids::open(role, network, client.clone(), driver_options).await?;
        if options.full_firehose {
            bids.remove_stream_limit();
        }
        let issuer = TokenIssuer::open(&*vault).await?;

        let issuer_routes = guest_api::issuer_routes(&issuer, &issuer_uri);
        let link_routes = bids.router().merge(issuer_routes.clone());
        let webrtc = WebRtc::start(&bids, &options, link_routes.clone())?;
        endpoint.serve(links::dumbpipe::ALPN, link_server::handler(link_routes, options.drain.clone()));
        let subscriptions = guest_api::Subscriptions::new(tasks.shutdown().clone());
        let forwarded_ports = options.webrtc_address.map(|address| guest_api::ForwardedPorts {
            address,
            open: guest_api::Subscriptions::new(tasks.shutdown().clone()),
        });
        let guest_routes =
            GuestApi { bids: bids.clone(), vms: vms.clone(), issuer, subscriptions, forwarded_ports }.into_router();
        let guest_routes = guest_routes.merge(issuer_routes.clone()).merge(options.guest_tools.router());
        http_server::spawn(tasks, &options.drain, "guest control plane", guest_listener, guest_routes);
        let (republish, session_expiry) = (Arc::new(Notify::new()), SessionExpiry::new(sign_in.as_ref()));
        let sign_in_routes =
            sign_in.map(|sign_in| sign_in.spawn(repository.did(), republish.clone(), &options.drain, tasks));
        let public_routes = issuer_routes.merge(sign_in_routes.unwrap_or_default());
        let vm_objects = Table::new(client.clone(), Kind::ComputeVm);
        Monitor { bids: bids.clone(), vms, objects: Table::new(client, Kind::ComputeVm) }.spawn(tasks);
        bids.set_write_budget(budget);
        bids.sweep_periodically();
        bids.start(tasks);

        let status = watch::Sender::new(status);
        let update_lock = Mutex::new(());
        let bidder = Arc::new(Self {
            bids,
            repository,
            endpoint,
            webrtc,
            options,
            republish,
            session_expiry,
            status,
            update_lock,
            tuning: watch::Sender::default(),
            identities,
            vm_objects,
            public_routes,
        });
        let (task_bidder, shutdown) = (bidder.clone(), tasks.shutdown().clone());
        tasks.spawn("offering", TaskPolicy::Restart(BackoffOptions::default()), move || {
            offering::run(task_bidder.clone(), shutdown.clone())
        });
        Ok(bidder)
    }

    /// Serves the requests for [`Options::public_url`] over plain HTTP, until the shutdown.
    pub fn serve_public(&self, listener: TcpListener, tasks: &mut TaskSet) {
        http_server::spawn(tasks, &self.options.drain, "public URL", listener, self.public_routes.clone());
    }

    /// Returns the driver that stores the bids.
    pub fn bids(&self) -> &Bids {
        &self.bids
    }

    /// Returns the current status.
    pub async fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Returns a receiver that observes each change of the status.
    pub fn watch_status(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    /// Replaces the settings for new bids, and publishes the offering again. It does not affect running VMs.
    ///
    /// The settings take effect even if the status cannot be stored.
    pub async fn configure(&self, capacity: Resources, policy: Policy, suspended: bool) -> Result<()> {
        {
            let _guard = self.update_lock.lock().await;
            self.status.send_modify(|status| {
                status.capacity = capacity;
                status.policy = policy.name.clone();
                status.suspended = suspended;
            });
            let mut bid_options = Arc::unwrap_or_clone(self.bids.role().options());
            bid_options.capacity = capacity;
            bid_options.policy = policy;
            bid_options.suspended = suspended;
            self.bids.role().set_options(bid_options);
        }
        self.republish.notify_one();
        self.update_status(|_| {}).await
    }

    /// Stops or resumes bidding. The setting persists across restarts, and does not affect running VMs.
    pub async fn set_suspended(&self, suspended: bool) -> Result<()> {
        self.update_status(|status| status.suspended = suspended).await?;
        self.republish.notify_one();
        Ok(())
    }

    /// Begins to destroy the VM of a bid, and notifies its requester. Has no effect if the bid has no VM.
    pub async fn terminate(&self, bid_name: &str) -> Result<()> {
        // The protocol has no reason code for an operator's decision.
        terminate(&self.bids, bid_name, TerminationReason::Expired).await
    }

    /// Changes the bidder's own vouch for `subject`, or its association with it. Returns the DID of `subject`.
    pub async fn change_trust(
        &self,
        change: market::trust::Change,
        subject: &atproto::AtIdentifier,
    ) -> Result<atproto::Did> {
        change.apply(self.bids.network(), &self.repository, subject).await
    }

    /// Stores a change to the status, and then applies its `suspended` setting.
    pub(crate) async fn update_status(&self, change: impl FnOnce(&mut Status)) -> Result<()> {
        let _guard = self.update_lock.lock().await;
        let mut status = self.status.borrow().clone();
        change(&mut status);
        if matches!(status.phase, Phase::Ready | Phase::Suspended) {
            status.phase = if status.suspended { Phase::Suspended } else { Phase::Ready };
        }
        let mut identity = write_budget::identity(status.clone(), self.bids.write_budget_full_at());
        identity.annotations.extend(self.session_expiry.annotations());
        self.identities.put(&identity).await?;
        let mut bid_options = Arc::unwrap_or_clone(self.bids.role().options());
        bid_options.suspended = status.suspended;
        self.bids.role().set_options(bid_options);
        self.status.send_replace(status);
        Ok(())
    }
}

/// Ends the contract that resulted from a bid. `bids` then destroys the VM and publishes `reason`.
pub(crate) async fn terminate(bids: &Bids, bid_name: &str, reason: TerminationReason) -> Result<()> {
    bids.update(bid_name, |bid, context| {
        bid.terminate(reason, None, context.now);
        Ok(())
    })
    .await
}
