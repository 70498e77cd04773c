//! Command-line arguments.
//!
//! The *gateway* is a server's public API, to which users log in with AT Protocol (atproto) accounts. On the *compute
//! market*, it rents nodes from other hosts (*bidders*).

pub(crate) mod abuse;
pub(crate) mod account;
mod accounts;
pub(crate) mod admitted_bidders;
pub(crate) mod atproto_relay;
pub(crate) mod backup;
pub(crate) mod bidder;
mod certificates;
pub(crate) mod cloud;
pub(crate) mod dev;
pub(crate) mod doctor;
mod domain;
mod egress;
pub(crate) mod encryption;
pub(crate) mod gateway;
mod help;
pub(crate) mod images;
pub(crate) mod ingress;
pub(crate) mod ingress_relay;
mod internal;
pub(crate) mod link;
mod logging;
mod notifications;
pub(crate) mod pki;
pub(crate) mod preset;
#[cfg(test)]
mod reference;
pub(crate) mod relay;
pub(crate) mod renting;
pub(crate) mod replicas;
pub(crate) mod requester;
mod scaling;
pub(crate) mod serve;
mod server_settings;
pub(crate) mod service;
pub(crate) mod ssh_gateway;
pub(crate) mod store;
mod suggestions;
#[cfg(test)]
mod tests;
pub(crate) mod trust;
pub(crate) mod vault;
pub(crate) mod vm;
pub(crate) mod vmm;

pub(crate) use socialweb::arguments::{ClientCommand, remote, units};

use crate::commands::refresh_kernel::KernelFlags;
use crate::output::Format;
use crate::paths::Paths;
use clap::{Args, FromArgMatches, Subcommand};
use internal::InternalCommand;
use socialweb::arguments::existing_file;
use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

#[derive(Args)]
#[command(next_help_heading = help::GLOBAL_HEADING)]
pub(crate) struct GlobalFlags {
    #[command(flatten)]
    pub(crate) paths: Paths,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t = Format::Human)]
    pub(crate) output: Format,
}

/// Returns the command tree without the internal commands.
pub(crate) fn command_tree() -> clap::Command {
    let root = Command::augment_subcommands(GlobalFlags::augment_args(clap::Command::new("socialweb-computer")))
        .about("Virtual Kubernetes clusters whose nodes scale to zero");
    help::arrange(root, &help::COMMAND_GROUPS)
}

fn full_command_tree() -> clap::Command {
    let internal = InternalCommand::augment_subcommands(clap::Command::default());
    command_tree().subcommands(internal.get_subcommands().cloned())
}

/// Parses a command line, whose first word is the program.
pub(crate) fn parse(words: impl IntoIterator<Item = OsString>) -> Result<(GlobalFlags, Command), clap::Error> {
    let mut words = Vec::from_iter(words);
    internal::replace_stored_spelling(&mut words);
    let matches = serve::match_words(full_command_tree, &words).map_err(|error| {
        let first_word = words.get(1).and_then(|word| word.to_str()).unwrap_or_default();
        suggestions::add_subcommands(error, first_word, &full_command_tree())
    })?;
    let mut command = match matches.subcommand_name() {
        Some(name) if InternalCommand::has_subcommand(name) => InternalCommand::from_arg_matches(&matches)?.into(),
        _ => Command::from_arg_matches(&matches)?,
    };
    if let Command::Serve(command) = &mut command {
        command.command_line = serve::matches_with_file(&matches).cloned();
    }
    Ok((GlobalFlags::from_arg_matches(&matches)?, command))
}

// The help shows a command only if `help::COMMAND_GROUPS` lists it.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    #[command(flatten)]
    Client(ClientCommand),
    /// Rent VMs on the compute market, connect to them and release them
    Vm(Box<vm::VmOptions>),
    /// Publish a local HTTP server through an ingress relay
    Expose(Box<ingress_relay::ExposeOptions>),
    /// Choose whom to rent from or to: vouches, identities and policies
    #[command(subcommand)]
    Market(MarketCommand),
    /// Rent out this host's VMs on the compute market
    Bidder(bidder::BidderArguments),
    /// Keep your Infra objects and rented VMs on this host, without a gateway
    #[command(subcommand)]
    Requester(requester::RequesterCommand),
    /// Run the control plane: API server, controllers and this host's microVMs
    #[command(mut_args(help::hide_unless_common))]
    #[command(after_help = "These are the common flags. --help lists all.", after_long_help = "")]
    Serve(Box<serve::ServeCommand>),
    /// Print a one-time link that signs the operator in to the web console of this host's server
    Console(ConsoleOptions),
    /// Run a link relay, an ingress relay or an AT Protocol relay
    #[command(subcommand)]
    Relay(RelayCommand),
    /// Install, upgrade and inspect a gateway, bidder or requester as a service of this host
    #[command(subcommand)]
    Service(service::ServiceCommand),
    /// Check the DNS records, ports, certificates, relays, host and backups of a server, and suggest fixes
    Doctor(doctor::DoctorOptions),
    /// Check the cloud account in which nodes run, and list or delete their VMs
    #[command(subcommand)]
    Cloud(cloud::CloudCommand),
    /// Check and prepare this host for running VMs
    #[command(subcommand)]
    Host(HostCommand),
    /// Administer the server on this host: accounts, images, backups, store and keys
    #[command(subcommand)]
    Admin(AdminCommand),
    /// Run a development environment: a local atproto network, a gateway and sample accounts
    #[command(subcommand)]
    Dev(dev::DevCommand),
    /// Print the version
    Version,
    /// Print a shell's completion script
    Completion {
        /// The shell to generate the script for
        shell: clap_complete::Shell,
    },
    /// The hidden `run guest-account`
    #[command(skip)]
    GuestAccount { release: bool },
    /// The hidden `supervise`, with its arguments
    #[command(skip)]
    Supervise(Vec<String>),
}

#[derive(Args, Debug)]
pub(crate) struct ConsoleOptions {
    /// The --root with which the server was installed
    #[arg(long, value_name = "DIR", default_value = "/", help_heading = "Server")]
    pub(crate) root: PathBuf,
}

#[derive(Subcommand, Debug)]
pub(crate) enum MarketCommand {
    /// Choose the accounts that you trust to host your nodes or to rent your machines
    Vouch(Box<trust::VouchOptions>),
    /// Show your market identity, and link a bidder's account to its operator's
    Identity(Box<trust::IdentityOptions>),
    /// Sign in to an --account by link or QR code, so that commands need no password for it
    SignIn(Box<trust::SignInOptions>),
    /// End the stored sessions of an --account
    SignOut(Box<trust::ActingAccountFlags>),
    /// Check the policies that decide whom to rent from or to
    #[command(subcommand)]
    Policy(trust::PolicyCommand),
}

#[derive(Subcommand, Debug)]
pub(crate) enum RelayCommand {
    /// Run a link relay, through which gateways, bidders and rented nodes reach each other
    Link(Box<relay::RelayOptions>),
    /// Run an ingress relay, which gives public HTTPS URLs to servers and VMs that have no inbound port
    Ingress(Box<ingress_relay::IngressRelayOptions>),
    /// Run an AT Protocol relay, which lists bidders and streams the market's records
    Atproto(Box<atproto_relay::AtprotoRelayOptions>),
}

#[derive(Subcommand, Debug)]
pub(crate) enum HostCommand {
    /// Check that this host can run nodes, and suggest fixes
    Check(MachineOptions),
    /// Download the guest kernel and build the guest image and VM snapshot ahead of the first node
    Prepare(MachineOptions),
    /// Download the newest guest kernel into the cache
    RefreshKernel(KernelFlags),
}

#[derive(Subcommand, Debug)]
pub(crate) enum AdminCommand {
    /// List, limit, suspend and delete the accounts of the gateway
    #[command(subcommand)]
    Account(account::AccountCommand),
    /// Show or export the node-hours, storage and traffic of each account and cluster in a month
    Usage(account::UsageOptions),
    /// Find the owner of a reported address, read its access log, and take a site or a cluster offline
    #[command(subcommand)]
    Abuse(abuse::AbuseCommand),
    /// Import, list and remove container images
    #[command(subcommand)]
    Image(images::ImageCommand),
    /// Grant host names to the Ingresses of clusters
    #[command(subcommand)]
    Ingress(ingress::IngressCommand),
    /// Admit bidders to the server's relays
    #[command(subcommand)]
    Bidder(admitted_bidders::AdmissionCommand),
    /// Back up the running server to an encrypted file, or manage the backups in its repository
    Backup(backup::BackupOptions),
    /// Verify a backup, and restore it into an empty state directory
    Restore(backup::RestoreOptions),
    /// List the files of volumes and images that must exist, but do not
    MissingFiles(backup::MissingFilesOptions),
    /// Move the data between the embedded store, etcd and PostgreSQL
    #[command(subcommand)]
    Store(store::StoreCommand),
    /// Manage the keys that encrypt secrets in the store
    #[command(subcommand)]
    Key(encryption::KeyCommand),
    /// Rotate the token signing key and the certificate authorities of the running server
    #[command(subcommand)]
    Pki(pki::PkiCommand),
    /// Move this replica's clusters and clients to the other replicas, until its next restart
    Drain(replicas::DrainOptions),
    /// Show whether the server is running, and its numbers of clusters and VMs
    Status,
}

/// Flags that configure the VMs on this host.
#[derive(Args, Clone, Debug)]
pub(crate) struct MachineOptions {
    /// The node agent, a static executable [default: the embedded one, or socialweb-node beside this program]
    #[arg(long, value_name = "FILE", env = "SOCIALWEB_AGENT", value_parser = existing_file, help_heading = "VMs")]
    pub(crate) agent: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) kernel: KernelFlags,
    #[command(flatten)]
    pub(crate) egress: egress::EgressFlags,
    #[command(flatten)]
    pub(crate) cpu: CpuFlags,
    #[command(flatten)]
    pub(crate) vmm: vmm::VmmFlags,
}

/// Flags for the CPUs of the VMs on this host.
#[derive(Args, Clone, Debug)]
pub(crate) struct CpuFlags {
    /// Let new VMs run VMs of their own with KVM. This exposes more of the host's kernel to them
    #[arg(long, help_heading = "VMs")]
    nested_virtualization: bool,
}

impl CpuFlags {
    pub(crate) fn features(&self) -> microvm::CpuFeatures {
        let mut features = microvm::CpuFeatures::default();
        features.nested_virtualization = self.nested_virtualization;
        features
    }
}

/// Rejects a value that no client would match against a certificate, such as a URL.
fn certificate_name(text: &str) -> Result<String, &'static str> {
    let is_name_character = |character: char| character.is_ascii_alphanumeric() || "-_.*".contains(character);
    let is_valid = (!text.is_empty() && text.chars().all(is_name_character)) || text.parse::<IpAddr>().is_ok();
    is_valid.then(|| text.to_owned()).ok_or("expected an ASCII host name or an IP address, without a scheme or port")
}

#[derive(Args, Clone, Debug)]
pub(crate) struct ServeOptions {
    #[command(flatten)]
    pub(crate) domain: domain::DomainFlags,
    /// Address to listen on [default: the port of the last run, else a free one, on 127.0.0.1]
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = units::address, help_heading = "Server")]
    pub(crate) listen: Option<SocketAddr>,
    /// Additional host name or IP address for the server's TLS certificate
    #[arg(long = "name", value_name = "NAME", value_parser = certificate_name, help_heading = "Server")]
    pub(crate) names: Vec<String>,
    /// How long proxied connections, WebSockets and exec sessions may continue in the old process after an upgrade
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = serve::parse_drain_timeout, help_heading = "Server")]
    pub(crate) drain_timeout: u32,
    #[command(flatten)]
    pub(crate) machines: MachineOptions,
    /// Image archives (OCI layout or `docker save`, as tar) that `serve` imports for every cluster
    #[arg(long = "image", value_name = "FILE", value_parser = existing_file, help_heading = "Images")]
    pub(crate) images: Vec<PathBuf>,
    /// Run a gateway's local nodes even if this host cannot confine QEMU. An exploit of QEMU can then read the keys
    #[arg(long, help_heading = "VMs")]
    pub(crate) allow_unconfined_vms: bool,
    /// Do not prepare the kernel and the guest image before the first node needs them
    #[arg(long, help_heading = "VMs")]
    pub(crate) no_prepare: bool,
    /// Plain-HTTP registries that images may be pulled from
    #[arg(long = "insecure-registry", value_name = "HOST:PORT", help_heading = "Images")]
    pub(crate) insecure_registries: Vec<String>,
    #[command(flatten)]
    pub(crate) image_flags: images::ImageFlags,
    #[command(flatten)]
    pub(crate) scaling: scaling::ScalingFlags,
    /// Idle time after which a cluster without nodes leaves the server's memory until its next write or timer; 0
    /// disables hibernation
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = units::seconds, help_heading = "Clusters")]
    pub(crate) hibernate_after: u32,
    /// How long an Event is kept after its last update; 0 disables expiry
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = units::seconds, help_heading = "Clusters")]
    pub(crate) event_ttl: u32,
    /// Maximum total capacity of one cluster's persistent volumes
    #[arg(long, value_name = "SIZE", default_value = "100Gi", value_parser = units::mebibytes, help_heading = "Clusters")]
    pub(crate) max_cluster_storage: u32,
    #[command(flatten)]
    pub(crate) account_limits: accounts::AccountLimitFlags,
    /// AuthenticationConfiguration file (apiserver.config.k8s.io/v1) with OpenID Connect issuers. Each issuer's
    /// `clusters` field lists the logical clusters that accept its tokens
    #[arg(long, value_name = "FILE", help_heading = "Access")]
    pub(crate) authentication_config: Option<PathBuf>,
    /// Shortens the lifetime of node certificates and ServiceAccount tokens, for tests
    #[cfg(feature = "test-util")]
    #[arg(long, hide = true, value_name = "DURATION", value_parser = units::seconds, help_heading = "Access")]
    pub(crate) test_credential_lifetime: Option<u32>,
    /// Starts no VM, and leaves each node to the simulator that serves this directory, for tests
    #[cfg(feature = "test-util")]
    #[arg(long, hide = true, value_name = "DIR", help_heading = "Clusters")]
    pub(crate) test_simulated_nodes: Option<PathBuf>,
    /// Private network that webhook URLs may point to, such as 10.0.0.0/8. Any cluster's administrator can then send
    /// requests into it
    #[arg(long = "webhook-allow-network", value_name = "CIDR", help_heading = "Access")]
    pub(crate) webhook_networks: Vec<apiserver::Network>,
    /// Private network that the servers of SecretStores may be in, such as 10.0.0.0/8. Any tenant can then send requests
    /// into it
    #[arg(long = "secret-store-allow-network", value_name = "CIDR", help_heading = "Access")]
    pub(crate) secret_store_networks: Vec<apiserver::Network>,
    #[command(flatten)]
    pub(crate) audit: AuditOptions,
    #[command(flatten)]
    pub(crate) store: store::StoreFlags,
    #[command(flatten)]
    pub(crate) encryption: encryption::EncryptionFlags,
    #[command(flatten)]
    pub(crate) vault: vault::VaultFlags,
    #[command(flatten)]
    pub(crate) backups: backup::BackupFlags,
    #[command(flatten)]
    pub(crate) notifications: notifications::NotificationFlags,
    #[command(flatten)]
    pub(crate) link: link::LinkArguments,
    /// Maximum number of incoming link connections, from 16 to 65535. A rented node has three [default: one per 2 MiB
    /// of this host's memory, from 2048 to 8192]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(16..), help_heading = "Links")]
    pub(crate) link_max_connections: Option<u16>,
    #[command(flatten)]
    pub(crate) replicas: replicas::ReplicaFlags,
    #[command(flatten)]
    pub(crate) logging: logging::LoggingFlags,
    #[command(flatten)]
    pub(crate) ingress: ingress::IngressFlags,
    #[command(flatten)]
    pub(crate) gateway: gateway::GatewayFlags,
    #[command(flatten)]
    pub(crate) abuse: abuse::AbuseFlags,
    #[command(flatten)]
    pub(crate) certificates: certificates::CertificateFlags,
    #[command(flatten)]
    pub(crate) renting: renting::RentingFlags,
    #[command(flatten)]
    pub(crate) cloud_nodes: cloud::CloudFlags,
    #[command(flatten)]
    pub(crate) ssh: ssh_gateway::SshFlags,
}

/// Flags for the audit log.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Audit log")]
pub(crate) struct AuditOptions {
    /// Audit policy file (audit.k8s.io/v1). Without it, only a gateway keeps a log: of writes, in the state directory
    #[arg(long, value_name = "FILE", requires = "audit_log_path")]
    pub(crate) audit_policy_file: Option<PathBuf>,
    /// File that audit events are appended to
    #[arg(long, value_name = "FILE", requires = "audit_policy_file")]
    pub(crate) audit_log_path: Option<PathBuf>,
    /// Size in MiB at which the audit log is rotated
    #[arg(long, value_name = "MB", default_value_t = 100)]
    pub(crate) audit_log_maxsize: u32,
    /// Number of rotated audit logs to keep
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub(crate) audit_log_maxbackup: u16,
    /// Do not keep the gateway's default audit log
    #[arg(long, conflicts_with_all = ["audit_policy_file", "audit_log_path"])]
    pub(crate) no_audit_log: bool,
}
