//! Opens the bidder's VM provider, and checks before each bid that this host can start the requested VM.
//!
//! A *bidder* rents out this host's VMs. A bid that the renter accepts becomes a *contract*.

use super::guest_image::CurrentImage;
use crate::arguments::bidder::BidderOptions;
use crate::paths::Paths;
use crate::serve::{default_node_size, host_options};
use anyhow::{Context, Result, ensure};
use api::MIN_NODE_DISK_MIB;
use bidder::{GeneralVms, HostCheck};
use compute_api::NodeProvider;
use market_protocol::records::Resources;
use microvm::{HostOptions, HostProvider};
use runtime::TaskSet;
use std::path::Path;
use std::sync::Arc;

/// Validates the capacity flags, and returns the provider's options.
pub(super) fn vm_options(paths: &Paths, options: &BidderOptions) -> Result<HostOptions> {
    let (machines, capacity) = (options.machines(), options.capacity());
    let mut vm_options = host_options(paths, &machines)?;
    vm_options.egress = machines.egress.options();
    // The capacity limits the VMs, and the operator can raise it while the bidder runs. Every VM has at least one CPU.
    vm_options.max_machines = applications::MAX_BIDDER_CPUS.try_into()?;
    for (flag, mib, minimum) in
        [("--memory", capacity.memory_mib, vm_options.min_memory_mib), ("--disk", capacity.disk_mib, MIN_NODE_DISK_MIB)]
    {
        ensure!(mib >= minimum, "{flag} is {mib} MiB, and the smallest VM needs {minimum}; pass a size such as 20Gi");
    }
    Ok(vm_options)
}

pub(super) struct Host {
    pub(super) provider: Arc<dyn NodeProvider>,
    pub(super) check_host: HostCheck,
    pub(super) general_vms: GeneralVms,
    /// Whether an earlier run has left VMs.
    pub(super) has_vms: bool,
}

impl Host {
    /// Adopts the existing VMs and prepares the images.
    pub(super) async fn open(vm_options: HostOptions, options: &BidderOptions, tasks: &mut TaskSet) -> Result<Self> {
        let provider = HostProvider::open_with(vm_options.clone(), options.cpu.features()).await;
        let provider = Arc::new(provider.context("cannot start the VM provider")?);
        let has_vms = !provider.list().await.map_err(anyhow::Error::msg)?.is_empty();
        if free_disk_mib(&vm_options.state_dir).is_some_and(|free| free < options.capacity().disk_mib.into()) {
            tracing::warn!("--disk exceeds the free space of the state directory, so tenants can fill its disk");
        }
        let image = CurrentImage::open(&options.image, &provider, has_vms, tasks).await?;
        let mut can_start_vms = true;
        if !options.no_prepare {
            tracing::info!("preparing the guest image");
            let prepared = provider.prepare(default_node_size()).await;
            match prepared.context("this host cannot start VMs; run `socialweb-computer check-host`") {
                // Keep running, so that the VMs that are already rented can still be released.
                Err(error) if has_vms => {
                    tracing::error!(error = format!("{error:#}"), "declining all requests until the next start");
                    can_start_vms = false;
                }
                prepared => prepared?,
            }
        }
        let check_host =
            move |size| if can_start_vms { check(&vm_options, size) } else { Err("this host cannot start VMs".into()) };
        let check_node = check_host.clone();
        let check_general = move |size| image.check(size).and_then(|()| check_host(size));
        let general_vms = GeneralVms { provider: provider.clone(), check_host: Box::new(check_general) };
        Ok(Self { provider, check_host: Box::new(check_node), general_vms, has_vms })
    }
}

/// Applies the provider's own limits, which would otherwise fail a VM only after its contract is made.
fn check(options: &HostOptions, size: Resources) -> Result<(), String> {
    let HostOptions { max_cpus, min_memory_mib, .. } = *options;
    let needed_memory_mib = u64::from(size.memory_mib) + options.memory_overhead_mib + options.memory_reserve_mib;
    if size.cpus > max_cpus {
        Err(format!("a VM can have at most {max_cpus} CPUs"))
    } else if size.memory_mib < min_memory_mib || size.disk_mib < MIN_NODE_DISK_MIB {
        Err(format!("a VM needs at least {min_memory_mib} MiB of memory and {MIN_NODE_DISK_MIB} MiB of disk"))
    } else if microvm::available_memory_mib().is_some_and(|available| available < needed_memory_mib) {
        Err("the host has too little free memory".into())
    } else if free_disk_mib(&options.state_dir).is_some_and(|free| free < MIN_NODE_DISK_MIB.into()) {
        Err("the host has too little free disk space".into())
    } else {
        Ok(())
    }
}

fn free_disk_mib(directory: &Path) -> Option<u64> {
    rustix::fs::statvfs(directory).ok().map(|stats| stats.f_bavail.saturating_mul(stats.f_frsize) >> 20)
}
