//! The node time, storage and traffic of accounts, by calendar month.

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::{AddAssign, Range};
use std::str::FromStr;

/// The path in `root` at which the server responds with a [`UsageReport`]. Its query parameter `month` is optional.
pub const USAGE_PATH: &str = "/usage";
/// The name under which the storage of an account's registry and workspaces is reported in place of a cluster's.
pub const OUTSIDE_CLUSTERS: &str = "(account)";
/// The further entries of a list are summed in one, which limits the size of an account's record.
const MAX_ENTRIES: usize = 1000;
/// The name of the cluster and the provider in that entry.
const OTHER: &str = "(other)";

/// A calendar month in UTC, written as `2026-12`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Month(Date);

impl Month {
    /// Returns the month that contains `time`.
    pub fn of(time: Timestamp) -> Self {
        Self(time.to_zoned(TimeZone::UTC).date().first_of_month())
    }

    /// Returns the month before this one.
    pub fn previous(self) -> Self {
        Self(self.0.yesterday().unwrap_or(self.0).first_of_month())
    }

    /// Returns the length of the part of `period` that is in this month. Both are in milliseconds of Unix time.
    pub fn millis_of(self, period: &Range<i64>) -> u64 {
        let start = self.0.duration_since(jiff::civil::date(1970, 1, 1)).as_secs() * 1000;
        let end = start + i64::from(self.0.days_in_month()) * 24 * 3600 * 1000;
        u64::try_from(period.end.min(end).saturating_sub(period.start.max(start))).unwrap_or(0)
    }
}

impl fmt::Display for Month {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:04}-{:02}", self.0.year(), self.0.month())
    }
}

impl FromStr for Month {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let month = format!("{text}-01").parse().ok().map(Self);
        month.filter(|month| month.to_string() == text).ok_or("a month must have the form YYYY-MM, such as 2026-01")
    }
}

impl TryFrom<String> for Month {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Month> for String {
    fn from(month: Month) -> Self {
        month.to_string()
    }
}

/// The nodes of one size that one provider runs for one cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeGroup {
    /// The name of the Cluster object.
    pub cluster: String,
    /// The `status.provider` of the NodeClaims.
    pub provider: String,
    /// The virtual CPUs of a node.
    pub cpus: u32,
    /// The memory of a node.
    #[serde(rename = "memoryMiB")]
    pub memory_mib: u32,
}

impl NodeGroup {
    /// Describes a group.
    pub fn new(cluster: &str, provider: &str, cpus: u32, memory_mib: u32) -> Self {
        Self { cluster: cluster.to_owned(), provider: provider.to_owned(), cpus, memory_mib }
    }
}

/// The time for which the nodes of a group have run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeUsage {
    /// The nodes.
    #[serde(flatten)]
    pub group: NodeGroup,
    /// The sum of their times, rounded to seconds.
    pub node_seconds: u64,
    /// The same sum in milliseconds, so that the rounding errors of short runs do not add up.
    pub node_millis: u64,
    /// The sum of each node's time multiplied by its CPUs.
    pub cpu_seconds: u64,
    /// The sum of each node's time multiplied by its memory.
    #[serde(rename = "memoryMiBSeconds")]
    pub memory_mib_seconds: u64,
}

/// The storage that a cluster occupies at one time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageSize {
    /// The files that count toward the account's limit on volumes.
    #[serde(rename = "volumeMiB")]
    pub volume_mib: u64,
    /// The API objects.
    #[serde(rename = "objectKiB")]
    pub object_kib: u64,
}

impl StorageSize {
    /// Rounds both sizes up.
    pub fn from_bytes(volume_bytes: u64, object_bytes: u64) -> Self {
        Self { volume_mib: volume_bytes.div_ceil(1 << 20), object_kib: object_bytes.div_ceil(1 << 10) }
    }
}

/// The bytes that have passed between the server and a cluster's nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Traffic {
    /// The bytes that the nodes have received, such as requests.
    pub inbound_bytes: u64,
    /// The bytes that the nodes have sent, such as responses.
    pub outbound_bytes: u64,
}

impl Traffic {
    /// Describes an amount of traffic.
    pub fn new(inbound_bytes: u64, outbound_bytes: u64) -> Self {
        Self { inbound_bytes, outbound_bytes }
    }

    /// Returns the sum of both directions.
    pub fn total_bytes(self) -> u64 {
        self.inbound_bytes.saturating_add(self.outbound_bytes)
    }
}

impl AddAssign for Traffic {
    fn add_assign(&mut self, other: Self) {
        self.inbound_bytes = self.inbound_bytes.saturating_add(other.inbound_bytes);
        self.outbound_bytes = self.outbound_bytes.saturating_add(other.outbound_bytes);
    }
}

/// The storage and the traffic of an account's clusters with one name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterUsage {
    /// The name of the Cluster object, or [`OUTSIDE_CLUSTERS`].
    pub cluster: String,
    /// [`StorageSize::volume_mib`], multiplied by the time for which it has applied.
    #[serde(rename = "volumeMiBSeconds")]
    pub volume_mib_seconds: u64,
    /// [`StorageSize::object_kib`], multiplied by the time for which it has applied.
    #[serde(rename = "objectKiBSeconds")]
    pub object_kib_seconds: u64,
    /// The traffic.
    #[serde(flatten)]
    pub traffic: Traffic,
}

/// The usage of one account in one month.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MonthlyUsage {
    /// The account ID.
    pub account: String,
    /// The owner's DID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub did: Option<String>,
    /// The owner's last known handle.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handle: Option<String>,
    /// The node time, in the order of first use.
    pub nodes: Vec<NodeUsage>,
    /// The storage and the traffic, in the order of first use.
    #[serde(default)]
    pub clusters: Vec<ClusterUsage>,
}

impl MonthlyUsage {
    /// Adds the time of one node.
    pub fn add_node_time(&mut self, group: &NodeGroup, millis: u64) {
        let other = NodeGroup::new(OTHER, OTHER, 0, 0);
        let is_known = self.nodes.iter().any(|usage| usage.group == *group);
        let key = if is_known || self.nodes.len() < MAX_ENTRIES { group } else { &other };
        let position = self.nodes.iter().position(|usage| usage.group == *key).unwrap_or_else(|| {
            self.nodes.push(NodeUsage { group: key.clone(), ..NodeUsage::default() });
            self.nodes.len() - 1
        });
        let usage = &mut self.nodes[position];
        usage.node_millis += millis;
        let seconds = round_to_seconds(usage.node_millis).saturating_sub(usage.node_seconds);
        usage.node_seconds += seconds;
        usage.cpu_seconds += seconds * u64::from(group.cpus);
        usage.memory_mib_seconds += seconds * u64::from(group.memory_mib);
    }

    /// Adds the time for which a cluster's storage has had one size.
    pub fn add_storage(&mut self, cluster: &str, size: StorageSize, millis: u64) {
        if size == StorageSize::default() {
            return;
        }
        let usage = self.cluster_entry(cluster);
        usage.volume_mib_seconds += round_to_seconds(size.volume_mib.saturating_mul(millis));
        usage.object_kib_seconds += round_to_seconds(size.object_kib.saturating_mul(millis));
    }

    /// Adds traffic of a cluster.
    pub fn add_traffic(&mut self, cluster: &str, traffic: Traffic) {
        self.cluster_entry(cluster).traffic += traffic;
    }

    fn cluster_entry(&mut self, cluster: &str) -> &mut ClusterUsage {
        let is_known = self.clusters.iter().any(|usage| usage.cluster == cluster);
        let name = if is_known || self.clusters.len() < MAX_ENTRIES { cluster } else { OTHER };
        let position = self.clusters.iter().position(|usage| usage.cluster == name).unwrap_or_else(|| {
            self.clusters.push(ClusterUsage { cluster: name.to_owned(), ..ClusterUsage::default() });
            self.clusters.len() - 1
        });
        &mut self.clusters[position]
    }
}

fn round_to_seconds(millis: u64) -> u64 {
    millis.saturating_add(500) / 1000
}

/// The usage of the accounts in one month. It includes deleted clusters and accounts, and the nodes that are running.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageReport {
    /// The month.
    pub month: Month,
    /// The accounts that have used anything.
    pub accounts: Vec<MonthlyUsage>,
}

impl UsageReport {
    /// Creates a report.
    pub fn new(month: Month, accounts: Vec<MonthlyUsage>) -> Self {
        Self { month, accounts }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_is_divided_between_months() {
        let millis = |text: &str| text.parse::<Timestamp>().unwrap().as_millisecond();
        let period = millis("2027-12-31T23:00:00Z")..millis("2028-03-01T00:00:30Z");
        let months = std::iter::successors("2028-04".parse().ok(), |month: &Month| Some(month.previous()));
        let seconds: Vec<u64> = months.take(6).map(|month| month.millis_of(&period) / 1000).collect();
        assert_eq!(seconds, [0, 30, 29 * 86_400, 31 * 86_400, 3600, 0]);
        assert_eq!(Month::of(Timestamp::from_millisecond(period.start).unwrap()).to_string(), "2027-12");
        for invalid in ["", "2026", "2026-1", "2026-13", "2026-01-01", "+002026-01"] {
            assert!(invalid.parse::<Month>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn no_usage_is_lost_beyond_the_limit_on_entries() {
        let mut usage = MonthlyUsage::default();
        for number in (0..MAX_ENTRIES + 5).chain([0]) {
            usage.add_node_time(&NodeGroup::new(&number.to_string(), "local", 2, 512), 10_000);
            usage.add_storage(&number.to_string(), StorageSize::from_bytes(3 << 20, 1), 10_000);
            usage.add_traffic(&number.to_string(), Traffic::new(1, 2));
        }
        let last = &usage.nodes[MAX_ENTRIES..];
        assert_eq!((usage.nodes[0].node_seconds, last.len(), last[0].group.cluster.as_str()), (20, 1, OTHER));
        assert_eq!([last[0].node_seconds, last[0].cpu_seconds, last[0].memory_mib_seconds], [50, 100, 25_600]);
        let traffic = Traffic::new(5, 10);
        let other = ClusterUsage { cluster: OTHER.into(), volume_mib_seconds: 150, object_kib_seconds: 50, traffic };
        assert_eq!(usage.clusters[MAX_ENTRIES..], [other]);
    }

    #[test]
    fn short_runs_are_not_rounded_away() {
        let mut usage = MonthlyUsage::default();
        for _ in 0..100 {
            usage.add_node_time(&NodeGroup::new("ci", "local", 2, 512), 400);
        }
        assert_eq!([usage.nodes[0].node_seconds, usage.nodes[0].cpu_seconds], [40, 80]);
    }
}
