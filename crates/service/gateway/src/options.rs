//! The gateway's configuration.
//!
//! The gateway is the public API and web console for managing clusters. Users sign in with an AT Protocol (atproto)
//! identity, which has a permanent ID (DID) and a user name (handle). Programs can instead send a *service token*, a
//! JWT that the user's atproto server signs. `/k8s` is the console's read-only proxy to a cluster.

use crate::{AccessRules, Renting, Secrets, SignInPolicy, SshGateway, TlsFiles, Transfers};
use atproto::{AtIdentifier, Did, HttpOptions, ResolverOptions, Url};
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use transport::certificates::CertificateSource;
use transport::owners::Owners;

/// The configuration of a gateway.
#[derive(Clone, Debug)]
pub struct Options {
    /// The origin at which users reach the gateway: HTTPS, or HTTP on `127.0.0.1` or `[::1]`.
    pub public_url: Url,
    /// Whether every name below `localhost` reaches this gateway on the port of `public_url`, and no other program.
    pub serves_localhost_names: bool,
    /// The certificate to serve. Without it and without `certificates`, the listener serves plain HTTP.
    pub tls: Option<TlsFiles>,
    /// Provides the certificate for the host of `public_url`, if `tls` is not set.
    pub certificates: Option<Arc<dyn CertificateSource>>,
    /// Set if several replicas divide the accounts among them. The control plane must then have a
    /// [`root_client`](crate::ControlPlane::root_client).
    pub owners: Option<Arc<dyn Owners>>,
    /// Reverse proxies whose `X-Forwarded-For` header is trusted.
    pub trusted_proxies: Vec<IpAddr>,
    /// Accepted audiences of service tokens, besides the gateway's DID.
    pub audiences: Vec<String>,
    /// The accounts that may use the gateway.
    pub policy: SignInPolicy,
    /// The accounts that may manage all accounts. They may use the gateway regardless of `policy`.
    pub operators: Vec<AtIdentifier>,
    /// The OpenID Connect issuers and GitHub sites through which people sign in. Each has its own rules for admission.
    pub issuers: crate::Issuers,
    /// The operator's contact address and legal documents.
    pub operator_info: crate::OperatorInfo,
    /// Replaces `policy`, `operators` and the corresponding limits, and can change while the gateway runs.
    pub access_updates: Option<watch::Receiver<Arc<AccessRules>>>,
    /// Outgoing requests to atproto servers.
    pub http: HttpOptions,
    /// DID and handle resolution.
    pub resolver: ResolverOptions,
    /// The pause between sweeps for deleted DIDs and expired sessions.
    pub sweep_interval: Duration,
    /// Whether the gateway is set up for other people. Otherwise, it sweeps only once its rules admit an account.
    pub is_shared: bool,
    /// Why the operator account may have no token that can run code, if this host cannot confine its VMs.
    pub reason_to_refuse_tokens: Option<String>,
    /// Resource limits.
    pub limits: Limits,
    /// Enables renting nodes from the compute market.
    pub renting: Option<Arc<dyn Renting>>,
    /// Serves the paths below [`AGENT_PATH`](crate::AGENT_PATH) to cloud VMs, in place of `renting`. It gets no body.
    pub agent_downloads: Option<axum::Router>,
    /// The directories with the client's archives for `/download`, in the order of precedence. They need not exist.
    pub download_dirs: Vec<PathBuf>,
    /// The methods of the server's AT Protocol relay, if it has one. The leader sets them while it runs the relay.
    pub atproto_relay: Option<tokio::sync::watch::Receiver<Option<axum::Router>>>,
    /// The accounts that may run nodes in the operator's cloud account.
    pub cloud_accounts: Vec<Did>,
    /// Whether all accounts may.
    pub offers_cloud_to_all: bool,
    /// Receives the requests for the URLs of apps. Without it, `getRollout` checks no URL.
    pub ingress_listener: Option<crate::IngressListener>,
    /// The URL of a cluster's subdomain, in which `*` stands for its logical cluster.
    pub ingress_url: Option<String>,
    /// Forks, exports and imports clusters. Without it, those methods fail.
    pub transfers: Option<Arc<dyn Transfers>>,
    /// Keeps the vaults of clusters. Without it, the methods for secrets fail.
    pub secrets: Option<Arc<dyn Secrets>>,
    /// Locates the container registry of each account. Without it, the registry's routes and methods fail.
    pub registries: Option<Arc<dyn crate::Registries>>,
    /// The webhooks of accounts. Without them, their methods fail.
    pub webhooks: Option<Arc<dyn crate::Webhooks>>,
    /// Enables the routes for SSH keys. It needs `renting`, whose OAuth scopes permit writing them.
    pub ssh: Option<Arc<dyn SshGateway>>,
}

impl Options {
    /// Returns the defaults, which admit no account.
    pub fn new(public_url: Url, resolver: ResolverOptions) -> Self {
        Self {
            public_url,
            serves_localhost_names: false,
            tls: None,
            certificates: None,
            owners: None,
            trusted_proxies: Vec::new(),
            audiences: Vec::new(),
            policy: SignInPolicy::default(),
            operators: Vec::new(),
            issuers: crate::Issuers::default(),
            operator_info: crate::OperatorInfo::default(),
            access_updates: None,
            http: HttpOptions::default(),
            resolver,
            sweep_interval: Duration::from_secs(3600),
            is_shared: true,
            reason_to_refuse_tokens: None,
            limits: Limits::default(),
            renting: None,
            agent_downloads: None,
            download_dirs: Vec::new(),
            atproto_relay: None,
            cloud_accounts: Vec::new(),
            offers_cloud_to_all: false,
            ingress_listener: None,
            ingress_url: None,
            transfers: None,
            secrets: None,
            registries: None,
            webhooks: None,
            ssh: None,
        }
    }
}

/// Upper bounds on the resources that clients can use. An IPv6 /64 counts as one address.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Accounts.
    pub accounts: usize,
    /// Open connections.
    pub connections: usize,
    /// Open connections of an address other than a trusted proxy.
    pub connections_per_address: usize,
    /// The time for each of the TLS handshake, the request headers and the body.
    pub read_timeout: Duration,
    /// The sustained request rate of an address, and of an account.
    pub requests_per_second: NonZeroU32,
    /// Concurrent downloads of the client.
    pub downloads: usize,
    /// An address's concurrent downloads of the client.
    pub downloads_per_address: usize,
    /// The duration of a download of the client.
    pub download_timeout: Duration,
    /// An account's concurrent queries and procedures.
    pub calls_per_account: usize,
    /// An account's open subscriptions.
    pub subscriptions_per_account: usize,
    /// An account's open `/k8s` requests.
    pub reads_per_account: usize,
    /// An account's open terminals, in VMs and in Pods.
    pub terminals_per_account: usize,
    /// An account's open requests to its registry.
    pub registry_requests_per_account: usize,
    /// An account's registry tokens.
    pub registry_tokens_per_account: usize,
    /// The duration of a subscription or a `/k8s` request.
    pub stream_lifetime: Duration,
    /// Pending OAuth sign-ins, and pending device logins.
    pub pending_logins: usize,
    /// Pending logins from one address. A further login replaces the oldest one from that address.
    pub pending_logins_per_address: usize,
    /// An account's sessions. A further session replaces its oldest.
    pub sessions_per_account: usize,
    /// The lifetime of a browser session.
    pub browser_session_lifetime: Duration,
    /// The lifetime of a command-line session.
    pub cli_session_lifetime: Duration,
    /// The age at which the OAuth tokens of an idle account are refreshed. The default is that of
    /// [`Schedule`](atproto::oauth::schedule::Schedule).
    pub token_refresh_interval: Option<Duration>,
    /// The value of `spec.nodes.cpus` that an account can set.
    pub node_cpus: u32,
    /// The value of `spec.nodes.memoryMiB` that an account can set.
    pub node_memory_mib: u32,
}

impl Default for Limits {
    fn default() -> Self {
        const DAY: Duration = Duration::from_secs(86_400);
        Self {
            accounts: 100_000,
            connections: 4096,
            connections_per_address: 256,
            read_timeout: Duration::from_secs(30),
            requests_per_second: NonZeroU32::new(50).expect("50 is not zero"),
            downloads: 64,
            downloads_per_address: 8,
            download_timeout: Duration::from_secs(900),
            calls_per_account: 32,
            subscriptions_per_account: 8,
            reads_per_account: 32,
            terminals_per_account: 16,
            registry_requests_per_account: 32,
            registry_tokens_per_account: 64,
            stream_lifetime: Duration::from_secs(3600),
            pending_logins: 4096,
            pending_logins_per_address: 32,
            sessions_per_account: 32,
            browser_session_lifetime: 14 * DAY,
            cli_session_lifetime: 90 * DAY,
            token_refresh_interval: None,
            node_cpus: 4,
            node_memory_mib: 8192,
        }
    }
}
