//! The configuration of the control plane. Each component defines its own part, and the checks of that part.

pub use crate::api_server::ApiConfig;
pub use crate::audit::AuditConfig;
pub use crate::certificates::{CertificateConfig, DnsChallenge};
pub use crate::domain::Domain;
pub use crate::gateway::GatewayConfig;
pub use crate::images::ImageConfig;
pub use crate::ingress::IngressConfig;
pub use crate::relays::RelayConfig;
pub use crate::renting::RentingConfig;
pub use crate::replication::ReplicaConfig;
pub use crate::ssh_gateway::SshConfig;
pub use server_base::agent::{AgentConfig, EmbeddedAgent};
pub use server_base::log::LogConfig;
pub use server_base::machines::MachineConfig;
pub use server_base::stores::StorageConfig;
pub use server_base::vaults::{PreviousVault, VaultConfig};
pub use transfers::backups::BackupConfig;

use crate::{listen, local_host};
use anyhow::{Result, ensure};
use server_base::Providers;
use server_base::files;
use std::path::PathBuf;
use std::time::Duration;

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
    /// The directory through which another program simulates the nodes of this host. They then get no VM.
    pub simulated_nodes: Option<PathBuf>,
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
    pub ingress: Option<IngressConfig>,
    /// The public API and web console.
    pub gateway: Option<GatewayConfig>,
    /// Renting from the compute market.
    pub renting: RentingConfig,
    /// The SSH gateway.
    pub ssh: Option<SshConfig>,
}

impl Config {
    /// Makes every check that needs neither the network nor a port. It reads the files that the configuration names,
    /// and writes none, so it can run beside a server that uses the same state directory.
    pub fn validate(&self) -> Result<()> {
        self.validate_for(&self.complete(Providers::default()))
    }

    /// Adds the providers that the configuration selects to those of the caller.
    pub(crate) fn complete(&self, providers: Providers) -> Providers {
        providers.or_simulated(self.simulated_nodes.as_deref())
    }

    pub(crate) fn validate_for(&self, providers: &Providers) -> Result<()> {
        self.log.validate()?;
        self.domain.as_ref().map_or(Ok(()), Domain::validate)?;
        self.renting.validate()?;
        self.validate_dependencies()?;
        if let Some(ssh) = &self.ssh {
            ssh.validate()?;
        }
        self.machines.validate()?;
        self.renting.check_foreign_agent(self.machines.architecture)?;
        if providers.nodes().is_none() {
            local_host::check_confinement(self)?;
        }
        self.storage.validate(&self.state_dir)?;
        self.backups.as_ref().map_or(Ok(()), |backups| backups.validate(&self.state_dir))?;
        if let Some(gateway) = &self.gateway {
            gateway.validate(listen::choose_address(&self.state_dir.join(files::ADDRESS), self.api.listen))?;
        }
        self.relays.validate(self)?;
        listen::validate(self)?;
        self.api.validate()?;
        if let Some(certificates) = &self.certificates {
            certificates.validate(self)?;
        }
        if let Some(ingress) = &self.ingress {
            ingress.validate()?;
        }
        Ok(())
    }

    /// Rejects a component that needs another one, which is disabled.
    fn validate_dependencies(&self) -> Result<()> {
        if self.renting.is_enabled() {
            ensure!(
                self.link.is_some(),
                "renting needs --link-relay, through which nodes reach this server. `socialweb-computer relay link` \
                 starts one"
            );
            ensure!(self.gateway.is_some(), "renting needs --gateway-listen, at which the renting accounts sign in");
        }
        ensure!(
            self.ssh.is_none() || self.renting.is_enabled(),
            "the SSH gateway rents its VMs from the compute market, so it needs --market-relay or --market-bidder"
        );
        Ok(())
    }
}
