//! Decides whether a deployment holds more after its work than before.

use std::collections::BTreeMap;
use std::fmt::{self, Display};

/// The owner of the records of all bidders.
pub(crate) const BIDDERS: &str = "bidders";
/// The memory that a new process fills once. A replica's buffer of recent transactions alone takes 20 MiB.
const WARM_UP_BYTES: u64 = 64 << 20;
/// The work after which those buffers are full.
const WARM_UP_CONTRACTS: u64 = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    MemoryBytes,
    Tasks,
    Threads,
    Descriptors,
    Files,
    StoreKeys,
    Records,
}

/// One measured quantity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Gauge {
    pub(crate) kind: Kind,
    /// One run of a process, a disk, a store, or the accounts of one role.
    pub(crate) owner: String,
    /// The prefix of store keys, or the collection of records.
    pub(crate) group: String,
}

impl Display for Gauge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} of {} {}", self.kind, self.owner, self.group)
    }
}

impl Gauge {
    /// Whether the quantity belongs to one run of a process. A sample that lacks any other one has counted zero.
    fn is_of_process(&self) -> bool {
        matches!(self.kind, Kind::MemoryBytes | Kind::Tasks | Kind::Threads | Kind::Descriptors)
    }

    /// The growth that caches, pools and idle connections explain.
    fn tolerance(&self) -> u64 {
        match self.kind {
            Kind::MemoryBytes => 24 << 20,
            Kind::Tasks => 40,
            // Periodic work can keep tokio's blocking threads from expiring, so their pool stays at its peak.
            Kind::Threads => 64,
            Kind::Descriptors => 24,
            // This many keys order the writes of all disks, and are never deleted.
            Kind::StoreKeys if self.group == "replicas/disk-order" => 256,
            // Each account keeps one key for each month in which it has used anything.
            Kind::StoreKeys if self.group == "tenancy/usage" || self.group == "cloud" => 64,
            // The image cache keeps a layer, its file system, and a record of each of two versions.
            Kind::Files if self.owner.starts_with("replica") => 12,
            Kind::Files | Kind::StoreKeys | Kind::Records => 8,
        }
    }

    /// The additional usage of the components that only the leader runs. A running follower becomes the leader when the
    /// soak stops the leader with SIGSTOP until its lease expires.
    fn leader_allowance(&self) -> u64 {
        match self.kind {
            Kind::MemoryBytes => 24 << 20,
            Kind::Tasks => 60,
            Kind::Descriptors => 16,
            _ => 0,
        }
    }

    /// The amount that an account adds once, and keeps after it has deleted its clusters.
    fn retained_per_account(&self) -> u64 {
        match (self.kind, self.group.as_str()) {
            // A released short name stays reserved for its account. Previews and projects each use one, with two keys.
            (Kind::StoreKeys, "short-names") => 4,
            // One of them is the record of the workspace's certificate.
            (Kind::StoreKeys, "tenancy") => 2,
            (Kind::StoreKeys, "r/socialweb.computer/atprotorecordwatches" | "r/socialweb.computer/eventsources") => 1,
            // The account's EventSource stays connected.
            (Kind::Tasks | Kind::Descriptors, _) => 1,
            (Kind::StoreKeys, "backups" | "vault" | "r/market.socialweb.computer/marketidentities") => 1,
            // The index of the account's Infra records.
            (Kind::Records, "computer.socialweb.infra") => 1,
            (Kind::Records, "com.publicdomainrelay.temp.badgeBlueKeys") if self.owner != BIDDERS => 1,
            _ => 0,
        }
    }

    /// The growth for each contract of what the product keeps on purpose, and for longer than a run.
    fn retained_per_contract(&self) -> u64 {
        match self.kind {
            // A bidder keeps its bids for an hour and a contract's records for a day. Both bidders bid, also in auctions
            // that a fault interrupts.
            Kind::Records if self.owner == BIDDERS => 4,
            // Events expire after an hour.
            Kind::StoreKeys if self.group == "r/core/events" => 8,
            _ => 0,
        }
    }
}

pub(crate) struct Sample {
    /// The number of contracts before the sample.
    contracts: u64,
    /// The number of accounts that use the gateway.
    pub(crate) accounts: u64,
    /// The owner of the gauges of the leading replica.
    pub(crate) leader: String,
    pub(crate) values: BTreeMap<Gauge, u64>,
}

impl Sample {
    pub(crate) fn new(contracts: u64) -> Self {
        Self { contracts, accounts: 0, leader: String::new(), values: BTreeMap::new() }
    }

    pub(crate) fn add(&mut self, gauge: Gauge, amount: u64) {
        *self.values.entry(gauge).or_default() += amount;
    }
}

/// Describes each gauge of `sample` that has grown too much since one of its [`baselines`].
pub(crate) fn find(earlier: &[Sample], sample: &Sample) -> Vec<String> {
    let mut findings = Vec::new();
    for (gauge, &value) in &sample.values {
        for (baseline, tolerance) in baselines(earlier, gauge) {
            let before = baseline.values.get(gauge).copied().unwrap_or(0);
            let contracts = sample.contracts - baseline.contracts;
            let mut limit = before + tolerance + gauge.retained_per_contract() * contracts;
            limit += gauge.retained_per_account() * sample.accounts;
            let is_leader = |sample: &Sample| sample.leader == gauge.owner;
            // The allocator can keep the memory of a former leader.
            let keeps_memory = gauge.kind == Kind::MemoryBytes && earlier.iter().any(is_leader);
            if !is_leader(baseline) && (is_leader(sample) || keeps_memory) {
                limit += gauge.leader_allowance();
            }
            if value > limit {
                findings
                    .push(format!("{gauge}: from {before} to {value} in {contracts} contracts; the limit is {limit}"));
            }
        }
    }
    findings
}

/// Returns the samples with which `gauge` is compared, and the growth that each allows.
///
/// That is the first sample that has the gauge. A process may have started just before its first sample, so its memory
/// may grow by [`WARM_UP_BYTES`] more, and is also compared with the first sample after [`WARM_UP_CONTRACTS`].
fn baselines<'a>(earlier: &'a [Sample], gauge: &Gauge) -> Vec<(&'a Sample, u64)> {
    let is_comparable = |sample: &&Sample| !gauge.is_of_process() || sample.values.contains_key(gauge);
    let mut samples = earlier.iter().filter(is_comparable);
    let Some(first) = samples.next() else { return Vec::new() };
    if gauge.kind != Kind::MemoryBytes {
        return vec![(first, gauge.tolerance())];
    }
    let mut baselines = vec![(first, gauge.tolerance() + WARM_UP_BYTES)];
    if let Some(warm) = samples.find(|sample| sample.contracts >= first.contracts + WARM_UP_CONTRACTS) {
        baselines.push((warm, gauge.tolerance()));
    }
    baselines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(contracts: u64, kind: Kind, owner: &str, value: u64) -> Sample {
        let mut sample = Sample::new(contracts);
        sample.add(Gauge { kind, owner: owner.to_owned(), group: "group".to_owned() }, value);
        sample
    }

    #[test]
    fn a_process_is_compared_only_with_its_own_first_sample() {
        let earlier = [sample(0, Kind::Tasks, "run 1", 100), sample(10, Kind::Tasks, "run 1", 130)];
        assert_eq!(
            find(&earlier, &sample(20, Kind::Tasks, "run 1", 160)),
            ["Tasks of run 1 group: from 100 to 160 in 20 contracts; the limit is 140"]
        );
        assert!(find(&earlier, &sample(20, Kind::Tasks, "run 2", 160)).is_empty());
    }

    #[test]
    fn memory_may_grow_more_until_the_process_has_filled_its_buffers() {
        let memory = |contracts, mib: u64| sample(contracts, Kind::MemoryBytes, "run 1", mib << 20);
        assert!(find(&[memory(0, 28)], &memory(200, 86)).is_empty());
        assert_eq!(find(&[memory(0, 28)], &memory(200, 120)).len(), 1);
        assert!(find(&[memory(0, 28), memory(8, 58)], &memory(13, 86)).is_empty());
        let earlier = [memory(0, 28), memory(200, 86)];
        assert!(find(&earlier, &memory(400, 100)).is_empty());
        assert_eq!(find(&earlier, &memory(400, 112)).len(), 1);
    }

    #[test]
    fn only_the_current_leader_may_have_more_tasks_than_it_had_as_a_follower() {
        let follower = |tasks| sample(0, Kind::Tasks, "run 1", tasks);
        let leader = |tasks| Sample { leader: "run 1".to_owned(), ..follower(tasks) };
        assert!(find(&[follower(100)], &leader(180)).is_empty());
        assert_eq!(find(&[follower(100)], &leader(220)).len(), 1);
        assert_eq!(find(&[follower(100), leader(180)], &follower(180)).len(), 1);
    }

    #[test]
    fn short_names_may_grow_with_the_accounts_but_not_with_the_contracts() {
        let short_names = |accounts, keys| {
            let mut sample = Sample { accounts, ..Sample::new(400) };
            let gauge = Gauge { kind: Kind::StoreKeys, owner: "postgres".to_owned(), group: "short-names".to_owned() };
            sample.add(gauge, keys);
            sample
        };
        let earlier = [Sample::new(0)];
        assert!(find(&earlier, &short_names(32, 128)).is_empty());
        assert_eq!(find(&earlier, &short_names(6, 64)).len(), 1);
    }

    #[test]
    fn stored_things_start_at_zero_and_only_bidders_retain_records() {
        let earlier = [Sample::new(0)];
        assert_eq!(find(&earlier, &sample(20, Kind::StoreKeys, "postgres", 20)).len(), 1);
        assert_eq!(find(&earlier, &sample(20, Kind::Records, "tenants", 20)).len(), 1);
        assert!(find(&earlier, &sample(20, Kind::Records, BIDDERS, 60)).is_empty());
        assert_eq!(find(&earlier, &sample(20, Kind::Records, BIDDERS, 100)).len(), 1);
    }
}
