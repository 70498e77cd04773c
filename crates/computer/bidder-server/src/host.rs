//! Opens the bidder's VM provider, and checks before each bid that this host can start the requested VM.
//!
//! A *bidder* rents out this host's VMs. A bid that the renter accepts becomes a *contract*.

use super::Config;
use super::guest_image::CurrentImage;
use anyhow::{Context, Result};
use api::MIN_NODE_DISK_MIB;
use bidder::{GeneralVms, HostCheck};
use compute_api::NodeProvider;
use market_protocol::records::Resources;
use microvm::{AccelerationChoice, Firecracker, HostOptions, HostProvider};
use runtime::TaskSet;
use server_base::machines::default_node_size;
use std::path::Path;
use std::sync::Arc;

pub(super) struct Host {
    pub(super) provider: Arc<dyn NodeProvider>,
    pub(super) check_host: HostCheck,
    pub(super) general_vms: Option<GeneralVms>,
    /// Whether an earlier run has left VMs.
    pub(super) has_vms: bool,
}

impl Host {
    /// Adopts the existing VMs and prepares the images.
    pub(super) async fn open(config: &Config, tasks: &mut TaskSet) -> Result<Self> {
        if let Some(provider) = config.providers.nodes.clone() {
            let has_vms = !provider.list().await.map_err(anyhow::Error::msg)?.is_empty();
            let general_vms =
                config.providers.vms.clone().map(|provider| GeneralVms { provider, check_host: Box::new(|_| Ok(())) });
            return Ok(Self { provider, check_host: Box::new(|_| Ok(())), general_vms, has_vms });
        }
        let mut vm_options = config.machines.host_options(&config.state_dir, &config.cache_dir)?;
        // The capacity limits the VMs, and the operator can raise it while the bidder runs. Every VM has at least one CPU.
        vm_options.max_machines = applications::MAX_BIDDER_CPUS.try_into()?;
        if config.firecracker.is_some() {
            Firecracker::restrict(&mut vm_options);
        }
        let provider = config.machines.open_provider(vm_options.clone()).await?;
        if let Some(firecracker) = &config.firecracker {
            provider.use_firecracker(firecracker.clone());
        }
        let has_vms = !provider.list().await.map_err(anyhow::Error::msg)?.is_empty();
        if free_disk_mib(&vm_options.state_dir).is_some_and(|free| free < config.capacity.disk_mib.into()) {
            tracing::warn!("--disk exceeds the free space of the state directory, so tenants can fill its disk");
        }
        if !has_vms && provider.capacity_obstacle(config.capacity.memory_mib).is_some() {
            tracing::warn!(
                "--memory exceeds the memory that this host has for VMs; lower it, or set --memory-overcommit"
            );
        }
        let image = match &config.remote_image {
            Some(remote) => CurrentImage::open_remote(remote.clone(), config, &provider, tasks).await,
            None => CurrentImage::open(config.guest_image.as_ref(), &provider, has_vms, tasks).await?,
        };
        let mut can_start_vms = true;
        if config.machines.prepare {
            tracing::info!("preparing the guest image");
            match prepare(&provider, config).await {
                // Keep running, so that the VMs that are already rented can still be released.
                Err(error) if has_vms => {
                    tracing::error!(error = format!("{error:#}"), "declining all requests until the next start");
                    can_start_vms = false;
                }
                prepared => prepared?,
            }
        }
        let checked = provider.clone();
        let check_host = move |size| {
            if can_start_vms { check(&checked, &vm_options, size) } else { Err("this host cannot start VMs".into()) }
        };
        let check_node = check_host.clone();
        let check_general = move |size| image.check(size).and_then(|()| check_host(size));
        let general_vms = GeneralVms { provider: provider.clone(), check_host: Box::new(check_general) };
        Ok(Self { provider, check_host: Box::new(check_node), general_vms: Some(general_vms), has_vms })
    }
}

async fn prepare(provider: &HostProvider, config: &Config) -> Result<()> {
    let prepared = provider.prepare(default_node_size()).await;
    if config.firecracker.is_none() {
        return prepared.context("this host cannot start VMs; run `socialweb-computer host check`");
    }
    let context = "this host cannot start VMs with --vmm firecracker";
    prepared.context(context)?;
    if config.machines.acceleration == AccelerationChoice::Probe {
        provider.test_kvm_for_firecracker().await.context(context)?;
    }
    Ok(())
}

/// Applies the provider's own limits, which would otherwise fail a VM only after its contract is made.
fn check(provider: &HostProvider, options: &HostOptions, size: Resources) -> Result<(), String> {
    let HostOptions { max_cpus, min_memory_mib, .. } = *options;
    if size.cpus > max_cpus {
        Err(format!("a VM can have at most {max_cpus} CPUs"))
    } else if size.memory_mib < min_memory_mib || size.disk_mib < MIN_NODE_DISK_MIB {
        Err(format!("a VM needs at least {min_memory_mib} MiB of memory and {MIN_NODE_DISK_MIB} MiB of disk"))
    } else if provider.capacity_obstacle(size.memory_mib).is_some() {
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
