//! The configuration of the bidder.

use super::guest_image::GuestImageConfig;
use super::identity::IdentityConfig;
use super::ports::Ports;
use super::public::PublicConfig;
use anyhow::{Context, Result, ensure};
use api::MIN_NODE_DISK_MIB;
use atproto::Url;
use market_protocol::bidder::WriteLimits;
use market_protocol::records::{Policy, Resources};
use microvm::{Acceleration, AccelerationChoice, Architecture, Firecracker, HostOptions};
use server_base::Providers;
use server_base::log::LogConfig;
use server_base::machines::{MachineConfig, require_confinement};
use server_base::vaults::{Selection, VaultConfig};
use std::net::{Ipv4Addr, UdpSocket};
use std::path::PathBuf;

/// The configuration of a bidder.
pub struct Config {
    /// The absolute path of the bidder's own state directory.
    pub state_dir: PathBuf,
    /// The absolute path of the cache of kernels and guest images.
    pub cache_dir: PathBuf,
    /// The log.
    pub log: LogConfig,
    /// The file with the keys that encrypt the store. The default is generated in the state directory.
    pub key_file: Option<PathBuf>,
    /// The vault.
    pub vault: VaultConfig,
    /// The account to bid as.
    pub identity: IdentityConfig,
    /// The total size of all VMs.
    pub capacity: Resources,
    /// Decides which accounts may rent VMs.
    pub policy: Policy,
    /// The AT Protocol relays that list this bidder and stream requests to it.
    pub relays: Vec<Url>,
    /// The Jetstream servers to stream requests from, instead of the relays.
    pub jetstreams: Vec<Url>,
    /// Whether the relays' firehoses are followed whatever their traffic.
    pub full_firehose: bool,
    /// The iroh endpoint at which requesters call the bidder.
    pub link: links::Options,
    /// The VMs.
    pub machines: MachineConfig,
    /// The image of plain VMs. Without it, the bidder runs only the nodes of clusters.
    pub guest_image: Option<GuestImageConfig>,
    /// The address of this host on which the bidder and its VMs get UDP ports for WebRTC.
    pub webrtc_address: Option<Ipv4Addr>,
    /// The bidder's public URL. Without one, the bidder declines the requesters that cannot call it over a link.
    pub public: Option<PublicConfig>,
    /// The key of an [`AdmissionToken`](crate::AdmissionToken) for [`PublicConfig::Relay`]. The default is in the vault.
    pub ingress_key: Option<atproto::SigningKey>,
    /// The image of plain VMs, if the bidder downloads it. It replaces [`Self::guest_image`].
    pub remote_image: Option<bidder::RemoteImage>,
    /// The size of the cache of the guest images that requesters name, in MiB. The default is 16 GiB.
    pub image_cache_mib: Option<u32>,
    /// The limits on the time for which VMs run.
    pub lifetimes: bidder::Lifetimes,
    /// The programs that requesters may ask for.
    pub guest_tools: Vec<bidder::GuestTool>,
    /// The write limits of the PDS. The default is the reference's, and no limit for a local repository.
    pub write_limits: Option<WriteLimits>,
    /// The loopback port of the status page. The default is the port of the last run, or else a free one.
    pub status_port: Option<u16>,
    /// The `HOST:PORT` at which the bidder learns the public address of its WebRTC endpoint.
    pub stun_server: Option<String>,
    /// The Firecracker that runs new VMs. Without one, QEMU does.
    pub firecracker: Option<Firecracker>,
    /// The replacement for the VMs, in tests.
    pub providers: Providers,
}

impl Config {
    /// Makes the checks that need no network, except that of the guest image. It writes no file, so it can run beside
    /// a bidder that uses the same state directory.
    pub fn validate(&self) -> Result<()> {
        self.log.validate()?;
        if let Some(address) = self.webrtc_address {
            UdpSocket::bind((address, 0)).context("--webrtc-address must be an address of this host")?;
        }
        self.validate_capacity()?;
        self.machines.validate()?;
        if self.providers.nodes.is_none() && !self.machines.allow_unconfined {
            require_confinement("bidder", "")?;
        }
        Ports::check_owner(&self.state_dir)?;
        self.vault_selection().validate()?;
        self.identity.validate()?;
        if let Some(public) = &self.public {
            public.validate(&self.identity.resolver.plc_url)?;
        }
        bidder::GuestTools::verify(&self.guest_tools).context("invalid --guest-tool")?;
        if let Some(firecracker) = &self.firecracker {
            ensure!(
                self.machines.acceleration != AccelerationChoice::Fixed(Acceleration::Tcg),
                "Firecracker needs KVM; omit --acceleration emulation or --vmm firecracker"
            );
            ensure!(
                self.machines.architecture == Architecture::Amd64,
                "Firecracker runs only amd64 guests; omit --vmm firecracker"
            );
            firecracker.check_program().context("cannot use the Firecracker in PATH or in --firecracker")?;
        }
        Ok(())
    }

    fn validate_capacity(&self) -> Result<()> {
        let Resources { memory_mib, disk_mib, .. } = self.capacity;
        let min_memory_mib = HostOptions::new(&self.state_dir, &self.cache_dir, PathBuf::new()).min_memory_mib;
        for (flag, mib, minimum) in [("--memory", memory_mib, min_memory_mib), ("--disk", disk_mib, MIN_NODE_DISK_MIB)]
        {
            ensure!(
                mib >= minimum,
                "{flag} is {mib} MiB, and the smallest VM needs {minimum}; pass a size such as 20Gi"
            );
        }
        Ok(())
    }

    pub(super) fn vault_selection(&self) -> Selection<'_> {
        Selection { config: &self.vault, is_store_shared: false }
    }
}
