//! Decides whether a deployment holds more after its work than before.

use std::collections::BTreeMap;
use std::fmt::{self, Display};

/// The owner of the records of all bidders.
pub(crate) const BIDDERS: &str = "bidders";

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
            Kind::MemoryBytes => 48 << 20,
            Kind::Tasks => 40,
            // Periodic work can keep tokio's blocking threads from expiring, so their pool stays at its peak.
            Kind::Threads => 64,
            Kind::Descriptors => 24,
            // This many keys order the writes of all disks, and are never deleted.
            Kind::StoreKeys if self.group == "replicas/disk-order" => 256,
            Kind::Files | Kind::StoreKeys | Kind::Records => 8,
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
    pub(crate) values: BTreeMap<Gauge, u64>,
}

impl Sample {
    pub(crate) fn new(contracts: u64) -> Self {
        Self { contracts, values: BTreeMap::new() }
    }

    pub(crate) fn add(&mut self, gauge: Gauge, amount: u64) {
        *self.values.entry(gauge).or_default() += amount;
    }
}

/// Describes each gauge of `sample` that has grown too much since the first of the `earlier` samples that has it.
pub(crate) fn find(earlier: &[Sample], sample: &Sample) -> Vec<String> {
    let mut findings = Vec::new();
    for (gauge, &value) in &sample.values {
        let is_comparable = |earlier: &&Sample| !gauge.is_of_process() || earlier.values.contains_key(gauge);
        let Some(baseline) = earlier.iter().find(is_comparable) else { continue };
        let before = baseline.values.get(gauge).copied().unwrap_or(0);
        let contracts = sample.contracts - baseline.contracts;
        let limit = before + gauge.tolerance() + gauge.retained_per_contract() * contracts;
        if value > limit {
            findings.push(format!("{gauge}: from {before} to {value} in {contracts} contracts; the limit is {limit}"));
        }
    }
    findings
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
    fn stored_things_start_at_zero_and_only_bidders_retain_records() {
        let earlier = [Sample::new(0)];
        assert_eq!(find(&earlier, &sample(20, Kind::StoreKeys, "postgres", 20)).len(), 1);
        assert_eq!(find(&earlier, &sample(20, Kind::Records, "tenants", 20)).len(), 1);
        assert!(find(&earlier, &sample(20, Kind::Records, BIDDERS, 60)).is_empty());
        assert_eq!(find(&earlier, &sample(20, Kind::Records, BIDDERS, 100)).len(), 1);
    }
}
