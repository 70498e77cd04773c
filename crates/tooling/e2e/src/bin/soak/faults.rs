//! Chooses faults.
//!
//! A *round* has one or two faults. In an interrupted start, the second one begins when a replica logs a *milestone* of
//! its start or its handover, because the window between two milestones is too short to be hit by chance.

use crate::atproto_network::{PDS_PORT, PLC_PORT, RELAY_PORT};
use crate::deployment::READY_MESSAGE;
use clap::ValueEnum;
use rand::RngExt as _;
use rand::rngs::StdRng;
use std::ops::Range;
use std::time::Duration;

/// Durations in milliseconds, below and above the replicas' lease of 5 s.
const SHORT: Range<u64> = 0..3000;
pub(crate) const LONG: Range<u64> = 7000..11000;
const RELAY_MILESTONE: &str = "home is now relay";
const SHUTDOWN_MILESTONE: &str = "no longer accepting connections";
/// A server on the embedded store does not log these.
const REPLICA_MILESTONES: [&str; 2] = ["opened the store", "this replica's shards"];

/// A subset of the faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Focus {
    /// Faults during the starts and handovers of replicas
    Starts,
    /// Full disks
    Disks,
    /// Each kind of fault and of step once, in a fixed order, however long that takes
    Each,
    /// No fault
    None,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Leader,
    /// The only replica, with the embedded store.
    Follower,
    Bidder(usize),
    Postgres,
    LinkRelay,
    /// The PLC directory, the PDS and the relay.
    Atproto,
    /// The port of one of them.
    Port(u16),
    /// The file system with the volumes.
    Volumes,
    /// The file system with the backups.
    Repository,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    /// SIGKILL, and a start after this time.
    Kill(Target, Duration),
    /// SIGTERM, and a start this long after the exit.
    Terminate(Target, Duration),
    /// SIGUSR2, and a start while the old process finishes its streams.
    HandOver(Target),
    /// Kills all replicas. The leader starts after this time, and the others when their leases have expired.
    ColdStart(Duration),
    Freeze(Target, Duration),
    FillDisk(Target, Duration),
    /// Cuts the power of a machine. The number selects it.
    PowerOff(u32),
    /// Cuts the power of a host and its machines for this time. Its disks lose what was not synced.
    PowerFailure(Target, Duration),
    /// Resets the connections to the PLC directory, the PDS or the relay.
    BlockPort(u16, Duration),
    /// Freezes PostgreSQL until a replica has lost its lease, and for this time afterwards.
    LoseLease(Duration),
    /// Peers that are not nodes dial the gateway's ticket for this time.
    Strangers(Duration),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Trigger {
    Delay(Duration),
    Milestone(&'static str),
}

#[derive(Debug)]
pub(crate) struct Round {
    pub(crate) first: Fault,
    pub(crate) second: Option<(Trigger, Fault)>,
}

impl Round {
    fn single(fault: Fault) -> Self {
        Self { first: fault, second: None }
    }

    pub(crate) fn faults(&self) -> impl Iterator<Item = Fault> {
        std::iter::once(self.first).chain(self.second.map(|(_, fault)| fault))
    }
}

/// Chooses the rounds of a run.
pub(crate) struct Planner {
    pub(crate) random: StdRng,
    pub(crate) focus: Option<Focus>,
    pub(crate) has_postgres: bool,
    /// Whether replicas and bidders may be restarted. Only a process that keeps running can show a leak.
    pub(crate) may_restart: bool,
}

impl Planner {
    /// Returns the rounds of [`Focus::Each`] for this epoch.
    pub(crate) fn script(&self) -> Vec<Round> {
        let short = Duration::from_secs(1);
        let long = Duration::from_millis(LONG.start);
        let pair = |first, trigger, second| Round { first, second: Some((trigger, second)) };
        if !self.may_restart {
            let full_disk = Fault::FillDisk(Target::Volumes, long);
            return vec![
                pair(Fault::PowerOff(0), Trigger::Delay(short), full_disk),
                Round::single(Fault::Strangers(long)),
            ];
        }
        let mut rounds = Vec::new();
        if self.has_postgres {
            rounds.push(pair(Fault::ColdStart(short), Trigger::Milestone(RELAY_MILESTONE), Fault::LoseLease(short)));
        } else {
            rounds.push(Round::single(Fault::ColdStart(short)));
        }
        let frozen_bidder = Fault::Freeze(Target::Bidder(1), long);
        let killed_bidder = Fault::Kill(Target::Bidder(0), short);
        rounds.extend([
            pair(Fault::Terminate(Target::Leader, short), Trigger::Milestone(SHUTDOWN_MILESTONE), killed_bidder),
            pair(Fault::HandOver(Target::Leader), Trigger::Milestone(READY_MESSAGE), frozen_bidder),
            pair(Fault::PowerFailure(Target::Leader, short), Trigger::Delay(short), Fault::BlockPort(PDS_PORT, long)),
        ]);
        rounds
    }

    pub(crate) fn next_round(&mut self) -> Option<Round> {
        let interrupts_start = self.may_restart && self.random.random_ratio(2, 5);
        let cuts_power = self.may_restart && self.random.random_ratio(1, 4);
        match self.focus {
            Some(Focus::Disks) => Some(Round::single(self.full_disk())),
            Some(Focus::Starts) if self.may_restart => Some(self.interrupted_start()),
            Some(Focus::None | Focus::Each | Focus::Starts) => None,
            None if interrupts_start => Some(self.interrupted_start()),
            // A second fault could start the host while its disk is not mounted.
            None if cuts_power => Some(Round::single(Fault::PowerFailure(self.server(), self.duration(SHORT)))),
            None => {
                let first = self.any_fault();
                let second = self.any_fault();
                let trigger = Trigger::Delay(self.duration(SHORT));
                // Two faults of one target would end each other.
                let second = if first.target() == second.target() { None } else { Some((trigger, second)) };
                Some(Round { first, second })
            }
        }
    }

    fn interrupted_start(&mut self) -> Round {
        let target = self.choose(&[Target::Leader, Target::Leader, Target::Follower]);
        let downtime = self.duration(SHORT);
        let restarts = [
            Fault::Kill(target, downtime),
            Fault::Terminate(target, downtime),
            Fault::HandOver(target),
            Fault::ColdStart(downtime),
        ];
        let first = self.choose(&restarts);
        let mut milestones = vec![RELAY_MILESTONE, READY_MESSAGE];
        if self.has_postgres {
            milestones.extend(REPLICA_MILESTONES);
        }
        if matches!(first, Fault::Terminate(..) | Fault::HandOver(_)) {
            milestones.push(SHUTDOWN_MILESTONE);
        }
        let trigger = Trigger::Milestone(self.choose(&milestones));
        let dependency = if self.has_postgres { Target::Postgres } else { Target::LinkRelay };
        let outage = self.duration(LONG);
        let interruptions = [
            Fault::Freeze(dependency, outage),
            Fault::Freeze(dependency, outage),
            Fault::Kill(dependency, outage),
            Fault::Freeze(target, outage),
            Fault::Kill(target, downtime),
            self.any_fault(),
        ];
        Round { first, second: Some((trigger, self.choose(&interruptions))) }
    }

    fn any_fault(&mut self) -> Fault {
        let server = self.server();
        let dependency =
            self.choose(&[Target::Atproto, if self.has_postgres { Target::Postgres } else { Target::LinkRelay }]);
        let range = if self.random.random() { SHORT } else { LONG };
        let duration = self.duration(range);
        let mut faults = vec![
            Fault::Freeze(server, duration),
            Fault::Freeze(dependency, duration),
            Fault::Kill(dependency, duration),
            self.full_disk(),
            Fault::PowerOff(self.random.random()),
            Fault::Strangers(duration),
            Fault::BlockPort(self.choose(&[PLC_PORT, PDS_PORT, RELAY_PORT]), duration),
        ];
        if self.may_restart {
            faults.extend([
                Fault::Kill(server, duration),
                Fault::Kill(server, duration),
                Fault::Terminate(server, duration),
            ]);
        }
        self.choose(&faults)
    }

    fn full_disk(&mut self) -> Fault {
        let targets = [self.server(), Target::Volumes, Target::Repository];
        Fault::FillDisk(self.choose(&targets), self.duration(LONG))
    }

    fn server(&mut self) -> Target {
        let follower = if self.has_postgres { Target::Follower } else { Target::Leader };
        self.choose(&[Target::Leader, follower, Target::Bidder(0), Target::Bidder(1)])
    }

    fn choose<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.random_range(..choices.len())]
    }

    fn duration(&mut self, milliseconds: Range<u64>) -> Duration {
        Duration::from_millis(self.random.random_range(milliseconds))
    }
}

impl Fault {
    pub(crate) fn target(self) -> Option<Target> {
        match self {
            Self::Kill(target, _) | Self::Terminate(target, _) | Self::HandOver(target) => Some(target),
            Self::Freeze(target, _) | Self::FillDisk(target, _) | Self::PowerFailure(target, _) => Some(target),
            Self::BlockPort(port, _) => Some(Target::Port(port)),
            Self::LoseLease(_) => Some(Target::Postgres),
            Self::ColdStart(_) | Self::PowerOff(_) | Self::Strangers(_) => None,
        }
    }

    pub(crate) fn kind(self) -> &'static str {
        match self {
            Self::Kill(..) => "SIGKILL",
            Self::Terminate(..) => "SIGTERM",
            Self::Freeze(..) => "SIGSTOP",
            Self::HandOver(_) => "handover",
            Self::ColdStart(_) => "cold start",
            Self::FillDisk(..) => "full disk",
            Self::PowerOff(_) => "power failure of a node",
            Self::PowerFailure(..) => "power failure of a server",
            Self::BlockPort(..) => "blocked port",
            Self::LoseLease(_) => "lost lease",
            Self::Strangers(_) => "strangers",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng as _;
    use std::collections::BTreeSet;

    #[test]
    fn the_script_has_each_kind_of_the_random_rounds_and_the_lost_lease() {
        let mut planner =
            Planner { random: StdRng::seed_from_u64(1), focus: None, has_postgres: true, may_restart: true };
        let kinds = |rounds: &[Round]| BTreeSet::from_iter(rounds.iter().flat_map(Round::faults).map(Fault::kind));
        let random_rounds = Vec::from_iter((0..1000).filter_map(|_| planner.next_round()));
        let mut expected = kinds(&random_rounds);
        expected.insert("lost lease");
        let mut script = planner.script();
        planner.may_restart = false;
        script.extend(planner.script());
        assert_eq!(kinds(&script), expected);
    }
}
