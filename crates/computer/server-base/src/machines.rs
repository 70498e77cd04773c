//! The configuration of the VMs on this host, and the check that they can be confined.

use crate::agent::AgentConfig;
use anyhow::{Context, Result, bail};
use microvm::{
    Acceleration, AccelerationChoice, Architecture, Confinement, CpuFeatures, EgressOptions, HostOptions, HostProvider,
    KernelSource, Size,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The configuration of the VMs on this host.
#[derive(Clone)]
pub struct MachineConfig {
    /// The executable that runs in each node.
    pub agent: AgentConfig,
    /// The architecture of the guests.
    pub architecture: Architecture,
    /// The guest kernel.
    pub kernel: KernelSource,
    /// The private destinations that guests may reach.
    pub egress: EgressOptions,
    /// The features of the guests' CPUs.
    pub cpu: CpuFeatures,
    /// The QEMU program, if it is not the default one.
    pub qemu: Option<PathBuf>,
    /// Whether VMs use KVM or emulation.
    pub acceleration: AccelerationChoice,
    /// The ratio of the memory that VMs may be promised to the memory that the host has for them.
    pub memory_overcommit: f64,
    /// Whether to run other people's VMs even if this host cannot confine QEMU.
    pub allow_unconfined: bool,
    /// Whether to prepare the kernel and the guest image before the first node needs them.
    pub prepare: bool,
}

impl MachineConfig {
    /// Returns the options of the VM provider. An embedded agent is written to `cache_dir`.
    pub fn host_options(&self, state_dir: &Path, cache_dir: &Path) -> Result<HostOptions> {
        self.validate()?;
        let agent = self.agent.locate(cache_dir, self.architecture)?;
        let defaults = HostOptions::new(state_dir, cache_dir, agent).with_architecture(self.architecture);
        let mut options = HostOptions {
            kernel_source: self.kernel.clone(),
            cpu_features: self.cpu,
            memory_overcommit: self.memory_overcommit,
            egress: self.egress.clone(),
            ..defaults
        };
        options.acceleration = self.acceleration;
        if let Some(qemu) = &self.qemu {
            options.qemu.clone_from(qemu);
        }
        Ok(options)
    }

    /// Rejects an acceleration that cannot run the architecture.
    pub fn validate(&self) -> Result<()> {
        let architecture = self.architecture;
        if self.acceleration == AccelerationChoice::Fixed(Acceleration::Kvm) && architecture != Architecture::NATIVE {
            bail!("KVM cannot run {architecture} guests on this host; omit --acceleration kvm");
        }
        Ok(())
    }

    /// Opens the VM provider, which adopts the running VMs.
    pub async fn open_provider(&self, options: HostOptions) -> Result<Arc<HostProvider>> {
        if self.acceleration == AccelerationChoice::Fixed(Acceleration::Kvm) && options.max_machines > 0 {
            let device = std::fs::File::options().read(true).write(true).open("/dev/kvm");
            device.context("--acceleration kvm needs /dev/kvm; load the module, and join the group kvm")?;
        }
        let provider = HostProvider::open(options).await.context("cannot start the VM provider")?;
        Ok(Arc::new(provider))
    }
}

/// The VM size of a node with default settings.
pub fn default_node_size() -> Size {
    let defaults = clusters::Options::default();
    Size { cpus: defaults.node_cpus, memory_mib: defaults.node_memory_mib }
}

/// Fails if this host cannot confine the VMs that `role` runs for other people. `further_fixes` extends the message.
pub fn require_confinement(role: &str, further_fixes: &str) -> Result<()> {
    let confinement = Confinement::probe().context("cannot check whether VMs can be confined")?;
    let Confinement::Unconfined { cause, fix } = confinement else { return Ok(()) };
    bail!(
        "this {role} would run other people's VMs unconfined, because {cause}. A guest that exploits QEMU could then \
         read the server's keys. Do one of the following:\n  - {fix}\n  - run the server as root, with the privilege to \
         create namespaces (`service install {role} --user root`){further_fixes}\n  - pass --allow-unconfined-vms, \
         if you trust every user"
    )
}
