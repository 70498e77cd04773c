//! The configuration of a bidder, and the components that it uses.

use crate::Lifetimes;
use atproto::{Handle, Resolver, Url};
use compute_api::{NodeProvider, VmProvider};
use controller_runtime::Client;
use market::{Repository, Source};
use market_protocol::bidder::WriteLimits;
use market_protocol::policy::Perspective;
use market_protocol::records::{Policy, Resources};
use std::sync::Arc;
use tokio::net::TcpListener;
use transport::drain::Drain;
use vault::Vault;

/// Checks that the host can start a VM of this size now. The error is sent to the requester.
pub type HostCheck = Box<dyn Fn(Resources) -> Result<(), String> + Send + Sync>;

/// The settings of a [`Bidder`](crate::Bidder).
#[derive(Clone, Debug)]
pub struct Options {
    /// The total resources of all VMs.
    pub capacity: Resources,
    /// The URL of [`Dependencies::guest_listener`] from inside a VM. It must not change while VMs are running.
    pub guest_url: String,
    /// Decides which accounts may rent VMs.
    pub policy: Policy,
    /// The handle of the bidder's account, for its status.
    pub handle: Option<Handle>,
    /// The AT Protocol relays that index this bidder's records, and from which it streams RFPs.
    pub relays: Vec<Url>,
    /// Jetstream servers to stream RFPs from instead.
    pub jetstreams: Vec<Url>,
    /// Whether the relays' firehoses are followed whatever their traffic.
    pub full_firehose: bool,
    /// Whether the bidder starts suspended. By default, it keeps the setting of its last run.
    pub suspended: Option<bool>,
    /// The host's address on which the bidder and its VMs get UDP ports for WebRTC. Without it, they
    /// can only connect outward.
    pub webrtc_address: Option<std::net::Ipv4Addr>,
    /// The `HOST:PORT` at which the bidder learns the public address of its WebRTC endpoint.
    pub stun_server: Option<String>,
    /// The cache of the guest images that requesters name. Without it, the bidder declines such requests.
    pub image_cache: Option<ImageCacheOptions>,
    /// The programs that requesters may ask for.
    pub guest_tools: crate::GuestTools,
    /// The limits on the time for which VMs run.
    pub lifetimes: Lifetimes,
    /// The write points that the account's PDS allows.
    pub write_limits: WriteLimits,
    /// The URL at which other hosts reach [`Bidder::serve_public`](crate::Bidder::serve_public). The issuer of workload
    /// tokens is below it. Without it, the bidder declines user data whose requester needs HTTP to verify a token.
    pub public_url: Option<Url>,
    /// The connection to the ingress relay that serves `public_url`, if one does.
    pub public_relay_status: Option<tokio::sync::watch::Receiver<ingress_relay::Status>>,
    /// The drain in which the bidder registers its requests and VM starts. Once it is withdrawn, the bidder leaves new
    /// bids and VM starts to the next process.
    pub drain: Drain,
}

impl Options {
    /// Returns options with the default policy and no event streams.
    pub fn new(capacity: Resources, guest_url: String) -> Self {
        let policy = Policy::default_for(Perspective::Bidder);
        Self {
            capacity,
            guest_url,
            policy,
            handle: None,
            relays: Vec::new(),
            jetstreams: Vec::new(),
            full_firehose: false,
            suspended: None,
            webrtc_address: None,
            stun_server: None,
            image_cache: None,
            guest_tools: crate::GuestTools::default(),
            lifetimes: Lifetimes::default(),
            write_limits: WriteLimits::REFERENCE,
            public_url: None,
            public_relay_status: None,
            drain: Drain::default(),
        }
    }

    pub(crate) fn event_sources(&self) -> Vec<Source> {
        if self.jetstreams.is_empty() {
            self.relays.iter().cloned().map(Source::Firehose).collect()
        } else {
            self.jetstreams.iter().cloned().map(Source::Jetstream).collect()
        }
    }
}

/// The location and the size of the cache of requested guest images.
#[derive(Clone, Debug)]
pub struct ImageCacheOptions {
    /// A directory for the cache alone. The bidder deletes anything else in it.
    pub directory: std::path::PathBuf,
    /// The maximum total size of the images.
    pub max_bytes: u64,
}

impl ImageCacheOptions {
    /// The default size in MiB.
    pub const DEFAULT_MIB: u32 = 16 << 10;

    /// Returns the options of a cache of this size.
    pub fn new(directory: std::path::PathBuf, max_bytes: u64) -> Self {
        Self { directory, max_bytes }
    }
}

/// The components that a [`Bidder`](crate::Bidder) uses.
pub struct Dependencies {
    /// The public repository of the bidder's account.
    pub repository: Repository,
    /// The page at which the operator signs in, if the repository uses OAuth.
    pub sign_in: Option<crate::SignIn>,
    /// Resolves other accounts.
    pub resolver: Resolver,
    /// The link endpoint at which requesters call the bidder. VMs may connect to its link relays.
    pub endpoint: links::Endpoint,
    /// The socket of the guest control plane.
    pub guest_listener: TcpListener,
    /// A client for an API server that serves [`market::definitions`].
    pub client: Client,
    /// Stores the bidder's keys and the secrets of its VMs.
    pub vault: Arc<dyn Vault>,
    /// Runs the nodes. It must not be shared, because the bidder destroys VMs that have no contract.
    pub provider: Arc<dyn NodeProvider>,
    /// Runs before each bid on a node.
    pub check_host: HostCheck,
    /// Runs the plain VMs. Without it, the bidder declines them.
    pub general_vms: Option<GeneralVms>,
}

/// The host's support for plain VMs, which cloud-init configures from the requester's user data.
pub struct GeneralVms {
    /// Runs the VMs. It must not be shared, because the bidder destroys VMs that have no contract.
    pub provider: Arc<dyn VmProvider>,
    /// Runs before each bid on such a VM.
    pub check_host: HostCheck,
}
