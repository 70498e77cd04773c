//! Derives the use of each volume from the nodes' reports, and decides which volumes grow and which are full.

use super::{Inventory, RESIZE_FAILED, Step, image_bytes};
use crate::objects::{annotation, are_bound, name, volume_handle, volume_name};
use api::volumes::{GROW_ANNOTATION, VolumeStatus};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use node_api::volume::Usage;
use std::collections::{BTreeMap, BTreeSet};

/// A volume grows from this use on.
const GROW_PERCENT: i32 = 60;
/// A volume that [fills fast](fills_fast) grows from this use on. A short burst of writes so takes little of the limits.
const EARLY_GROW_PERCENT: i32 = 15;
/// A node reports four times a second while a volume fills, so this many reports take 16 seconds.
const REPORTS_OF_HEADROOM: u64 = 64;
/// A smaller increase between two reports is no sign of a fast writer.
const MIN_FAST_BYTES: u64 = 8 << 20;
const FULL_PERCENT: i32 = 90;
const MEBIBYTE: u64 = 1 << 20;
/// A volume takes half of the room that a limit leaves, or all of it below this size.
const LAST_STEP_BYTES: u64 = 64 << 20;
const MIN_STEP_BYTES: u64 = 4 << 20;

const FIXED_SIZE: &str = "its size is fixed; delete files, deploy with a larger size, or raise its claim's request";
const ACCOUNT_LIMIT: &str = "the account is at its volume limit; delete a volume or an image, purge a deleted cluster \
                             (CLI: `cluster purge`), or ask the operator to raise the limit";
const CLUSTER_LIMIT: &str = "the cluster is at its storage limit; raise it (CLI: `cluster update --storage-limit`, at \
                             most `serve --max-cluster-storage`)";
const HOST_DISK: &str = "the host's disk has no room; its operator must free space";

/// A node's report about a file system of `bytes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Report {
    pub bytes: u64,
    pub usage: Usage,
}

/// The reports that the status of a cluster lacks, by handle.
pub(crate) type Reports = BTreeMap<String, Report>;

/// A bound claim, and the next status of its volume.
#[derive(Debug)]
pub(crate) struct Observed<'a> {
    pub claim: &'a PersistentVolumeClaim,
    pub status: VolumeStatus,
    /// Whether the last report shows a writer that needs more headroom.
    fills_fast: bool,
    /// The request that the claim needs.
    pub grow_to: Option<u64>,
}

/// Returns the volumes of the bound claims, with the use from `reports` or else from the `previous` status.
pub(crate) fn observe<'a>(inventory: &'a Inventory, previous: &[VolumeStatus], reports: &Reports) -> Vec<Observed<'a>> {
    let volumes: BTreeMap<&str, _> = inventory.volumes.iter().map(|volume| (name(&volume.metadata), volume)).collect();
    let mut handles = BTreeSet::new();
    let mut observed = Vec::new();
    for claim in &inventory.claims {
        let Some(volume) = volumes.get(volume_name(claim)).filter(|volume| are_bound(volume, claim)) else { continue };
        let Some(handle) = volume_handle(volume) else { continue };
        let Some(capacity) = inventory.committed_bytes(handle) else { continue };
        // A tenant can write any number of PersistentVolumes with one handle.
        if !handles.insert(handle) {
            continue;
        }
        let earlier = previous.iter().find(|status| status.volume == volume_name(claim)).and_then(report_in);
        let usage = latest(earlier, reports.get(handle).copied()).map(|report| usage_at(report, capacity));
        let status = VolumeStatus {
            namespace: claim.metadata.namespace.clone().unwrap_or_default(),
            claim: name(&claim.metadata).to_owned(),
            volume: volume_name(claim).to_owned(),
            capacity_bytes: capacity.cast_signed(),
            used_bytes: usage.map(|usage| usage.used_bytes.cast_signed()),
            used_percent: usage.map(|usage| usage.percent.into()),
            grows: annotation(&claim.metadata, GROW_ANNOTATION) == Some("true"),
            full: None,
        };
        let fills_fast = earlier.zip(usage).is_some_and(|(earlier, usage)| fills_fast(earlier.usage, usage, capacity));
        observed.push(Observed { claim, status, fills_fast, grow_to: None });
    }
    observed.sort_by(|a, b| (&a.status.namespace, &a.status.claim).cmp(&(&b.status.namespace, &b.status.claim)));
    observed
}

fn report_in(status: &VolumeStatus) -> Option<Report> {
    let usage =
        Usage { used_bytes: status.used_bytes?.try_into().ok()?, percent: status.used_percent?.try_into().ok()? };
    Some(Report { bytes: status.capacity_bytes.try_into().ok()?, usage })
}

/// Ignores a small change, so that an application that keeps writing causes few writes of the status.
fn latest(earlier: Option<Report>, new: Option<Report>) -> Option<Report> {
    let (Some(old), Some(report)) = (earlier, new) else { return new.or(earlier) };
    let is_similar = old.bytes == report.bytes
        && old.usage.percent == report.usage.percent
        && old.usage.used_bytes.abs_diff(report.usage.used_bytes) <= old.usage.used_bytes / 32;
    if is_similar { earlier } else { new }
}

/// Limits a report to possible values, and scales it to a volume that has grown since.
fn usage_at(report: Report, capacity: u64) -> Usage {
    let measured_bytes = report.bytes.min(capacity);
    let percent = u128::from(report.usage.percent.min(100)) * u128::from(measured_bytes) / u128::from(capacity.max(1));
    Usage { used_bytes: report.usage.used_bytes.min(capacity), percent: percent as u8 }
}

/// Whether the free space lasts for too few further reports. If the reports or their handling are late, the increase is
/// greater, and so is the headroom.
fn fills_fast(earlier: Usage, usage: Usage, capacity: u64) -> bool {
    // A node reports each further percent, however long that has taken.
    let increase = usage.used_bytes.saturating_sub(earlier.used_bytes).saturating_sub(capacity / 100);
    let free_bytes = capacity.saturating_sub(usage.used_bytes);
    increase >= MIN_FAST_BYTES && free_bytes / REPORTS_OF_HEADROOM < increase
}

impl Observed<'_> {
    /// Whether the volume should grow.
    pub(crate) fn needs_space(&self) -> bool {
        let threshold = if self.fills_fast { EARLY_GROW_PERCENT } else { GROW_PERCENT };
        self.status.grows && self.status.used_percent >= Some(threshold)
    }

    /// Records why the volume does not grow, if it is nearly full.
    pub(crate) fn set_obstacle(&mut self, cause: &str) {
        if self.status.used_percent >= Some(FULL_PERCENT) {
            self.status.full = Some(cause.to_owned());
        }
    }
}

/// Sets the new request of each volume that grows, and the cause of each that is full. `steps` is the plan for
/// `inventory`, and `disk_bytes` the space that volumes may take on the host's disk.
pub(crate) fn decide(inventory: &Inventory, steps: &[Step<'_>], mut disk_bytes: u64, volumes: &mut [Observed<'_>]) {
    let mut cluster_bytes: u64 = inventory.images.values().map(|image| image.bytes).sum();
    cluster_bytes += steps.iter().map(|step| added_bytes(inventory, step)).sum::<u64>();
    for volume in volumes {
        let capacity = volume.status.capacity_bytes.unsigned_abs();
        if image_bytes(volume.claim) > capacity {
            if let Some(message) = rejection(steps, volume.claim) {
                volume.set_obstacle(message);
            }
            continue;
        }
        if !volume.status.grows {
            volume.set_obstacle(FIXED_SIZE);
        }
        if !volume.needs_space() {
            continue;
        }
        // An image is sparse, so the disk must also have room for its unused part.
        let unused_bytes = capacity.saturating_sub(volume.status.used_bytes.unwrap_or(0).unsigned_abs());
        let account_bytes =
            inventory.account.map_or(u64::MAX, |account| account.limit.saturating_sub(account.used_elsewhere));
        let rooms = [
            (account_bytes.saturating_sub(cluster_bytes), ACCOUNT_LIMIT),
            (inventory.max_bytes.saturating_sub(cluster_bytes), CLUSTER_LIMIT),
            (disk_bytes.saturating_sub(unused_bytes), HOST_DISK),
        ];
        let (room, cause) = rooms.into_iter().min_by_key(|(room, _)| *room).expect("the array is not empty");
        let step = capacity.min((room / 2).max(room.min(LAST_STEP_BYTES))) / MEBIBYTE * MEBIBYTE;
        if step < MIN_STEP_BYTES {
            volume.set_obstacle(cause);
            continue;
        }
        volume.grow_to = Some(capacity + step);
        cluster_bytes += step;
        disk_bytes -= step;
    }
}

/// Returns the capacity that a step adds to the images of `inventory`.
fn added_bytes(inventory: &Inventory, step: &Step<'_>) -> u64 {
    match step {
        Step::Provision { bytes, .. } | Step::Reserve { bytes, .. } => *bytes,
        Step::Expand { volume, bytes, .. } => {
            let current_bytes = volume_handle(volume).and_then(|handle| inventory.committed_bytes(handle));
            bytes.saturating_sub(current_bytes.unwrap_or(0))
        }
        _ => 0,
    }
}

fn rejection<'a>(steps: &'a [Step<'_>], rejected: &PersistentVolumeClaim) -> Option<&'a str> {
    steps.iter().find_map(|step| match step {
        Step::Reject { claim, reason: RESIZE_FAILED, message } if claim.metadata.uid == rejected.metadata.uid => {
            Some(message.as_str())
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::accounts::Budget;
    use crate::files::{Image, ImageState};
    use crate::plan::plan;
    use crate::plan::tests::{bound_claim, volume};
    use std::sync::Arc;

    const GIB: u64 = 1 << 30;

    /// A cluster with a limit of 8 GiB, and one volume of 1 GiB.
    fn inventory(request: &str, grows: bool) -> Inventory {
        let mut claim = bound_claim(request);
        claim["metadata"]["annotations"][GROW_ANNOTATION] = grows.to_string().into();
        Inventory {
            claims: vec![Arc::new(test_support::from_value(claim).unwrap())],
            volumes: vec![Arc::new(test_support::from_value(volume("Delete", "Bound")).unwrap())],
            snapshots: Vec::new(),
            contents: Vec::new(),
            images: [("pvc-a".to_owned(), Image { bytes: GIB, state: ImageState::Committed })].into(),
            max_bytes: 8 * GIB,
            max_volumes: 3,
            account: None,
        }
    }

    fn reports(bytes: u64, used_bytes: u64, percent: u8) -> Reports {
        [("pvc-a".to_owned(), Report { bytes, usage: Usage { used_bytes, percent } })].into()
    }

    /// Returns the new request in MiB, and the cause of a full volume.
    fn outcome(inventory: &Inventory, percent: u8, disk_bytes: u64) -> (Option<u64>, Option<String>) {
        let mut volumes = observe(inventory, &[], &reports(GIB, GIB * u64::from(percent) / 100, percent));
        decide(inventory, &plan(inventory), disk_bytes, &mut volumes);
        (volumes[0].grow_to.map(|bytes| bytes >> 20), volumes[0].status.full.clone())
    }

    #[test]
    fn a_volume_grows_within_each_limit_and_is_full_only_at_one() {
        let in_account =
            |limit| Inventory { account: Some(Budget { limit, used_elsewhere: GIB }), ..inventory("1Gi", true) };
        for (inventory, percent, disk_bytes, request, cause) in [
            (inventory("1Gi", true), 59, u64::MAX, None, None),
            (inventory("1Gi", true), 60, u64::MAX, Some(2048), None),
            (inventory("2Gi", true), 99, u64::MAX, None, None),
            (inventory("1Gi", false), 89, u64::MAX, None, None),
            (inventory("1Gi", false), 90, u64::MAX, None, Some(FIXED_SIZE)),
            (in_account(3 * GIB), 95, u64::MAX, Some(1536), None),
            (in_account(2 * GIB + (40 << 20)), 95, u64::MAX, Some(1064), None),
            (in_account(2 * GIB), 70, u64::MAX, None, None),
            (in_account(2 * GIB), 95, u64::MAX, None, Some(ACCOUNT_LIMIT)),
            (Inventory { max_bytes: GIB, ..inventory("1Gi", true) }, 95, u64::MAX, None, Some(CLUSTER_LIMIT)),
            (inventory("1Gi", true), 100, GIB, Some(1536), None),
            (inventory("1Gi", true), 95, 40 << 20, None, Some(HOST_DISK)),
        ] {
            let expected = (request, cause.map(str::to_owned));
            assert_eq!(outcome(&inventory, percent, disk_bytes), expected, "{percent}% of {inventory:?}");
        }
        let (request, cause) = outcome(&inventory("9Gi", true), 95, u64::MAX);
        assert!(request.is_none() && cause.unwrap().contains("would exceed the cluster's storage limit"));
    }

    /// Writes `total_bytes` to a volume of 1 GiB, and returns its final size. The node reports as the agent does, and gets
    /// each expansion three seconds after the decision.
    fn write(mib_per_second: u64, total_bytes: u64) -> u64 {
        const TICKS_PER_SECOND: u64 = 4;
        let mut capacity = GIB;
        let mut node_bytes = GIB;
        let mut expansions = BTreeMap::new();
        let mut reported = Usage { used_bytes: 0, percent: 0 };
        let mut previous = vec![observe(&inventory("1Gi", true), &[], &reports(GIB, 0, 0)).remove(0).status];
        // The node notices the writer after a second.
        for tick in TICKS_PER_SECOND.. {
            let used_bytes = tick * mib_per_second * MEBIBYTE / TICKS_PER_SECOND;
            if used_bytes > total_bytes {
                break;
            }
            node_bytes = expansions.remove(&tick).unwrap_or(node_bytes);
            assert!(used_bytes < node_bytes, "{mib_per_second} MiB/s have filled {node_bytes} bytes");
            let usage = Usage::new((used_bytes, node_bytes - used_bytes), (0, 1));
            if !usage.is_news(Some(reported)) {
                continue;
            }
            reported = usage;
            let mut inventory = Inventory { max_bytes: 100 * GIB, ..inventory(&capacity.to_string(), true) };
            inventory.images.get_mut("pvc-a").unwrap().bytes = capacity;
            let mut volumes = observe(&inventory, &previous, &reports(node_bytes, used_bytes, usage.percent));
            decide(&inventory, &[], u64::MAX, &mut volumes);
            if let Some(bytes) = volumes[0].grow_to {
                capacity = bytes;
                expansions.insert(tick + 3 * TICKS_PER_SECOND, bytes);
            }
            previous = vec![volumes.remove(0).status];
        }
        capacity
    }

    #[test]
    fn the_headroom_follows_the_rate_of_writing() {
        for mib_per_second in [2, 20, 50, 100, 200, 250] {
            assert_eq!(write(mib_per_second, 12 * GIB), 32 * GIB, "{mib_per_second} MiB/s");
        }
        assert_eq!(write(2, GIB / 2), GIB);
        assert_eq!(write(100, GIB / 8), GIB);
    }

    #[test]
    fn a_report_is_limited_to_the_volume_and_causes_one_expansion() {
        let mut inventory = inventory("1Gi", true);
        let status = observe(&inventory, &[], &reports(u64::MAX, u64::MAX, u8::MAX)).remove(0).status;
        assert_eq!(status.describe_use(), "1.0 GiB of 1.0 GiB used (100%), grows");

        inventory.images.get_mut("pvc-a").unwrap().bytes = 2 * GIB;
        for reports in [Reports::new(), reports(GIB, GIB, 100)] {
            let volume = observe(&inventory, std::slice::from_ref(&status), &reports).remove(0);
            assert_eq!(volume.status.describe_use(), "1.0 GiB of 2.0 GiB used (50%), grows");
            assert!(!volume.needs_space());
        }
    }
}
