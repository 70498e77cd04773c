//! Injects the faults of a round.

use crate::deployment::{Deployment, Host};
use crate::faults::{Fault, LONG, Round, Target, Trigger};
use crate::journal::{Journal, RECOVERY_TIMEOUT};
use crate::namespace;
use crate::process::{LogReader, Process};
use anyhow::{Context, Result, bail, ensure};
use e2e::strangers::Strangers;
use links::Ticket;
use rustix::process::Signal;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(2);
const TICKET_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A power failure follows the next write, or this time.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// It exceeds the 40 s after which a silent node is not ready, and the grace periods of rented and cloud nodes.
const PAUSE_TIME: Duration = Duration::from_secs(45);
const LOST_LEASE_MESSAGE: &str = "this replica's lease has expired";

/// Returns when all faults of the round have ended.
pub(crate) fn inject(round: &Round, deployment: &Deployment, journal: &Journal) -> Result<()> {
    let injector =
        Injector { deployment, journal, leader: deployment.leader(), has_second_fault: AtomicBool::new(false) };
    let mut logs = injector.follow_replica_logs()?;
    journal.during_fault(|| {
        std::thread::scope(|scope| {
            scope.spawn(|| journal.report("faults", injector.inject(round.first)));
            let Some((trigger, second)) = round.second else { return Ok(()) };
            match trigger {
                Trigger::Delay(delay) => sleep(delay),
                Trigger::Milestone(milestone) => injector.wait_for_line(&mut logs, milestone)?,
            }
            injector.has_second_fault.store(true, Ordering::Relaxed);
            injector.inject(second)
        })
    })
}

/// Freezes all replicas for longer than a node may be silent.
pub(crate) fn pause_replicas(deployment: &Deployment, journal: &Journal) -> Result<()> {
    let signal_replicas =
        |signal: Signal| deployment.replicas.iter().try_for_each(|host| host.process.signal_all(signal));
    journal.during_fault(|| {
        journal.record("faults", "begin the pause of all replicas");
        signal_replicas(Signal::STOP)?;
        sleep(PAUSE_TIME);
        journal.record("faults", "end the pause of all replicas");
        signal_replicas(Signal::CONT)
    })
}

/// Freezes PostgreSQL for longer than a node may be silent.
pub(crate) fn pause_store(deployment: &Deployment, journal: &Journal) -> Result<()> {
    let round = Round { first: Fault::Freeze(Target::Postgres, PAUSE_TIME), second: None };
    inject(&round, deployment, journal)
}

struct Injector<'a> {
    deployment: &'a Deployment,
    journal: &'a Journal,
    /// The index of the leader at the start of the round.
    leader: usize,
    /// Whether the round's second fault has begun.
    has_second_fault: AtomicBool,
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
                let process = self.running_process(target)?;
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
                let process = self.running_process(target)?;
                process.stop(Signal::TERM)?;
                process.wait_for_exit(self.journal)?;
                sleep(downtime);
                process.start();
            }
            Fault::HandOver(target) => {
                let process = self.running_process(target)?;
                let mut log = process.follow_log()?;
                process.stop(Signal::USR2)?;
                self.wait_until("the handover", || {
                    let has_exited = !process.is_stopping();
                    let has_handed_over = log.find("handed over")?;
                    let is_disturbed = self.has_second_fault.load(Ordering::Relaxed);
                    ensure!(has_handed_over || !has_exited || is_disturbed, "the server has exited without a handover");
                    Ok(has_handed_over || has_exited)
                })?;
                process.start();
            }
            Fault::Freeze(target, duration) => {
                let process = self.running_process(target)?;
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
                disk.fill_for(duration)?;
            }
            Fault::PowerOff(number) => self.power_off_machine(usize::try_from(number)?)?,
            Fault::PowerFailure(target, downtime) => self.power_off_host(target, downtime)?,
            Fault::BlockPort(port, duration) => namespace::block_port(port, duration)?,
            Fault::Strangers(duration) => {
                let ticket = self.read_ticket()?;
                let relay_ca_pem = std::fs::read_to_string(self.deployment.directory.join("ingress.crt"))?;
                let _strangers = Strangers::start(&ticket, Some(relay_ca_pem))?;
                sleep(duration);
            }
            Fault::LoseLease(duration) => {
                let mut logs = self.follow_replica_logs()?;
                let mut server = postgres()?;
                server.freeze()?;
                self.wait_for_line(&mut logs, LOST_LEASE_MESSAGE)?;
                sleep(duration);
                server.thaw()?;
            }
        }
        Ok(())
    }

    /// Waits for the round's other fault, if that has stopped all replicas.
    fn read_ticket(&self) -> Result<Ticket> {
        let mut ticket = None;
        self.wait_until("the gateway's ticket", || {
            ticket = self.deployment.read_ticket();
            if ticket.is_none() {
                sleep(TICKET_RETRY_INTERVAL);
            }
            Ok(ticket.is_some())
        })?;
        ticket.context("the gateway has no ticket")
    }

    fn power_off_machine(&self, number: usize) -> Result<()> {
        let mut machines = Vec::new();
        self.wait_until("a running machine", || {
            for simulator in self.deployment.simulators() {
                let running = simulator.machines().into_iter().filter(|machine| machine.is_running);
                machines.extend(running.map(|machine| (simulator, machine)));
            }
            Ok(!machines.is_empty())
        })?;
        let (simulator, machine) = &machines[number % machines.len()];
        self.journal.record("faults", format!("cutting the power of {machine:?}"));
        Ok(simulator.destroy(&machine.id)?)
    }

    fn power_off_host(&self, target: Target, downtime: Duration) -> Result<()> {
        let host = self.host(target)?;
        // A write that lacks its fsync is lost only until the next checkpoint or writeback.
        let writes = self.deployment.ledger.acknowledged_writes();
        let started_at = Instant::now();
        while self.deployment.ledger.acknowledged_writes() == writes && started_at.elapsed() < WRITE_TIMEOUT {
            sleep(POLL_INTERVAL);
        }
        host.process.kill()?;
        for machine in host.simulator.machines() {
            host.simulator.destroy(&machine.id)?;
        }
        host.process.wait_for_exit(self.journal)?;
        host.disk.lose_unsynced_writes()?;
        // Replicas have their volumes on a file server.
        if target == Target::Leader && self.deployment.postgres.is_none() {
            self.deployment.volumes.lose_unsynced_writes()?;
        }
        sleep(downtime);
        host.process.start();
        Ok(())
    }

    fn follow_replica_logs(&self) -> Result<Vec<LogReader>> {
        self.deployment.replicas.iter().map(|host| host.process.follow_log()).collect()
    }

    fn wait_for_line(&self, logs: &mut [LogReader], text: &str) -> Result<()> {
        self.wait_until(&format!("a replica to log {text:?}"), || {
            for log in &mut *logs {
                if log.find(text)? {
                    return Ok(true);
                }
            }
            Ok(false)
        })?;
        self.journal.record("faults", format!("a replica has logged {text:?}"));
        Ok(())
    }

    /// Unlike [`Journal::retry`], this reacts within milliseconds, and times out during a fault.
    fn wait_until(&self, goal: &str, mut is_done: impl FnMut() -> Result<bool>) -> Result<()> {
        let started_at = Instant::now();
        while !is_done()? {
            if started_at.elapsed() > RECOVERY_TIMEOUT || self.journal.failure().is_some() {
                bail!("timed out after {RECOVERY_TIMEOUT:?} waiting for {goal}");
            }
            sleep(POLL_INTERVAL);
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

    /// The round's other fault can keep the process down, and a signal would then have no effect.
    fn running_process(&self, target: Target) -> Result<&Process> {
        let process = self.process(target)?;
        self.wait_until(&format!("the start of {}", process.name), || Ok(process.is_running()))?;
        Ok(process)
    }

    fn process(&self, target: Target) -> Result<&Process> {
        match target {
            Target::Atproto => Ok(&self.deployment.atproto),
            Target::LinkRelay => self.deployment.link_relay.as_ref().context("the leader hosts the link relay"),
            _ => Ok(&self.host(target)?.process),
        }
    }
}
