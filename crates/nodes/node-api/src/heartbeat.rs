//! The interval of a node's heartbeat, which is the renewal of its Lease.
//!
//! The server adds a [`Reply`] to its response. An agent that gets none keeps [`MIN_INTERVAL`].
//! An agent declares its interval through the Lease's duration before it uses it, so the Lease is
//! right for every reader, and the server's grace periods follow it.

use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};

/// The response header that holds a [`Reply`] as JSON.
pub const REPLY_HEADER: &str = "socialweb-heartbeat";
/// The header with which an agent offers to check its tunnel by the replies instead of frequent pings. The server
/// accepts by repeating it in its response. Both then use [`RARE_PING_INTERVAL`].
pub const RARE_PINGS_HEADER: &str = "socialweb-rare-pings";
/// These pings only end a tunnel whose other side has disappeared.
pub const RARE_PING_INTERVAL: Duration = Duration::from_secs(300);
/// The interval and the timeout of an agent's HTTP/2 pings to a server on loopback. It exceeds the interval of the
/// server's own pings, which therefore replace these.
const LOOPBACK_PING_INTERVAL: Duration = Duration::from_secs(45);
/// The interval on a replica with few nodes, and after a failed heartbeat. Every interval is a multiple of it.
pub const MIN_INTERVAL: Duration = Duration::from_secs(10);
/// The accounting of node time regards a node as lost after a minute without a heartbeat.
const MAX_INTERVAL: Duration = Duration::from_secs(50);
/// Each further group of this size adds [`MIN_INTERVAL`], so that a replica receives five heartbeats a second.
const NODES_PER_STEP: usize = 50;

/// Returns the interval for a replica to which this many nodes are connected.
pub fn interval_for(nodes: usize) -> Duration {
    let steps = u32::try_from(nodes.div_ceil(NODES_PER_STEP)).unwrap_or(u32::MAX);
    MIN_INTERVAL.saturating_mul(steps).clamp(MIN_INTERVAL, MAX_INTERVAL)
}

/// Returns the interval and the timeout of the pings to the API server at the URL `server`, if they may be rare. That is so
/// for the local proxy of a link, which resets its connections when the link fails.
pub fn rare_api_ping_interval(server: &str) -> Option<Duration> {
    server.starts_with("https://127.0.0.1:").then_some(LOOPBACK_PING_INTERVAL)
}

/// The server's reply to a heartbeat. It also confirms that the server still uses the node, because a released node's
/// requests are refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Reply {
    /// The time that the server wants between two heartbeats.
    pub interval_seconds: u64,
    /// Whether the server has an open tunnel to the node.
    pub has_tunnel: bool,
    /// Whether the cluster's [outbound](crate::outbound) connections are blocked.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub blocks_outbound: bool,
}

impl Reply {
    /// Parses the value of [`REPLY_HEADER`].
    pub fn parse(header: &[u8]) -> Option<Self> {
        serde_json::from_slice(header).ok()
    }
}

/// An agent's record of its heartbeats. The agent checks [`Self::is_due`] every [`MIN_INTERVAL`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Schedule {
    /// The reply to the last heartbeat, and when that was sent. `None` if it failed or got no reply.
    last: Option<(Reply, Instant)>,
    /// The interval that the stored Lease declares. Zero stands for [`MIN_INTERVAL`].
    declared_interval: Duration,
    requested_at: Option<Instant>,
}

impl Schedule {
    fn wanted_interval(&self) -> Duration {
        let seconds = self.last.map_or(0, |(reply, _)| reply.interval_seconds);
        Duration::from_secs(seconds).clamp(MIN_INTERVAL, MAX_INTERVAL)
    }

    fn interval(&self) -> Duration {
        self.wanted_interval().min(self.declared_interval).max(MIN_INTERVAL)
    }

    /// Whether to send a heartbeat now.
    pub fn is_due(&self, now: Instant) -> bool {
        let Some((_, sent_at)) = self.last else { return true };
        let is_requested = self.requested_at.is_some_and(|time| time >= sent_at);
        // The check that is nearest to the end of the interval sends the heartbeat.
        is_requested || now.saturating_duration_since(sent_at) + MIN_INTERVAL / 2 >= self.interval()
    }

    /// The duration to write to the Lease with the next heartbeat. It covers two intervals and two retries.
    pub fn lease_duration(&self) -> Duration {
        (self.wanted_interval() + MIN_INTERVAL) * 2
    }

    /// A longer time between two renewals means that a heartbeat was missed.
    pub fn max_gap(&self) -> Duration {
        self.declared_interval.max(MIN_INTERVAL) + MIN_INTERVAL
    }

    /// Records that a heartbeat with [`Self::lease_duration`] was stored.
    pub fn record_renewal(&mut self, sent_at: Instant, reply: Option<Reply>) {
        self.declared_interval = self.wanted_interval();
        self.last = reply.map(|reply| (reply, sent_at));
    }

    /// Records that a heartbeat has failed.
    pub fn record_failure(&mut self) {
        self.last = None;
    }

    /// Makes the next check send a heartbeat, because the node may have another server now, or have been released.
    pub fn request_renewal(&mut self, now: Instant) {
        self.requested_at = Some(now);
    }

    /// Whether the last heartbeat has confirmed that the server still uses the node.
    pub fn is_confirmed(&self) -> bool {
        self.last.is_some()
    }

    /// The [outbound](crate::outbound) setting in the reply to the last heartbeat.
    pub fn blocks_outbound(&self) -> Option<bool> {
        self.last.map(|(reply, _)| reply.blocks_outbound)
    }

    /// Whether the server lacks the tunnel that was opened at `opened_at`. It may register a new one late.
    pub fn has_lost_tunnel(&self, opened_at: Instant) -> bool {
        self.last.is_some_and(|(reply, sent_at)| !reply.has_tunnel && sent_at >= opened_at + MIN_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(interval_seconds: u64) -> Option<Reply> {
        Some(Reply { interval_seconds, has_tunnel: true, blocks_outbound: false })
    }

    /// Returns the second and the Lease's duration of each heartbeat in two minutes. `server` replies by the second.
    fn heartbeats(server: impl Fn(u64) -> Option<Reply>) -> Vec<(u64, u64)> {
        let start = Instant::now();
        let mut schedule = Schedule::default();
        let mut sent = Vec::new();
        for second in (0..=120).step_by(10) {
            let now = start + Duration::from_secs(second);
            if schedule.is_due(now) {
                sent.push((second, schedule.lease_duration().as_secs()));
                schedule.record_renewal(now, server(second));
            }
        }
        sent
    }

    #[test]
    fn the_interval_grows_with_the_nodes() {
        let intervals = [0, 50, 51, 150, 250, usize::MAX].map(|nodes| interval_for(nodes).as_secs());
        assert_eq!(intervals, [10, 10, 20, 30, 50, 50]);
    }

    #[test]
    fn a_longer_interval_is_declared_before_it_is_used() {
        assert_eq!(heartbeats(|_| reply(50)), [(0, 40), (10, 120), (60, 120), (110, 120)]);
        assert_eq!(heartbeats(|_| reply(u64::MAX)), heartbeats(|_| reply(50)));
    }

    #[test]
    fn the_interval_is_the_shortest_without_a_reply() {
        let unchanged: Vec<(u64, u64)> = (0..=120).step_by(10).map(|second| (second, 40)).collect();
        assert_eq!(heartbeats(|_| None), unchanged);
        assert_eq!(heartbeats(|_| reply(10)), unchanged);
        let replies_end = heartbeats(|second| reply(50).filter(|_| second < 60));
        assert_eq!(replies_end[..5], [(0, 40), (10, 120), (60, 120), (70, 40), (80, 40)]);
    }

    #[test]
    fn a_failure_or_a_request_ends_the_wait() {
        let start = Instant::now();
        let mut waiting = Schedule::default();
        waiting.record_renewal(start, reply(50));
        waiting.record_renewal(start, reply(50));
        let next_check = start + MIN_INTERVAL;
        assert!(waiting.is_confirmed() && !waiting.is_due(next_check));

        let mut failed = waiting;
        failed.record_failure();
        assert!(!failed.is_confirmed() && failed.is_due(next_check));

        waiting.request_renewal(start + Duration::from_secs(1));
        assert!(waiting.is_due(next_check));
        waiting.record_renewal(next_check, reply(50));
        assert!(!waiting.is_due(next_check + MIN_INTERVAL));
    }

    #[test]
    fn only_a_later_reply_reports_a_lost_tunnel() {
        let opened_at = Instant::now();
        for (second, has_tunnel, expected) in [(1, false, false), (10, true, false), (10, false, true)] {
            let header = format!(r#"{{"intervalSeconds": 30, "hasTunnel": {has_tunnel}, "futureField": 1}}"#);
            let mut schedule = Schedule::default();
            schedule.record_renewal(opened_at + Duration::from_secs(second), Reply::parse(header.as_bytes()));
            assert_eq!(schedule.has_lost_tunnel(opened_at), expected, "{header} at second {second}");
        }
    }
}
