//! Warns if the bidders of a host together offer more than the host has. Each bidder counts only its own VMs.

use super::bidder_guide::read_config;
use crate::arguments::{link, units};
use host::{Installation, ServerKind};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;

/// A resource that bidders share.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Resource {
    /// The key in the configuration files.
    key: &'static str,
    unit: &'static str,
    /// The file system, for disk space.
    device: Option<u64>,
    size: u64,
}

/// Compares the bidders' configuration files with the host.
pub(super) fn warnings(installations: &[Installation]) -> Vec<String> {
    let is_bidder = |installation: &&Installation| installation.service().id.kind() == ServerKind::Bidder;
    let bidders: Vec<_> = installations.iter().filter(is_bidder).collect();
    if bidders.len() < 2 {
        return Vec::new();
    }
    let mut warnings = Vec::new();
    let mut offers: BTreeMap<Resource, Vec<(String, u64)>> = BTreeMap::new();
    for bidder in bidders {
        let id = &bidder.service().id;
        let Some(amounts) = read_offer(bidder) else {
            warnings.push(format!("cannot read the capacity of the {id}; run `service audit`"));
            continue;
        };
        for (resource, amount) in amounts {
            offers.entry(resource).or_default().push((id.to_string(), amount));
        }
    }
    warnings.extend(offers.iter().filter_map(|(resource, offers)| describe_excess(resource, offers)));
    warnings
}

fn read_offer(bidder: &Installation) -> Option<[(Resource, u64); 3]> {
    let config = read_config(&bidder.service().config_file());
    let text = |key: &str| match config.get(key)? {
        toml::Value::Integer(number) => Some(number.to_string()),
        value => value.as_str().map(str::to_owned),
    };
    let mebibytes = |key| Some(u64::from(units::capacity(&text(key)?).ok()?.mib));
    let cpus = std::thread::available_parallelism().ok()?.get() as u64;
    let memory_mib = link::memory_bytes() >> 20;
    let file_system = rustix::fs::statvfs(bidder.state_dir()).ok()?;
    let disk_mib = file_system.f_blocks.saturating_mul(file_system.f_frsize) >> 20;
    let device = Some(bidder.state_dir().metadata().ok()?.dev());
    Some([
        (Resource { key: "cpus", unit: "CPUs", device: None, size: cpus }, text("cpus")?.parse().ok()?),
        (Resource { key: "memory", unit: "MiB of memory", device: None, size: memory_mib }, mebibytes("memory")?),
        (Resource { key: "disk", unit: "MiB of one disk", device, size: disk_mib }, mebibytes("disk")?),
    ])
}

fn describe_excess(resource: &Resource, offers: &[(String, u64)]) -> Option<String> {
    let Resource { key, unit, size, .. } = resource;
    let total: u64 = offers.iter().map(|(_, amount)| amount).sum();
    if offers.len() < 2 || total <= *size {
        return None;
    }
    let shares: Vec<_> = offers.iter().map(|(id, amount)| format!("{id}: {amount}")).collect();
    Some(format!(
        "the bidders together offer {total} {unit} ({}), and the host has {size}; lower `{key}` in their configuration files",
        shares.join(", ")
    ))
}
