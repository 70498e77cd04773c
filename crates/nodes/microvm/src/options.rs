//! Paths, limits and timeouts of the provider that runs each node as a QEMU VM (a *machine*) on this host.

use crate::{Acceleration, Architecture, EgressOptions, KernelSource, kernel, platform, qemu};
use microvm_images::CacheOptions;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The only QEMU of RHEL and its rebuilds. It runs guests of the host's architecture.
const RHEL_QEMU: &str = "/usr/libexec/qemu-kvm";

/// How to decide between hardware virtualisation and emulation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AccelerationChoice {
    /// Run a test boot, once per kernel and host boot.
    #[default]
    Probe,
    /// Use this accelerator without a test.
    Fixed(Acceleration),
}

/// The optional features of a guest's CPU. A guest never gets performance counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuFeatures {
    /// Whether the guest can run VMs with hardware virtualisation. It can then reach the host kernel's code for nested
    /// virtualisation, which the confinement of QEMU does not cover. arm64 guests never have this feature.
    pub nested_virtualization: bool,
    /// Whether an emulated amd64 CPU has VAES, as those of earlier releases have. Their guests need it after a resume.
    pub(crate) emulated_vaes: bool,
}

/// Options of a [`HostProvider`](crate::HostProvider).
#[derive(Clone, Debug)]
pub struct HostOptions {
    /// The directory of the machines. Only one provider can use it at a time.
    pub state_dir: PathBuf,
    /// The cache of kernels and initramfs images. It may be shared, and deleted while no machine is starting.
    pub cache_dir: PathBuf,
    /// The node agent, a static executable for the guests' architecture that becomes PID 1 of each machine.
    pub agent_binary: PathBuf,
    /// Image archives that each machine gets as read-only drives.
    pub image_archives: Vec<PathBuf>,
    /// Plain-HTTP registries, `host:port`. One on the host's loopback is reached from the machines
    /// through the host's address on their network.
    pub insecure_registries: Vec<String>,
    /// Additional destinations that machines may reach.
    pub egress: EgressOptions,
    /// Size of a node's disk if the request does not specify one, in MiB.
    pub default_disk_mib: u32,
    /// Whether machines use KVM or emulation.
    pub acceleration: AccelerationChoice,
    /// The CPU features of new machines. Adopted machines keep theirs.
    pub cpu_features: CpuFeatures,
    /// The QEMU program.
    pub qemu: PathBuf,
    /// The Debian package, or meta package, that the kernel comes from. Its name determines the guests'
    /// [architecture](Self::architecture).
    pub kernel_package: String,
    /// The source of the kernel.
    pub kernel_source: KernelSource,
    /// Maximum number of machines. Further requests are declined.
    pub max_machines: usize,
    /// Maximum virtual CPUs per machine.
    pub max_cpus: u32,
    /// Minimum memory per machine, in MiB.
    pub min_memory_mib: u32,
    /// Host memory that a VMM needs in addition to the guest's, in MiB.
    pub memory_overhead_mib: u64,
    /// Memory that machines must leave to the host, in MiB.
    pub memory_reserve_mib: u64,
    /// The ratio of the memory that machines may be promised to the memory that the host has for them. The minimum is 1.
    /// With a higher ratio, the kernel kills a machine if the guests use their memory.
    pub memory_overcommit: f64,
    /// Free space that the state directory's disk must have for one more machine, in MiB.
    pub min_free_state_mib: u64,
    /// Free space that the cache directory's disk must have before a kernel is fetched, in MiB.
    pub min_free_cache_mib: u64,
    /// Size at which a log is rotated. While no provider runs, a log can grow to four times this size.
    pub max_log_bytes: u64,
    /// Maximum number of cached initramfs images.
    pub max_initramfs: usize,
    /// Number of VM snapshots to cache. Each takes as much disk space as its VM used memory.
    pub max_templates: usize,
    /// How long to wait for the lock on the state directory.
    pub open_timeout: Duration,
    /// How long one step of fetching the kernel may take.
    pub fetch_timeout: Duration,
    /// How long a boot with KVM may take before VMs are emulated. KVM is tested again later.
    pub kvm_probe_timeout: Duration,
    /// How long an emulated boot may take before QEMU is considered broken.
    pub tcg_probe_timeout: Duration,
    /// Timeout of a QMP operation.
    pub monitor_timeout: Duration,
    /// How often a starting machine is polled.
    pub starting_interval: Duration,
    /// How often a running machine's console is polled. An exit is detected immediately.
    pub running_interval: Duration,
    /// How long to wait for QEMU to exit after SIGTERM, and again after SIGKILL.
    pub release_timeout: Duration,
}

impl HostOptions {
    /// Creates options with the default limits, for guests of the host's architecture.
    pub fn new(state_dir: impl Into<PathBuf>, cache_dir: impl Into<PathBuf>, agent_binary: impl Into<PathBuf>) -> Self {
        let cache = CacheOptions::new(cache_dir, agent_binary);
        Self {
            state_dir: state_dir.into(),
            cache_dir: cache.cache_dir,
            agent_binary: cache.agent_binary,
            image_archives: Vec::new(),
            insecure_registries: Vec::new(),
            egress: EgressOptions::default(),
            default_disk_mib: 20 << 10,
            acceleration: AccelerationChoice::Probe,
            cpu_features: CpuFeatures::default(),
            qemu: default_qemu(Architecture::NATIVE),
            kernel_package: cache.kernel_package,
            kernel_source: cache.kernel_source,
            max_machines: 64,
            max_cpus: 64,
            min_memory_mib: 96,
            memory_overhead_mib: 128,
            memory_reserve_mib: 256,
            memory_overcommit: 1.0,
            min_free_state_mib: 64,
            min_free_cache_mib: cache.min_free_cache_mib,
            max_log_bytes: 1 << 20,
            max_initramfs: cache.max_initramfs,
            max_templates: 8,
            open_timeout: Duration::from_secs(20),
            fetch_timeout: cache.fetch_timeout,
            kvm_probe_timeout: Duration::from_secs(8),
            tcg_probe_timeout: Duration::from_secs(90),
            monitor_timeout: Duration::from_secs(20),
            starting_interval: Duration::from_millis(50),
            running_interval: Duration::from_secs(2),
            release_timeout: Duration::from_secs(5),
        }
    }

    /// Selects the QEMU program and the kernel package for guests of this architecture. Guests of another architecture
    /// than the host's are emulated.
    pub fn with_architecture(self, architecture: Architecture) -> Self {
        Self { qemu: default_qemu(architecture), kernel_package: kernel::default_package(architecture), ..self }
    }

    /// The guests' architecture: the one in the name of [`Self::kernel_package`], or else the host's.
    pub fn architecture(&self) -> Architecture {
        kernel::package_architecture(&self.kernel_package)
    }

    pub(crate) fn cache_options(&self) -> CacheOptions {
        CacheOptions {
            cache_dir: self.cache_dir.clone(),
            agent_binary: self.agent_binary.clone(),
            kernel_package: self.kernel_package.clone(),
            kernel_source: self.kernel_source.clone(),
            min_free_cache_mib: self.min_free_cache_mib,
            max_initramfs: self.max_initramfs,
            fetch_timeout: self.fetch_timeout,
            probe_timeout: self.kvm_probe_timeout.saturating_add(self.tcg_probe_timeout),
        }
    }

    pub(crate) fn networks_dir(&self) -> PathBuf {
        self.state_dir.join("networks")
    }

    pub(crate) fn machines_dir(&self) -> PathBuf {
        self.state_dir.join("machines")
    }
}

fn default_qemu(architecture: Architecture) -> PathBuf {
    let program = PathBuf::from(platform::qemu_program(architecture));
    let has_only_rhel_qemu = architecture == Architecture::NATIVE
        && Path::new(RHEL_QEMU).exists()
        && !qemu::resolve_program(&program).is_absolute();
    if has_only_rhel_qemu { RHEL_QEMU.into() } else { program }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_provider_and_an_image_build_use_the_cache_with_the_same_defaults() {
        assert_eq!(HostOptions::new("state", "cache", "agent").cache_options(), CacheOptions::new("cache", "agent"));
    }
}
