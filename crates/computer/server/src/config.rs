//! The configuration of the control plane. Each component's part has a module, with the checks of that part.

pub(crate) mod api;
pub(crate) mod audit;
pub(crate) mod certificates;
mod cloud;
mod domain;
pub(crate) mod gateway;
mod images;
pub(crate) mod ingress;
pub(crate) mod relays;
pub(crate) mod renting;
pub(crate) mod replicas;
pub(crate) mod ssh;
mod usage;

pub use self::api::ApiConfig;
pub use self::audit::AuditConfig;
pub use self::certificates::{CertificateConfig, DnsChallenge};
pub use self::cloud::CloudConfig;
pub use self::domain::Domain;
pub use self::gateway::GatewayConfig;
pub use self::images::ImageConfig;
pub use self::ingress::IngressConfig;
pub use self::relays::RelayConfig;
pub use self::renting::RentingConfig;
pub use self::replicas::{ReplicaCheck, ReplicaConfig};
pub use self::ssh::SshConfig;
pub use self::usage::UsageConfig;

use doctor::NotificationConfig;
use server_base::Providers;
use server_base::log::LogConfig;
use server_base::machines::MachineConfig;
use server_base::stores::StorageConfig;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;
use transfers::backups::BackupConfig;

/// The default address of the gateway and of the Ingress proxy. Each gets its port of the last run, or else a free one.
pub const DEFAULT_LISTEN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// The configuration of the control plane. A component whose part is `None` does not run.
///
/// The components' own options hold the operator's settings. The server fills in the addresses and handles that exist
/// only once it runs.
pub struct Config {
    /// The absolute path of the state directory.
    pub state_dir: PathBuf,
    /// The absolute path of the cache of kernels and guest images.
    pub cache_dir: PathBuf,
    /// The log.
    pub log: LogConfig,
    /// How long open streams may continue after a handover to the next process.
    pub drain_timeout: Duration,
    /// The store and the vault.
    pub storage: StorageConfig,
    /// Backups to a repository.
    pub backups: Option<BackupConfig>,
    /// Membership in the replicas. It applies only with an external store.
    pub replicas: ReplicaConfig,
    /// The domain from which the other parts have derived their host names.
    pub domain: Option<Domain>,
    /// Certificates from an ACME certificate authority.
    pub certificates: Option<CertificateConfig>,
    /// The Kubernetes API.
    pub api: ApiConfig,
    /// The VMs on this host.
    pub machines: MachineConfig,
    /// The maximum number of nodes on this host.
    pub max_local_nodes: usize,
    /// Whether a drill copy starts nodes on this host. Its Pods then act on the outside as the original's do.
    pub allows_drill_nodes: bool,
    /// The replacement for the VMs on this host, in tests.
    pub providers: Providers,
    /// Container images.
    pub images: ImageConfig,
    /// Persistent volumes.
    pub volumes: volumes::Options,
    /// The lifecycle and scaling of clusters.
    pub clusters: clusters::Options,
    /// The controllers of ExternalSecrets.
    pub external_secrets: external_secrets::Options,
    /// The iroh endpoint through which other hosts reach this one.
    pub link: Option<links::Options>,
    /// The relays in this process.
    pub relays: RelayConfig,
    /// The proxy for Ingresses and LoadBalancer Services.
    pub ingress: IngressConfig,
    /// The public API and web console.
    pub gateway: GatewayConfig,
    /// Renting from the compute market.
    pub renting: RentingConfig,
    /// The SSH gateway.
    pub ssh: Option<SshConfig>,
    /// The receiver of the errors that the checks of `doctor` find.
    pub notifications: Option<NotificationConfig>,
    /// The measurement of the accounts' usage, and their monthly limits.
    pub usage: UsageConfig,
    /// The operator's contact address and legal documents.
    pub operator_info: ::gateway::OperatorInfo,
    /// Whether the requests to clusters are only counted, and not logged.
    pub no_access_log: bool,
    /// The collections besides vouches for which a sign-in requests write access, so that AtprotoRecords can use them.
    pub record_collections: Vec<atproto::Nsid>,
    /// The checks that do not refuse the start of this replica.
    pub skipped_replica_checks: Vec<ReplicaCheck>,
    /// The addresses on which the server answers its own DNS-01 challenges. They replace [`CertificateConfig::dns`].
    pub acme_dns_listen: Vec<SocketAddr>,
    /// The host names of the PDSes that the server's own AT Protocol relay may crawl. Empty allows any.
    pub atproto_relay_hosts: Vec<String>,
    /// Whether clusters can take no new short names.
    pub no_short_names: bool,
    /// Whether the tunnels of VMs that name no server use opentunnel instead of [`RentingConfig::ingress_relay`].
    pub default_to_opentunnel: bool,
    /// The cloud account in which clusters can run their nodes.
    pub cloud: Option<CloudConfig>,
    /// The OpenID Connect issuers and GitHub sites through which people sign in to the gateway.
    pub issuers: ::gateway::Issuers,
}
