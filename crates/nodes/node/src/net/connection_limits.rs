//! Slows the new connections of the Pods that fill the node's conntrack table.
//!
//! The kernel drops the first packet of a connection if the table is full, even if it is the agent's. The rules are in
//! an nftables table of their own, so a kernel that rejects them still gets those for Services and NetworkPolicies.

use super::conntrack;
use super::nft::Field::Source;
use super::nft::{Chain, ChainKind, Hook, Rule, Statement, Table};
use ipnet::Ipv4Net;
use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

const TABLE: &str = "socialweb-limits";
/// After conntrack, and before destination NAT.
const PRIORITY: i32 = -150;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the entries are counted by Pod while a limit applies. That reads the whole table.
const COUNT_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// At the first limit, a Pod needs this long to fill an empty table. The entry of a closed connection lasts 120 seconds.
const SLOW_FILL_SECONDS: u64 = 512;
/// The same for the second limit, which slows a Pod that keeps its connections open.
const SLOWEST_FILL_SECONDS: u64 = 4096;
/// A Pod with less than this fraction of the table is never limited, which also bounds the number of rules.
const MIN_SHARE_DIVISOR: u64 = 256;

/// The new connections that each of the Pods with the most entries may open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    Unlimited,
    PerSecond(u32),
    Blocked,
}

impl Limit {
    /// Returns the limit that follows this one if the table has `entries` of `capacity`.
    fn next(self, entries: u64, capacity: u64) -> Self {
        let rate = |seconds: u64| Self::PerSecond(u32::try_from(capacity / seconds).unwrap_or(u32::MAX).max(1));
        // A capacity of zero means that the table has no limit.
        let used_sixteenths = entries.saturating_mul(16).checked_div(capacity).unwrap_or(0);
        match used_sixteenths {
            15.. => Self::Blocked,
            14 => rate(SLOWEST_FILL_SECONDS),
            10..=13 => rate(SLOW_FILL_SECONDS),
            8..=9 if self != Self::Unlimited => rate(SLOW_FILL_SECONDS),
            _ => Self::Unlimited,
        }
    }

    /// The kernel adds a connection to the table only after its first packet has passed all rules.
    fn rule(self, pod: Ipv4Addr) -> Rule {
        // The node's own address is in the range of the Pods.
        let mut rule = vec![Statement::FirstPacket, Statement::NotFromLoopback, Statement::In(Source, pod.into())];
        if let Self::PerSecond(rate) = self {
            rule.push(Statement::AboveRate(rate));
        }
        rule.push(Statement::Drop);
        rule
    }
}

/// Returns the Pods, of any node, that have at least half as many entries as the client with the most. `sources` has the
/// client of each entry.
fn select_pods(sources: &[Ipv4Addr], cluster_cidr: Ipv4Net, capacity: u64) -> Vec<Ipv4Addr> {
    let mut counts: BTreeMap<Ipv4Addr, u64> = BTreeMap::new();
    for source in sources {
        *counts.entry(*source).or_default() += 1;
    }
    let highest_count = counts.values().copied().max().unwrap_or(0);
    let threshold = (highest_count / 2).max(capacity / MIN_SHARE_DIVISOR);
    counts.retain(|source, count| *count >= threshold && cluster_cidr.contains(source));
    counts.into_keys().collect()
}

/// Replaces the rules in the calling thread's network namespace, and returns the Pods that they limit. Blocks.
pub(super) fn apply(limit: Limit, cluster_cidr: Ipv4Net, capacity: u64) -> io::Result<Vec<Ipv4Addr>> {
    let pods = match limit {
        Limit::Unlimited => Vec::new(),
        Limit::PerSecond(_) | Limit::Blocked => select_pods(&conntrack::sources()?, cluster_cidr, capacity),
    };
    let rules = pods.iter().map(|pod| limit.rule(*pod)).collect();
    let chain = Chain { name: "new-connections", kind: ChainKind::Filter(Hook::Prerouting, PRIORITY), rules };
    Table::named(TABLE).write(&[chain])?;
    Ok(pods)
}

/// Adapts the rules to the usage of the table. Runs until cancelled.
pub(super) async fn run(cluster_cidr: Ipv4Net) {
    let mut limit = Limit::Unlimited;
    // `None` after a failed write, which may have been applied.
    let mut applied = Some(limit);
    let mut counted_at = Instant::now();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        // The parameters do not exist until the first rules have loaded conntrack.
        let Some((entries, capacity)) = read_parameter("count").zip(read_parameter("max")) else { continue };
        limit = limit.next(entries, capacity);
        let is_changed = applied != Some(limit);
        let needs_count = limit != Limit::Unlimited && counted_at.elapsed() >= COUNT_INTERVAL;
        if !is_changed && !needs_count {
            continue;
        }
        let result = runtime::spawn_blocking(move || apply(limit, cluster_cidr, capacity)).await;
        counted_at = Instant::now();
        match result.unwrap_or_else(|panic| Err(panic.into())) {
            Ok(pods) => {
                if is_changed {
                    tracing::warn!(entries, capacity, ?limit, ?pods, "changed the limit on new connections");
                }
                applied = Some(limit);
            }
            Err(error) => {
                tracing::warn!(entries, capacity, %error, "cannot limit the new connections of Pods");
                applied = None;
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

fn read_parameter(name: &str) -> Option<u64> {
    std::fs::read_to_string(format!("/proc/sys/net/netfilter/nf_conntrack_{name}")).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::Limit::{Blocked, PerSecond, Unlimited};
    use super::*;

    #[test]
    fn the_limit_tightens_as_the_table_fills_and_ends_below_half() {
        let mut limit = Unlimited;
        for (entries, expected) in [
            (81_919, Unlimited),
            (81_920, PerSecond(256)),
            (114_688, PerSecond(32)),
            (122_880, Blocked),
            (140_000, Blocked),
            (65_536, PerSecond(256)),
            (65_535, Unlimited),
            (70_000, Unlimited),
        ] {
            limit = limit.next(entries, 131_072);
            assert_eq!(limit, expected, "{entries}");
        }
        assert_eq!(Blocked.next(500, 0), Unlimited);
        assert_eq!(Unlimited.next(900, 1000), PerSecond(1));
    }

    #[test]
    fn only_the_pods_with_the_most_entries_are_limited() {
        let local = Ipv4Addr::new(10, 244, 0, 2);
        let remote = Ipv4Addr::new(10, 244, 1, 2);
        let outside = Ipv4Addr::new(192, 0, 2, 1);
        for (counts, expected) in [
            ([3000, 1000, 0], vec![local]),
            ([1000, 2000, 0], vec![local, remote]),
            ([1000, 0, 3000], vec![]),
            ([15, 0, 0], vec![]),
        ] {
            let sources = [vec![local; counts[0]], vec![remote; counts[1]], vec![outside; counts[2]]].concat();
            assert_eq!(select_pods(&sources, "10.244.0.0/16".parse().unwrap(), 4096), expected, "{counts:?}");
        }
    }
}
