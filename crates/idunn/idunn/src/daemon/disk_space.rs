//! The daemon's thread that watches the disks of the services' state. When one stays nearly full, it deletes snapshots
//! of deployments. It opens an incident for each, and another if that is not enough.

use super::shared::{BoxError, Daemon};
use crate::state::restore_point::Records;
use crate::state::snapshots::{Sizes, Snapshots};
use crate::store::failures::Cause;
use idunn_promotion::{Phase, TargetState};
use idunn_runtime::Name;
use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the list of services is read in each `serve --look-again-seconds`.
const LISTINGS_PER_RESYNC: u32 = 6;
/// A disk is low on space below 10% of its size, up to 2 GiB, and critically low below half of that.
const LOW_SPACE_DIVISOR: u64 = 10;
const MAX_LOW_SPACE_BYTES: u64 = 2 << 30;
/// How long a disk must be low on space before it loses a snapshot, in units of `serve --look-again-seconds`.
const GRACE_RESYNCS: u32 = 5;
/// Snapshots are worth deleting if they use at least 5% of the limit for low space.
const MIN_GAIN_DIVISOR: u64 = 20;

/// A service that is up and writes state.
struct Service {
    target: Name,
    snapshots: Snapshots,
}

#[derive(Clone, Copy, Debug)]
struct Disk {
    device: u64,
    free_bytes: u64,
    total_bytes: u64,
}

impl Disk {
    fn of(path: &Path) -> io::Result<Self> {
        let usage = rustix::fs::statvfs(path)?;
        Ok(Self {
            device: path.metadata()?.dev(),
            free_bytes: usage.f_bavail * usage.f_frsize,
            total_bytes: usage.f_blocks * usage.f_frsize,
        })
    }

    fn low_space_bytes(self) -> u64 {
        (self.total_bytes / LOW_SPACE_DIVISOR).min(MAX_LOW_SPACE_BYTES)
    }

    fn is_low(self) -> bool {
        self.free_bytes < self.low_space_bytes()
    }

    fn is_critical(self) -> bool {
        self.free_bytes < self.low_space_bytes() / 2
    }

    /// Snapshots that share their blocks with the state may free nothing, so they stay until the disk is critical.
    fn keeps_snapshots(self, uses_reflinks: bool) -> bool {
        uses_reflinks && !self.is_critical()
    }

    /// Small snapshots stay on a disk that other files have filled, because deleting them would gain little.
    fn should_reclaim(self, snapshot_bytes: u64) -> bool {
        self.is_low() && self.free_bytes < snapshot_bytes && snapshot_bytes >= self.low_space_bytes() / MIN_GAIN_DIVISOR
    }

    /// A brief fill costs no snapshot, unless the services are about to run out of space.
    fn needs_space(self, low_for: Duration, grace: Duration) -> bool {
        self.is_critical() || (self.is_low() && low_for >= grace)
    }
}

#[derive(Default)]
struct Watcher {
    services: Vec<Service>,
    listed_at: Option<Instant>,
    /// The targets with an open incident about their disk.
    incidents: Vec<Name>,
    sizes: Sizes,
    /// The time since which each device has been low on space while no build ran.
    low_since: BTreeMap<u64, Instant>,
}

/// Runs until the daemon exits.
pub(super) fn run(daemon: &Daemon) {
    let mut watcher = Watcher::default();
    let mut last_errors = Vec::new();
    loop {
        let errors = watcher.check_all(daemon).unwrap_or_else(|error| vec![runtime::error_chain(&*error)]);
        if errors != last_errors {
            errors.iter().for_each(|error| tracing::warn!("cannot keep disk space free: {error}"));
            last_errors = errors;
        }
        std::thread::sleep(CHECK_INTERVAL);
    }
}

impl Watcher {
    /// Checks the disk of every service, and returns the errors that affect only one.
    fn check_all(&mut self, daemon: &Daemon) -> Result<Vec<String>, BoxError> {
        let listing_interval = daemon.options.resync_interval / LISTINGS_PER_RESYNC;
        if self.listed_at.is_none_or(|time| time.elapsed() >= listing_interval) {
            self.list_services(daemon)?;
        }
        let grace = daemon.options.resync_interval.saturating_mul(GRACE_RESYNCS);
        let mut errors = Vec::new();
        let mut low_since = BTreeMap::new();
        // Each disk loses at most one copy before it is measured again.
        let mut has_reclaimed = BTreeMap::new();
        for service in &self.services {
            // A deployment or `idunn doctor` reports a missing state directory.
            let Ok(disk) = Disk::of(service.snapshots.state_root()) else { continue };
            let since = self.low_since.get(&disk.device).copied().unwrap_or_else(Instant::now);
            if disk.is_low() {
                low_since.insert(disk.device, since);
            }
            if disk.needs_space(since.elapsed(), grace) {
                let reclaim = || {
                    reclaim_one(daemon, &self.services, disk, &mut self.sizes).unwrap_or_else(|error| {
                        errors.push(runtime::error_chain(&*error));
                        false
                    })
                };
                if *has_reclaimed.entry(disk.device).or_insert_with(reclaim) {
                    continue;
                }
            }
            if let Err(error) = update_incident(daemon, service, disk, &mut self.incidents) {
                errors.push(format!("{}: {}", service.target, runtime::error_chain(&*error)));
            }
        }
        if low_since.is_empty() {
            self.sizes.clear();
        }
        self.low_since = low_since;
        Ok(errors)
    }

    fn list_services(&mut self, daemon: &Daemon) -> Result<(), BoxError> {
        let service = |state: &TargetState| {
            let current = state.serving().filter(|current| current.release.policy.needs_lease)?;
            // The monitor reports an unreadable release.
            let built = daemon.release_store.get(&state.target, &current.release.id).ok()?;
            Some(Service { target: state.target.clone(), snapshots: Snapshots::of(built.plan.binding()) })
        };
        let states = daemon.state_store.targets()?.records;
        self.services = states.values().filter_map(service).collect();
        // A build deletes its temporary files when it ends.
        if states.values().any(|state| state.deployment.as_ref().is_some_and(|tx| tx.phase == Phase::Preparing)) {
            self.low_since.clear();
        }
        self.listed_at = Some(Instant::now());
        let open = daemon.incidents.open_failures()?.into_iter();
        self.incidents =
            open.filter(|record| record.incident.cause == Cause::Disk).map(|record| record.target).collect();
        Ok(())
    }
}

/// Returns the state of a target that is up, unless a deployment may be copying it. Such a deployment makes room itself.
fn settled_state(daemon: &Daemon, target: &Name) -> Result<Option<TargetState>, BoxError> {
    let is_settled = |state: &TargetState| {
        !state.is_down()
            && state.deployment.as_ref().is_none_or(|tx| matches!(tx.phase, Phase::Preparing | Phase::Complete))
    };
    Ok(daemon.state_store.target(target)?.filter(is_settled))
}

/// An abort is left out, because an undo that lacks space stays in that phase.
fn has_temporary_copies(phase: Phase) -> bool {
    matches!(phase, Phase::Warming | Phase::Fencing)
}

/// Deletes the least valuable copy on a disk, of any service, and returns whether it did.
fn reclaim_one(daemon: &Daemon, services: &[Service], disk: Disk, sizes: &mut Sizes) -> Result<bool, BoxError> {
    let is_on_disk = |service: &Service| service.snapshots.is_on_device(disk.device);
    let mut candidates = Vec::new();
    for service in services.iter().filter(|service| is_on_disk(service)) {
        if disk.keeps_snapshots(matches!(service.snapshots.uses_reflinks(), Ok(true))) {
            continue;
        }
        let entries = service.snapshots.reclaimable(sizes)?;
        if settled_state(daemon, &service.target)?.is_some() {
            candidates.extend(entries.into_iter().map(|entry| (service, entry)));
        }
    }
    // Read the states after listing the copies, so that none belongs to a deployment that has begun since.
    let mut in_use = Vec::new();
    for service in services {
        let Some(state) = daemon.state_store.target(&service.target)? else { continue };
        // Its temporary copies may be all that fills the disk, and it makes room itself if it must.
        if is_on_disk(service) && state.deployment.as_ref().is_some_and(|tx| has_temporary_copies(tx.phase)) {
            return Ok(false);
        }
        // One service may be restoring the snapshot of another.
        in_use.extend(Records::of(&daemon.options.paths, &service.target).snapshots_in_use(&state)?);
    }
    candidates.retain(|(_, entry)| !entry.is_among(&in_use));
    if !disk.should_reclaim(candidates.iter().map(|(_, entry)| entry.bytes).sum()) {
        return Ok(false);
    }
    let Some((service, entry)) = candidates.iter().min_by_key(|(_, entry)| entry.rank) else { return Ok(false) };
    // Measuring the other services may have taken long.
    if settled_state(daemon, &service.target)?.is_none() {
        return Ok(false);
    }
    service.snapshots.delete(entry)?;
    if let Some(id) = &entry.snapshot {
        let target = &service.target;
        tracing::warn!(%target, "deleted the snapshot {id}, because the disk is nearly full");
        let text = format!(
            "the snapshot {id} was deleted, because its disk had only {} of {} MiB free, so a rollback of {target} \
             cannot restore that state; free space or enlarge the disk, and run `idunn backup {target}`",
            disk.free_bytes >> 20,
            disk.total_bytes >> 20
        );
        daemon.open_incident(target, Cause::DeletedSnapshot(id.clone()), text)?;
    }
    service.snapshots.sync_file_system()?;
    Ok(true)
}

fn update_incident(daemon: &Daemon, service: &Service, disk: Disk, open: &mut Vec<Name>) -> Result<(), BoxError> {
    let target = &service.target;
    let is_open = open.contains(target);
    if is_open && !disk.is_low() {
        daemon.close_incidents(target, |cause| *cause == Cause::Disk)?;
        open.retain(|other| other != target);
    } else if !is_open && disk.is_critical() && settled_state(daemon, target)?.is_some() {
        let text = format!(
            "the disk with the state of {target}, {}, has only {} of {} MiB free; enlarge it, or delete files or the \
             backups in `idunn backup {target} --list`",
            service.snapshots.state_root().display(),
            disk.free_bytes >> 20,
            disk.total_bytes >> 20
        );
        daemon.open_incident(target, Cause::Disk, text)?;
        open.push(target.clone());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_brief_fill_costs_a_snapshot_only_on_a_critical_disk() {
        let grace = Duration::from_secs(300);
        for (free, low_seconds, needs_space) in [(100, 300, false), (99, 299, false), (99, 300, true), (49, 0, true)] {
            let disk = Disk { device: 0, free_bytes: free << 20, total_bytes: 1000 << 20 };
            assert_eq!(disk.needs_space(Duration::from_secs(low_seconds), grace), needs_space, "{disk:?}");
        }
    }

    #[test]
    fn snapshots_are_deleted_only_on_a_nearly_full_disk_and_if_that_helps() {
        for (total, free, snapshots, should_reclaim, is_critical) in [
            (1000, 100, 500, false, false),
            (1000, 99, 500, true, false),
            (1000, 99, 5, false, false),
            (1000, 4, 5, true, true),
            (1000, 0, 4, false, true),
            (1000, 0, 0, false, true),
            (1_000_000, 2048, 500_000, false, false),
            (1_000_000, 2047, 500_000, true, false),
            // Some file systems report no size.
            (0, 0, 5, false, false),
        ] {
            let disk = Disk { device: 0, free_bytes: free << 20, total_bytes: total << 20 };
            assert_eq!(disk.should_reclaim(snapshots << 20), should_reclaim, "{disk:?}, {snapshots}");
            assert_eq!(disk.is_critical(), is_critical, "{disk:?}");
            assert!(!disk.keeps_snapshots(false));
            assert_eq!(disk.keeps_snapshots(true), !is_critical, "{disk:?}");
        }
    }
}
