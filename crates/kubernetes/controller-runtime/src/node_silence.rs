//! Decides how much of a node's silence is the node's fault, for the controllers that taint and replace nodes.
//!
//! Time does not count while this process is paused or overloaded, or during a *mass silence*: most accounts have lost
//! most of their nodes at once, which points to a fault of this replica or its network.

use crate::key::account_or_operator;
use k8s_openapi::api::coordination::v1::Lease;
use runtime::load::Load;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The duration of a node's Lease at the shortest heartbeat interval, and at the longest.
const MIN_LEASE_DURATION: Duration = Duration::from_secs(40);
const MAX_LEASE_DURATION: Duration = Duration::from_secs(120);
/// A pause of this process can break a node's connections. The node gets as long again to reconnect, up to this time.
const MAX_RECONNECT_TIME: Duration = Duration::from_secs(30);
/// Fewer silent accounts are no evidence against this replica.
const MIN_SILENT_ACCOUNTS: usize = 3;
/// A mass silence excuses a node for at most this time, because the host of most nodes may really be gone.
const MAX_EXCUSED_SILENCE: Duration = Duration::from_secs(15 * 60);
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);

/// The arrival of a node's last heartbeat.
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    time: Instant,
    lost_time: Duration,
    lease_duration: Duration,
}

impl Arrival {
    /// Records a heartbeat that is first observed at `now`.
    pub fn new(lease: Option<&Lease>, now: Instant, load: Load) -> Self {
        let seconds = lease.and_then(|lease| lease.spec.as_ref()?.lease_duration_seconds).unwrap_or_default();
        let declared = Duration::from_secs(u64::try_from(seconds).unwrap_or_default());
        let lease_duration = declared.clamp(MIN_LEASE_DURATION, MAX_LEASE_DURATION);
        Self { time: now, lost_time: load.lost_time, lease_duration }
    }

    /// The time to add to a grace period, because the server has asked the node for fewer heartbeats.
    pub fn extra_grace(&self) -> Duration {
        self.lease_duration - MIN_LEASE_DURATION
    }

    /// The time since the heartbeat, without this process's pauses and overload.
    pub fn silence(&self, now: Instant, load: Load) -> Duration {
        let lost_time = load.lost_time.saturating_sub(self.lost_time);
        let excused = lost_time + lost_time.min(MAX_RECONNECT_TIME);
        now.saturating_duration_since(self.time).saturating_sub(excused)
    }

    /// Whether the node has missed a heartbeat.
    pub fn is_late(&self, now: Instant, load: Load) -> bool {
        self.silence(now, load) >= self.lease_duration / 2
    }

    /// Whether the node still takes part in a mass silence, and is excused by one.
    pub fn is_recent(&self, now: Instant, load: Load) -> bool {
        self.silence(now, load) < MAX_EXCUSED_SILENCE
    }
}

/// Detects a mass silence.
#[derive(Debug, Default)]
pub struct Survey {
    surveyed_at: Option<Instant>,
    is_mass_silence: bool,
}

impl Survey {
    /// Returns whether there is a mass silence. `nodes` has the logical cluster and the last heartbeat of every node,
    /// and is read at most once a second.
    pub fn detect<'a>(&mut self, nodes: impl Iterator<Item = (&'a str, Arrival)>, now: Instant, load: Load) -> bool {
        if self.surveyed_at.is_some_and(|time| now.saturating_duration_since(time) < SURVEY_INTERVAL) {
            return self.is_mass_silence;
        }
        let recent = nodes.filter(|(_, arrival)| arrival.is_recent(now, load));
        let is_detected = is_mass_silence(recent.map(|(cluster, arrival)| (cluster, arrival.is_late(now, load))));
        if is_detected && !self.is_mass_silence {
            tracing::warn!("most nodes are silent, so none is given up yet; check this host's network and link relay");
        }
        self.surveyed_at = Some(now);
        self.is_mass_silence = is_detected;
        is_detected
    }
}

/// Each account has one vote, because a tenant can create any number of Nodes and decide whether they are late.
fn is_mass_silence<'a>(nodes: impl Iterator<Item = (&'a str, bool)>) -> bool {
    let mut late_and_total: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    for (cluster, is_late) in nodes {
        let (late, total) = late_and_total.entry(account_or_operator(cluster)).or_default();
        *late += usize::from(is_late);
        *total += 1;
    }
    let silent_accounts = late_and_total.values().filter(|(late, total)| late * 2 > *total).count();
    silent_accounts >= MIN_SILENT_ACCOUNTS && silent_accounts * 2 > late_and_total.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Each entry has the numbers of late and of punctual nodes of one account.
    fn detects(accounts: &[(usize, usize)]) -> bool {
        let mut nodes = Vec::new();
        for (index, (late, punctual)) in accounts.iter().enumerate() {
            let cluster = format!("web-{index:016x}");
            nodes.extend((0..late + punctual).map(|node| (cluster.clone(), node < *late)));
        }
        is_mass_silence(nodes.iter().map(|(cluster, is_late)| (cluster.as_str(), *is_late)))
    }

    #[test]
    fn a_mass_silence_needs_most_accounts_and_at_least_three() {
        for (accounts, expected) in [
            (vec![], false),
            (vec![(1, 0), (1, 0)], false),
            (vec![(1000, 0), (0, 1), (0, 1)], false),
            (vec![(1, 0); 3], true),
            (vec![(1, 1); 3], false),
            (vec![(1, 0), (1, 0), (2, 1), (0, 1000)], true),
            (vec![(1, 0), (1, 0), (1, 0), (0, 1), (0, 1), (0, 1)], false),
        ] {
            assert_eq!(detects(&accounts), expected, "{accounts:?}");
        }
    }

    #[test]
    fn lost_time_and_a_reconnect_are_not_silence() {
        let start = Instant::now();
        let lost = |seconds| Load { lost_time: Duration::from_secs(seconds), ..Load::default() };
        let arrival = Arrival::new(None, start, lost(500));
        for (elapsed, lost_since, expected) in [(50, 0, 50), (50, 5, 40), (130, 120, 0), (200, 120, 50)] {
            let silence = arrival.silence(start + Duration::from_secs(elapsed), lost(500 + lost_since));
            assert_eq!(silence.as_secs(), expected, "{elapsed} s, of which {lost_since} s were lost");
        }
    }

    #[test]
    fn a_lease_extends_the_grace_period_within_limits() {
        for (declared, expected) in [(-1, 0), (1, 0), (40, 0), (80, 40), (i32::MAX, 80)] {
            let lease = json!({"metadata": {}, "spec": {"leaseDurationSeconds": declared}});
            let lease: Lease = test_support::from_value(lease).unwrap();
            let arrival = Arrival::new(Some(&lease), Instant::now(), Load::default());
            assert_eq!(arrival.extra_grace().as_secs(), expected, "{declared}");
        }
    }
}
