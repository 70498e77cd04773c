//! Command-line arguments for the *bidder*, the server that rents out this host's VMs. `bidder run` starts it, and the
//! other `bidder` commands manage it.
//!
//! A bidder acts as an AT Protocol account, which has a permanent ID (DID), a user name (handle) and a public
//! *repository* of records on a server (PDS). The PLC directory is the public registry of DIDs.

use super::encryption::EncryptionFlags;
use super::gateway::parse_origin;
use super::link::LinkArguments;
use super::preset::MarketPreset;
use super::{CpuFlags, MachineOptions, egress, existing_file, units};
use crate::commands::guest_image::GuestImageCommand;
use crate::commands::refresh_kernel::KernelFlags;
use crate::paths::Paths;
use atproto::{AtIdentifier, Network, Url};
use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use market_protocol::bidder::WriteLimits;
use market_protocol::records::Resources;
use microvm::Firecracker;
use std::net::SocketAddr;
use std::path::PathBuf;

#[derive(Args, Clone, Debug, Default)]
pub(crate) struct StateDirFlag {
    /// The bidder's state directory [default: `bidder` in the directory of --state]
    #[arg(long, global = true, value_name = "DIR", help_heading = "Bidder")]
    pub(crate) state_dir: Option<PathBuf>,
}

impl StateDirFlag {
    /// Returns `paths` with the bidder's state directory.
    pub(crate) fn apply(&self, paths: &Paths) -> anyhow::Result<Paths> {
        Ok(paths.with_state(match &self.state_dir {
            Some(directory) => directory.clone(),
            None => paths.state()?.join("bidder"),
        }))
    }
}

#[derive(Args, Clone, Debug)]
#[command(args_override_self = true)]
#[command(mut_arg("link_relay", |flag| flag.required_unless_present_any(["join", "market_preset"])))]
pub(crate) struct BidderOptions {
    #[command(flatten)]
    pub(crate) state_dir: StateDirFlag,
    /// Total virtual CPUs of all VMs. It may exceed the host's CPUs
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=4096), help_heading = "Capacity")]
    cpus: u32,
    /// Total memory of all VMs, such as 16Gi
    #[arg(long, value_name = "SIZE", value_parser = units::capacity, help_heading = "Capacity")]
    memory: units::Capacity,
    /// Total disk size of all VMs, such as 200Gi. A default node has 20Gi
    #[arg(long, value_name = "SIZE", value_parser = units::capacity, help_heading = "Capacity")]
    disk: units::Capacity,
    /// The policy that decides which accounts may rent VMs: a built-in name or a workflow file
    #[arg(long, value_name = "NAME|FILE", default_value = "bidder-tangled-vouch", help_heading = "Compute market")]
    pub(crate) policy: String,
    /// Use the relays, streams and discovery of this market, unless a flag sets them
    #[arg(long, value_name = "NAME", help_heading = "Compute market")]
    pub(crate) market_preset: Option<MarketPreset>,
    /// An AT Protocol relay that lists this bidder and streams requests to it
    #[arg(long = "market-relay", value_name = "URL", value_parser = parse_origin, help_heading = "Compute market")]
    pub(crate) relays: Vec<Url>,
    /// A Jetstream server that streams requests to this bidder, instead of the relays
    #[arg(long = "market-jetstream", value_name = "URL", help_heading = "Compute market")]
    pub(crate) jetstreams: Vec<Url>,
    /// The longest time for which a new VM runs. With 0, only its renter limits it
    #[arg(long, value_name = "DURATION", default_value = "30d", value_parser = units::seconds)]
    #[arg(help_heading = "Compute market")]
    pub(crate) max_lifetime: u32,
    /// How long a renter's account may be deactivated, banned or deleted before its VMs are destroyed
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = units::seconds)]
    #[arg(help_heading = "Compute market")]
    pub(crate) inactive_renter_timeout: u32,
    /// The write points that the account's PDS allows per hour and per day, at least 1000/10000, or `none` [default: 5000/35000]
    #[arg(long, value_name = "HOUR/DAY", value_parser = parse_write_limits, help_heading = "Compute market")]
    #[arg(conflicts_with = "local_repository")]
    pub(crate) pds_write_limits: Option<WriteLimits>,
    /// Follow each relay's firehose even if it exceeds 64 MiB an hour. The public network's firehose is about 10 TB a month
    #[arg(long, conflicts_with = "jetstreams", help_heading = "Compute market")]
    pub(crate) market_full_firehose: bool,
    /// The port of the status page on 127.0.0.1 [default: the port of the last run, else a free one]
    #[arg(long, value_name = "PORT", help_heading = "Status page")]
    pub(crate) status_port: Option<u16>,
    /// An IPv4 address of this host on which the bidder and its VMs get UDP ports for WebRTC
    #[arg(long, value_name = "IP", value_parser = parse_host_address, help_heading = "VMs")]
    pub(crate) webrtc_address: Option<std::net::Ipv4Addr>,
    /// The STUN server at which the bidder learns its public address, so that requesters can call it over WebRTC
    #[arg(long, value_name = "HOST:PORT", value_parser = super::renting::parse_stun_server)]
    #[arg(help_heading = "Compute market")]
    pub(crate) stun_server: Option<String>,
    /// A program that renters may ask for in their VMs: its name there, its absolute path here, and its digest
    #[arg(long = "guest-tool", value_name = "NAME=PATH#SHA256", help_heading = "VMs")]
    pub(crate) guest_tools: Vec<::bidder::GuestTool>,
    /// The virtual machine monitor of new VMs. Firecracker needs an x86-64 host with KVM
    #[arg(long = "vmm", value_name = "VMM", value_enum, default_value = "qemu", help_heading = "VMs")]
    vmm_kind: VmmKind,
    /// The Firecracker program for `--vmm firecracker` [default: firecracker in PATH]
    #[arg(long, value_name = "FILE", value_parser = existing_file, help_heading = "VMs")]
    firecracker: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) public: PublicFlags,
    #[command(flatten)]
    pub(crate) link: LinkArguments,
    /// The node agent, a static executable [default: the embedded one, or socialweb-node beside this program]
    #[arg(long, value_name = "FILE", env = "SOCIALWEB_AGENT", value_parser = existing_file, help_heading = "VMs")]
    agent: Option<PathBuf>,
    #[command(flatten)]
    kernel: KernelFlags,
    #[command(flatten)]
    pub(crate) image: GuestImageFlags,
    #[command(flatten)]
    egress: egress::EgressFlags,
    #[command(flatten)]
    pub(crate) cpu: CpuFlags,
    #[command(flatten)]
    pub(crate) vmm: super::vmm::VmmFlags,
    /// Run VMs even if this host cannot confine QEMU. An exploit of QEMU can then read the bidder's keys
    #[arg(long, help_heading = "VMs")]
    pub(crate) allow_unconfined_vms: bool,
    /// Bid without first preparing the image of nodes, which also checks that this host can run VMs
    #[arg(long, help_heading = "VMs")]
    pub(crate) no_prepare: bool,
    /// Starts no VM, and leaves each machine to the simulator that serves this directory, for tests
    #[cfg(feature = "test-util")]
    #[arg(long, hide = true, value_name = "DIR", help_heading = "VMs")]
    pub(crate) test_simulated_nodes: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) encryption: EncryptionFlags,
    #[command(flatten)]
    pub(crate) vault: super::vault::VaultFlags,
    #[command(flatten)]
    pub(crate) logging: super::logging::LoggingFlags,
    #[command(flatten)]
    pub(crate) identity: IdentityFlags,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum VmmKind {
    Qemu,
    Firecracker,
}

impl BidderOptions {
    /// Returns the Firecracker program, if it runs the VMs.
    pub(crate) fn firecracker(&self) -> Option<Firecracker> {
        let program = self.firecracker.clone().unwrap_or_else(|| "firecracker".into());
        (self.vmm_kind == VmmKind::Firecracker).then(|| Firecracker::new(program))
    }

    /// Adds the relays of `--join`.
    pub(crate) fn with_joined_relays(mut self) -> Self {
        let Some(token) = self.public.join.clone() else { return self };
        self.public.ingress_relay = Some(token.ingress_relay);
        self.link.link_relay.retain(|url| !token.link_relays.contains(url));
        self.link.link_relay.extend(token.link_relays.into_iter().map(links::RelayUrl::from));
        self.relays.retain(|url| !token.market_relays.contains(url));
        self.relays.extend(token.market_relays);
        self
    }

    pub(crate) fn capacity(&self) -> Resources {
        Resources { cpus: self.cpus, memory_mib: self.memory.mib, disk_mib: self.disk.mib }
    }

    /// Warns about sizes that offer less than a requester would expect from their spelling, and about a short
    /// `--max-lifetime`.
    pub(crate) fn print_warnings(&self) {
        if let Some(warning) = super::renting::lifetime_warning("--max-lifetime", self.max_lifetime) {
            eprintln!("warning: {warning}");
        }
        if self.firecracker.is_some() && self.vmm_kind != VmmKind::Firecracker {
            eprintln!("warning: --firecracker has no effect without --vmm firecracker");
        }
        for (flag, capacity) in [("--memory", &self.memory), ("--disk", &self.disk)] {
            capacity.warning.iter().for_each(|warning| eprintln!("warning: {flag} {warning}"));
        }
    }

    pub(crate) fn machines(&self) -> MachineOptions {
        let Self { agent, kernel, egress, cpu, vmm, .. } = self.clone();
        MachineOptions { agent, kernel, egress, cpu, vmm }
    }
}

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Public URL")]
pub(crate) struct PublicFlags {
    /// Use a gateway's relays and get a public URL there, with a token from its `admin bidder admit`
    #[arg(long, value_name = "TOKEN", env = "SOCIALWEB_JOIN", hide_env_values = true)]
    #[arg(conflicts_with_all = ["ingress_relay", "public_listen", "public_url"])]
    pub(crate) join: Option<bidder_server::AdmissionToken>,
    /// Get a public URL from this ingress relay. Other implementations need one for their secrets and nodes
    #[arg(long, value_name = "URL", conflicts_with_all = ["public_listen", "public_url"])]
    pub(crate) ingress_relay: Option<ingress_relay::RelayUrl>,
    /// Serve the public URL over HTTP on this address instead, for a TLS proxy of your own
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = units::address)]
    pub(crate) public_listen: Option<SocketAddr>,
    /// The HTTPS URL at which other hosts reach --public-listen
    #[arg(long, value_name = "URL", value_parser = parse_origin, requires = "public_listen")]
    pub(crate) public_url: Option<Url>,
}

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Guest image")]
pub(crate) struct GuestImageFlags {
    /// The directory of an image from `bidder image build`, or its URL. Without it, the bidder runs only the nodes of clusters
    #[arg(long, value_name = "DIR|URL")]
    pub(crate) guest_image: Option<PathBuf>,
    /// The digest that `bidder image build` printed. The bidder refuses any other image. A URL needs it, or the suffix #DIGEST
    #[arg(long, value_name = "HEX", value_parser = parse_sha256, requires = "guest_image")]
    pub(crate) guest_image_sha256: Option<String>,
    /// The disk space for images that requesters name by URL. With 0, the bidder declines them [default: 16Gi]
    #[arg(long, value_name = "SIZE", value_parser = parse_cache_size, requires = "guest_image")]
    pub(crate) image_cache_size: Option<u32>,
}

impl GuestImageFlags {
    /// Returns the image to download, if `--guest-image` is a URL.
    pub(crate) fn remote_image(&self) -> anyhow::Result<Option<bidder::RemoteImage>> {
        let location = self.guest_image.as_deref().and_then(|path| path.to_str());
        let Some(url) = location.filter(|text| text.contains("://")) else { return Ok(None) };
        let (url, digest) = match (url.split_once('#'), self.guest_image_sha256.as_deref()) {
            (Some((url, digest)), None) => (url, digest.trim_start_matches("sha256:")),
            (None, Some(digest)) => (url, digest),
            (None, None) => {
                anyhow::bail!("a --guest-image URL needs --guest-image-sha256, which `bidder image build` prints")
            }
            (Some(_), Some(_)) => anyhow::bail!("--guest-image already has a digest; omit --guest-image-sha256"),
        };
        bidder::RemoteImage::new(url, digest)
            .map(Some)
            .map_err(|error| anyhow::anyhow!("invalid --guest-image: {error}"))
    }
}

fn parse_write_limits(text: &str) -> Result<WriteLimits, String> {
    if text == "none" {
        return Ok(WriteLimits::UNLIMITED);
    }
    let min = WriteLimits::MIN;
    text.split_once('/')
        .and_then(|(hour, day)| Some(WriteLimits::new(hour.parse().ok()?, day.parse().ok()?)))
        .filter(|limits| limits.per_hour >= min.per_hour && limits.per_day >= min.per_day)
        .ok_or_else(|| {
            format!("expected `none`, or points per hour and per day of at least {}/{}", min.per_hour, min.per_day)
        })
}

fn parse_cache_size(text: &str) -> Result<u32, String> {
    if text == "0" { Ok(0) } else { units::mebibytes(text) }
}

fn parse_sha256(text: &str) -> Result<String, &'static str> {
    let digest = text.strip_prefix("sha256:").unwrap_or(text);
    let is_valid = digest.len() == 64 && digest.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid.then(|| digest.to_owned()).ok_or("expected 64 hexadecimal digits")
}

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Identity")]
#[command(group(ArgGroup::new("identity").args(["account", "local_repository"]).required(true)))]
pub(crate) struct IdentityFlags {
    /// The handle or DID to bid as. Without --password-file, sign in with `bidder sign-in`
    #[arg(long, value_name = "ACCOUNT", value_parser = AtIdentifier::from_input)]
    pub(crate) account: Option<AtIdentifier>,
    /// A file with the account's password or app password
    #[arg(long, value_name = "FILE", value_parser = existing_file, conflicts_with = "local_repository")]
    pub(crate) password_file: Option<PathBuf>,
    /// The port of the sign-in page on 127.0.0.1 [default: a free one]
    #[arg(long, value_name = "PORT", conflicts_with_all = ["password_file", "local_repository"])]
    pub(crate) sign_in_port: Option<u16>,
    /// Create an account for the bidder, and serve its repository over HTTP on this address
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = units::address)]
    pub(crate) local_repository: Option<SocketAddr>,
    /// The URL at which other hosts reach --local-repository. Required for a public PLC directory, unless a relay is used
    #[arg(long, value_name = "URL", value_parser = parse_origin, conflicts_with = "account")]
    pub(crate) local_repository_url: Option<Url>,
    /// Publish --local-repository through this ingress relay, so that it needs no inbound port
    #[arg(long, value_name = "URL", conflicts_with_all = ["account", "local_repository_url"])]
    pub(crate) local_repository_relay: Option<ingress_relay::RelayUrl>,
    /// Declare that the bidder acts for this account, which then confirms with `market identity associate`
    #[arg(long, value_name = "ACCOUNT", value_parser = AtIdentifier::from_input)]
    pub(crate) operator: Option<AtIdentifier>,
    /// The PLC directory that resolves did:plc
    #[arg(long, value_name = "URL", default_value = "https://plc.directory", value_parser = parse_origin)]
    pub(crate) plc_url: Url,
    /// A PDS that resolves handles [default: DNS and HTTPS]
    #[arg(long, value_name = "URL", value_parser = parse_origin)]
    pub(crate) handle_resolver: Option<Url>,
    /// A private network that atproto servers may be in. Any requester can then make the bidder send requests into it
    #[arg(long = "atproto-allow-network", value_name = "CIDR")]
    pub(crate) atproto_networks: Vec<Network>,
}

#[derive(Args, Debug)]
pub(crate) struct BidderArguments {
    #[command(flatten)]
    pub(crate) state_dir: StateDirFlag,
    #[command(subcommand)]
    pub(crate) command: BidderCommand,
}

#[derive(Subcommand, Debug)]
pub(crate) enum BidderCommand {
    /// Rent out this host's VMs on the compute market
    Run(Box<BidderOptions>),
    #[command(flatten)]
    Control(ControlCommand),
    /// Build and verify the image of the plain VMs that a bidder rents out
    #[command(subcommand)]
    Image(GuestImageCommand),
}

/// The commands that act on a running bidder.
#[derive(Subcommand, Debug)]
pub(crate) enum ControlCommand {
    /// Show the bidder's account, capacity and VMs
    Status,
    /// Sign the bidder in to its --account by link or QR code, or renew its sign-in
    SignIn,
    /// Publish that the bidder trusts a tenant. By default, a rental needs a vouch in each direction
    Vouch {
        /// The tenant's handle or DID
        #[arg(value_name = "ACCOUNT", value_parser = AtIdentifier::from_input)]
        subject: AtIdentifier,
        /// Withdraw the vouch instead. Running VMs are not affected
        #[arg(long, help_heading = "Vouch")]
        remove: bool,
    },
    /// Stop bidding, also after a restart. VMs keep running
    Suspend,
    /// Start bidding again after `suspend` or `drain`
    Resume,
    /// Suspend the bidder, and wait until its VMs have been released
    Drain {
        /// Destroy the VMs that remain after this time, such as 10m or 0. Their unflushed writes are lost
        #[arg(long, value_name = "DURATION", value_parser = units::seconds, help_heading = "Drain")]
        terminate_after: Option<u32>,
    },
    /// Destroy one VM and notify its requester. Its unflushed writes are lost
    Terminate {
        /// The VM's name, as shown by `bidder status`
        vm: String,
    },
    /// Print a kubeconfig for the bidder's own API, which has its Bid and ComputeVM objects
    Kubeconfig,
}

fn parse_host_address(text: &str) -> Result<std::net::Ipv4Addr, String> {
    let is_usable = |ip: &std::net::Ipv4Addr| {
        !(ip.is_unspecified() || ip.is_multicast() || ip.is_broadcast() || ip.is_link_local())
    };
    text.parse().ok().filter(is_usable).ok_or_else(|| "must be one IPv4 address that browsers can reach".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_limits_are_none_or_two_sufficient_numbers() {
        assert_eq!(parse_write_limits("none"), Ok(WriteLimits::UNLIMITED));
        assert_eq!(parse_write_limits("5000/35000"), Ok(WriteLimits::REFERENCE));
        for text in ["", "5000", "999/35000", "5000/9999", "-1/35000", "5000/35000/1"] {
            assert!(parse_write_limits(text).unwrap_err().contains("at least 1000/10000"), "{text}");
        }
    }
}
