//! Random sequences of migrations, backups, restores and rollbacks under faults. `world::schemas` has the invariant.

use crate::schedule::{Fault, Simulation, random_fault};
use crate::world::schemas::Command;
use crate::world::{Behavior, DriverBug, stateful_policy};
use idunn_promotion::restore::{Purpose, restore_warning, rollback_warning, select_release};
use idunn_promotion::{Operation, Step, Wait};
use idunn_runtime::Digest;
use std::collections::BTreeMap;

const SCHEDULE_COUNT: u64 = 500;
const COMMANDS_PER_SCHEDULE: usize = 12;
const MAX_STEPS_WITH_FAULTS: usize = 80;

/// A path that the schedules must reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Backup,
    RestoreOfEarlierSchema,
    RestoreOfLaterSchema,
    RestoreWithRollback,
    ReleaseNotInstalled,
    RollbackAcrossMigration,
    RestoreOfOfferedSnapshot,
    UndoneMigration,
    UndoneRestore,
}

const EVENT_COUNT: usize = Event::UndoneRestore as usize + 1;

/// An operator who waits for the result of each command.
struct Operator {
    sim: Simulation,
    /// The release in service after each command.
    deployed: Vec<Digest>,
    events: Vec<Event>,
}

impl Operator {
    fn new(seed: u64, bug: DriverBug, trace: bool) -> Self {
        let mut sim = Simulation::new(seed, bug, trace);
        sim.world.snapshots.are_enabled = true;
        sim.world.schemas.are_enabled = true;
        Self { sim, deployed: Vec::new(), events: Vec::new() }
    }

    fn current(&self) -> Digest {
        self.sim.world.state.current_release().unwrap().id
    }

    fn previous(&self) -> Option<Digest> {
        self.deployed.iter().copied().rfind(|release| *release != self.current())
    }

    fn run_schedule(&mut self) -> Result<(), String> {
        for _ in 0..2 {
            self.sim.world.add_release(stateful_policy(), Behavior::Good);
            self.sim.submit(Operation::Deploy);
            self.sim.run_until_idle(|_, _| Fault::None)?;
            self.deployed.push(self.current());
        }
        for _ in 0..COMMANDS_PER_SCHEDULE {
            let snapshot = self.sim.random.below(self.sim.world.schemas.snapshots.len());
            match self.sim.random.below(8) {
                0 => self.backup()?,
                1 | 2 => self.restore(snapshot)?,
                3 => self.restore_with_rollback(snapshot, Event::RestoreWithRollback)?,
                4 | 5 => self.rollback()?,
                _ => self.deploy()?,
            }
        }
        Ok(())
    }

    fn deploy(&mut self) -> Result<(), String> {
        let behaviors = [Behavior::Good, Behavior::Good, Behavior::Supervised, Behavior::ExitsWithLease];
        let behavior = behaviors[self.sim.random.below(behaviors.len())];
        self.sim.world.add_release(stateful_policy(), behavior);
        self.run(Operation::Deploy, Command::default()).map(drop)
    }

    fn backup(&mut self) -> Result<(), String> {
        let has_succeeded = self.run(Operation::Restart, Command { purpose: Purpose::Backup, ..Command::default() })?;
        if has_succeeded {
            self.events.push(Event::Backup);
        }
        Ok(())
    }

    fn restore(&mut self, index: usize) -> Result<(), String> {
        let snapshot = self.sim.world.schemas.snapshots[index].clone();
        let commit = self.sim.world.commit_of(self.current());
        let schema = snapshot.data.schema;
        let warned_commit = restore_warning(snapshot.commit, commit).and(Some(commit));
        let command = Command { purpose: Purpose::Restore, release: None, source: Some(snapshot.data), warned_commit };
        let has_succeeded = self.run(Operation::Restart, command)?;
        if has_succeeded && schema != commit {
            self.events.push(if schema < commit { Event::RestoreOfEarlierSchema } else { Event::RestoreOfLaterSchema });
        }
        Ok(())
    }

    /// Records `event` if the restore changes the schema.
    fn restore_with_rollback(&mut self, index: usize, event: Event) -> Result<(), String> {
        let world = &self.sim.world;
        let snapshot = world.schemas.snapshots[index].clone();
        let Some(commit) = snapshot.commit else { return Ok(()) };
        let changes_schema = snapshot.data.schema != world.schemas.data.schema;
        let release = if world.bug == DriverBug::IgnoresReleaseOfSnapshot {
            self.previous()
        } else {
            select_release(&commit, self.current(), snapshot.release, &self.deployed, |id| world.installed_commit(id))
        };
        if release.is_none() {
            self.events.push(Event::ReleaseNotInstalled);
            return Ok(());
        }
        let command = Command { purpose: Purpose::Restore, release, source: Some(snapshot.data), warned_commit: None };
        let has_succeeded = self.run(Operation::Rollback, command)?;
        if has_succeeded && changes_schema {
            self.events.push(event);
        }
        Ok(())
    }

    fn rollback(&mut self) -> Result<(), String> {
        let world = &self.sim.world;
        let release = self.previous();
        let Some(commit) = release.and_then(|release| world.installed_commit(&release)) else { return Ok(()) };
        let snapshots = world.schemas.snapshots.iter().map(|snapshot| snapshot.commit).enumerate();
        let warning = rollback_warning(world.commit_of(self.current()), commit, snapshots);
        let warns = warning.is_some() && world.bug != DriverBug::RollsBackSilently;
        let command = Command { release, warned_commit: warns.then_some(commit), ..Command::default() };
        let has_succeeded = self.run(Operation::Rollback, command)?;
        if !has_succeeded || self.sim.world.schemas.data.schema == commit {
            return Ok(());
        }
        self.events.push(Event::RollbackAcrossMigration);
        let follows_offer = self.sim.random.one_in(2);
        match warning.and_then(|warning| warning.snapshot) {
            Some(index) if follows_offer => self.restore_with_rollback(index, Event::RestoreOfOfferedSnapshot),
            _ => Ok(()),
        }
    }

    /// Runs a command under faults until the daemon is idle, and returns whether it succeeded.
    fn run(&mut self, kind: Operation, command: Command) -> Result<bool, String> {
        let sim = &mut self.sim;
        let deployed_before = sim.stats.deployed;
        let undone_before = sim.world.schemas.undone_changes;
        let undo_event = if command.source.is_some() { Event::UndoneRestore } else { Event::UndoneMigration };
        sim.log(|_| format!("operator: {command:?}"));
        sim.world.schemas.command = command;
        sim.world.is_converging = false;
        sim.submit(kind);
        for _ in 0..sim.random.below(MAX_STEPS_WITH_FAULTS) {
            match sim.random.below(100) {
                index @ 0..=2 => sim.world.kill(index),
                3 => sim.world.reboot(),
                _ => {}
            }
            let step = sim.step_once(random_fault, true)?;
            if let Step::Wait(Wait { requeue_after: Some(delay), .. }) = step {
                sim.world.advance_clock(delay);
            }
        }
        sim.run_until_idle(|_, _| Fault::None)?;
        if sim.world.schemas.undone_changes > undone_before {
            self.events.push(undo_event);
        }
        self.deployed.push(self.current());
        Ok(self.sim.stats.deployed > deployed_before)
    }
}

#[test]
fn no_schedule_serves_on_another_schema_unless_the_operator_accepted_it() {
    let mut counts: BTreeMap<Event, u32> = BTreeMap::new();
    for seed in 0..SCHEDULE_COUNT {
        let mut operator = Operator::new(seed, DriverBug::None, false);
        if operator.run_schedule().is_err() {
            let mut replay = Operator::new(seed, DriverBug::None, true);
            let error = replay.run_schedule().unwrap_err();
            panic!("{}\nseed {seed}: {error}", replay.sim.trace.unwrap().join("\n"));
        }
        for event in operator.events {
            *counts.entry(event).or_default() += 1;
        }
    }
    println!("{SCHEDULE_COUNT} schedules: {counts:?}");
    let covered = counts.values().filter(|count| **count >= 10).count();
    assert_eq!(covered, EVENT_COUNT, "some paths are rarely covered: {counts:?}");
}

#[test]
fn simulation_detects_a_release_on_another_schema() {
    for bug in [DriverBug::RestoresWithoutMigration, DriverBug::IgnoresReleaseOfSnapshot, DriverBug::RollsBackSilently]
    {
        let error = (0..SCHEDULE_COUNT).find_map(|seed| Operator::new(seed, bug, false).run_schedule().err());
        assert!(error.as_ref().is_some_and(|error| error.contains("serves on schema")), "{bug:?}: {error:?}");
    }
}
