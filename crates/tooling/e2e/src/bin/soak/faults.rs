//! Chooses faults, and injects them.
//!
//! A *round* has one or two faults. In an interrupted start, the second one begins when a replica logs a *milestone* of
//! its start or its handover, because the window between two milestones is too short to be hit by chance.

use crate::deployment::{Deployment, Host, READY_MESSAGE};
use crate::journal::Journal;
use crate::process::{LogReader, Process};
use anyhow::{Context, Result};
use clap::ValueEnum;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rustix::process::Signal;
use std::ops::Range;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Durations in milliseconds, below and above the replicas' lease of 5 s.
const SHORT: Range<u64> = 0..3000;
const LONG: Range<u64> = 7000..11000;
/// The second fault of a round begins after this time even without its milestone.
const MILESTONE_TIMEOUT: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const MILESTONES: [&str; 5] = [
    "no longer accepting connections",
    "opened the store",
    "this replica's shards",
    "home is now relay",
    READY_MESSAGE,
];

/// A subset of the faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Focus {
    /// Faults during the starts and handovers of replicas
    Starts,
    /// Full disks
    Disks,
    /// No fault
    None,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    Leader,
    /// The only replica, with the embedded store.
    Follower,
    Bidder(usize),
    Postgres,
    LinkRelay,
    /// The PLC directory, the PDS and the relay.
    Atproto,
    /// The file system with the volumes.
    Volumes,
    /// The file system with the backups.
    Repository,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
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
}

#[derive(Clone, Copy, Debug)]
enum Trigger {
    Delay(Duration),
    Milestone(&'static str),
}

#[derive(Debug)]
pub(crate) struct Round {
    first: Fault,
    second: Option<(Trigger, Fault)>,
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
    pub(crate) fn next_round(&mut self) -> Option<Round> {
        let interrupts_start = self.may_restart && self.random.random_ratio(2, 5);
        match self.focus {
            Some(Focus::None) => None,
            Some(Focus::Disks) => Some(Round { first: self.full_disk(), second: None }),
            Some(Focus::Starts) => Some(self.interrupted_start()),
            None if interrupts_start => Some(self.interrupted_start()),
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
        let milestones =
            if matches!(first, Fault::Kill(..) | Fault::ColdStart(_)) { &MILESTONES[1..] } else { &MILESTONES[..] };
        let trigger = Trigger::Milestone(self.choose(milestones));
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
        self.choose(&[Target::Leader, Target::Follower, Target::Bidder(0), Target::Bidder(1)])
    }

    fn choose<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.random_range(..choices.len())]
    }

    fn duration(&mut self, milliseconds: Range<u64>) -> Duration {
        Duration::from_millis(self.random.random_range(milliseconds))
    }
}

impl Fault {
    fn target(self) -> Option<Target> {
        match self {
            Self::Kill(target, _) | Self::Terminate(target, _) | Self::HandOver(target) => Some(target),
            Self::Freeze(target, _) | Self::FillDisk(target, _) => Some(target),
            Self::ColdStart(_) | Self::PowerOff(_) => None,
        }
    }
}

/// Injects the faults of a round, and returns their number when all have ended.
pub(crate) fn inject(round: &Round, deployment: &Deployment, journal: &Journal) -> Result<u32> {
    let injector = Injector { deployment, journal, leader: deployment.leader() };
    let mut logs = deployment.replicas.iter().map(|host| host.process.follow_log()).collect::<Result<Vec<_>>>()?;
    journal.during_fault(|| {
        std::thread::scope(|scope| {
            scope.spawn(|| journal.report("faults", injector.inject(round.first)));
            let Some((trigger, second)) = round.second else { return Ok(1) };
            match trigger {
                Trigger::Delay(delay) => sleep(delay),
                Trigger::Milestone(milestone) => {
                    if wait_for_line(&mut logs, milestone, || false)? {
                        journal.record("faults", format!("a replica has logged {milestone:?}"));
                    }
                }
            }
            injector.inject(second).map(|()| 2)
        })
    })
}

/// Returns whether a log gets a line with `text` within [`MILESTONE_TIMEOUT`], and before `gives_up`.
fn wait_for_line(logs: &mut [LogReader], text: &str, gives_up: impl Fn() -> bool) -> Result<bool> {
    let started_at = Instant::now();
    while started_at.elapsed() < MILESTONE_TIMEOUT && !gives_up() {
        for log in &mut *logs {
            if log.find(text)? {
                return Ok(true);
            }
        }
        sleep(POLL_INTERVAL);
    }
    Ok(false)
}

struct Injector<'a> {
    deployment: &'a Deployment,
    journal: &'a Journal,
    /// The index of the leader at the start of the round.
    leader: usize,
}

impl Injector<'_> {
    fn inject(&self, fault: Fault) -> Result<()> {
        let host = fault.target().and_then(|target| self.host(target).ok());
        let name = host.map(|host| format!(" on {}", host.process.name)).unwrap_or_default();
        self.journal.record("faults", format!("begin {fault:?}{name}"));
        self.apply(fault).with_context(|| format!("cannot inject {fault:?}"))?;
        self.journal.record("faults", format!("end {fault:?}{name}"));
        Ok(())
    }

    fn apply(&self, fault: Fault) -> Result<()> {
        let postgres =
            || self.deployment.postgres.as_ref().map(|server| server.lock()).context("there is no PostgreSQL");
        match fault {
            Fault::Kill(Target::Postgres, downtime) => {
                let mut server = postgres()?;
                server.stop();
                sleep(downtime);
                server.restart()?;
            }
            Fault::Freeze(Target::Postgres, duration) => {
                let mut server = postgres()?;
                server.freeze()?;
                sleep(duration);
                server.thaw()?;
            }
            Fault::Kill(target, downtime) => {
                let process = self.process(target)?;
                process.kill()?;
                sleep(downtime);
                process.start();
            }
            Fault::ColdStart(downtime) => {
                let processes = || self.deployment.replicas.iter().map(|host| &host.process);
                processes().try_for_each(Process::kill)?;
                sleep(downtime);
                self.process(Target::Leader)?.start();
                sleep(Duration::from_millis(LONG.start));
                processes().for_each(Process::start);
            }
            Fault::Terminate(target, downtime) => {
                let process = self.process(target)?;
                process.stop(Signal::TERM)?;
                let started_at = Instant::now();
                while process.is_stopping() {
                    // A service manager gives a process this long.
                    if started_at.elapsed() > Duration::from_secs(30) {
                        self.journal.record("faults", format!("{} has not stopped in time", process.name));
                        process.signal_all(Signal::KILL)?;
                    }
                    sleep(50 * POLL_INTERVAL);
                }
                sleep(downtime);
                process.start();
            }
            Fault::HandOver(target) => {
                let process = self.process(target)?;
                let mut logs = [process.follow_log()?];
                process.stop(Signal::USR2)?;
                wait_for_line(&mut logs, "handed over", || !process.is_stopping())?;
                process.start();
            }
            Fault::Freeze(target, duration) => {
                let process = self.process(target)?;
                process.signal_all(Signal::STOP)?;
                sleep(duration);
                process.signal_all(Signal::CONT)?;
            }
            Fault::FillDisk(target, duration) => {
                let disk = match target {
                    Target::Volumes => &self.deployment.volumes,
                    Target::Repository => &self.deployment.repository,
                    _ => &self.host(target)?.disk,
                };
                // Deleted files make room, so the disk is shrunk again and again.
                let started_at = Instant::now();
                let mut result = disk.fill();
                while started_at.elapsed() < duration {
                    sleep(10 * POLL_INTERVAL);
                    result = result.or(disk.fill());
                }
                disk.free()?;
                result?;
            }
            Fault::PowerOff(number) => {
                let mut machines = Vec::new();
                for simulator in self.deployment.simulators() {
                    machines.extend(simulator.machines().into_iter().map(|machine| (simulator, machine)));
                }
                if let Some((simulator, machine)) = machines.get(usize::try_from(number)? % machines.len().max(1)) {
                    self.journal.record("faults", format!("cutting the power of {machine:?}"));
                    simulator.destroy(&machine.id)?;
                }
            }
        }
        Ok(())
    }

    fn host(&self, target: Target) -> Result<&Host> {
        let replicas = &self.deployment.replicas;
        let host = match target {
            Target::Leader => replicas.get(self.leader),
            Target::Follower => replicas.get((self.leader + 1) % replicas.len()),
            Target::Bidder(index) => self.deployment.bidders.get(index),
            _ => None,
        };
        host.with_context(|| format!("{target:?} is not a host"))
    }

    fn process(&self, target: Target) -> Result<&Process> {
        match target {
            Target::Atproto => Ok(&self.deployment.atproto),
            Target::LinkRelay => self.deployment.link_relay.as_ref().context("the leader hosts the link relay"),
            _ => Ok(&self.host(target)?.process),
        }
    }
}
