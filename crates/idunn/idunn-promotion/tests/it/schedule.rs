//! Simulates the daemon's loop around the state machine, with fault injection.

use crate::random::Random;
use crate::world::{DriverBug, Memory, World, record_attempt, stop, terms};
use idunn_promotion::{
    Condition, Effect, Failure, Kind, Outcome, Product, Reading, Request, Rollout, State, Step, Terms, Wait, Writes,
    next,
};
use idunn_runtime::Name;
use std::time::Duration;

/// Counts transaction outcomes, to check the simulation's coverage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Stats {
    pub(super) deployed: u32,
    pub(super) flipped: u32,
    pub(super) failed_before: u32,
    pub(super) failed_after: u32,
    pub(super) restarted: u32,
    pub(super) yielded: u32,
    pub(super) unchanged: u32,
    pub(super) down: u32,
    pub(super) removed: u32,
    /// Restarts of processes that were running but unresponsive.
    pub(super) hung: u32,
    pub(super) steps: u32,
}

impl Stats {
    pub(super) fn add(&mut self, other: Self) {
        self.deployed += other.deployed;
        self.flipped += other.flipped;
        self.failed_before += other.failed_before;
        self.failed_after += other.failed_after;
        self.restarted += other.restarted;
        self.yielded += other.yielded;
        self.unchanged += other.unchanged;
        self.down += other.down;
        self.removed += other.removed;
        self.hung += other.hung;
        self.steps += other.steps;
    }

    fn count(&mut self, old: &State, new: &State) {
        for (old, new) in [(&old.deployment, &new.deployment), (&old.restart, &new.restart)] {
            let Some(tx) = old.as_ref().filter(|_| new.is_none()) else { continue };
            let site = tx.sealed.is_some_and(|sealed| sealed.terms.product == Product::Site);
            let counter = match (&tx.outcome, tx.kind) {
                (Some(Outcome::Unchanged), _) => &mut self.unchanged,
                (Some(Outcome::Admitted), Kind::Down) => &mut self.down,
                (Some(Outcome::Admitted), Kind::Remove) => &mut self.removed,
                (Some(Outcome::Admitted), Kind::Restart) => &mut self.restarted,
                (Some(Outcome::Admitted), _) if site => &mut self.flipped,
                (Some(Outcome::Admitted), _) => &mut self.deployed,
                (Some(Outcome::FailedAfterFencing(Failure::Yielded)), _) => &mut self.yielded,
                (Some(Outcome::FailedAfterFencing(_)), _) => &mut self.failed_after,
                _ => &mut self.failed_before,
            };
            *counter += 1;
        }
    }
}

/// A fault injected into one step of the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    None,
    CrashBefore,
    CrashAfter,
    /// The step has no effect, and the driver reports an error.
    Fails,
    /// The step takes effect, but the driver reports an error.
    FailsAfterApplying,
}

/// One simulation run: the host, the daemon's memory and statistics.
pub(super) struct Run {
    pub(super) world: World,
    pub(super) memory: Memory,
    pub(super) random: Random,
    pub(super) stats: Stats,
    /// The event log, if tracing is enabled.
    pub(super) trace: Option<Vec<String>>,
    commands: u32,
}

impl Run {
    pub(super) fn new(seed: u64, bug: DriverBug, trace: bool) -> Self {
        Self {
            world: World::new(bug),
            memory: Memory::default(),
            random: Random(seed),
            stats: Stats::default(),
            trace: trace.then(Vec::new),
            commands: 0,
        }
    }

    pub(super) fn log(&mut self, event: impl FnOnce(&World) -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(event(&self.world));
        }
    }

    /// Submits an operator command.
    pub(super) fn submit(&mut self, kind: Kind) {
        self.commands += 1;
        let id: Name = format!("up-{}", self.commands).parse().unwrap();
        self.log(|_| format!("operator: {kind:?} {id}"));
        let request = Request { id, kind, by: String::new(), at: self.world.now };
        if let Ok(state) = self.world.store.submit(request, 3) {
            self.world.store = state;
        }
    }

    /// Runs one iteration of the daemon's loop and returns its step.
    pub(super) fn round(
        &mut self,
        fault: impl FnOnce(&mut Self, &Step) -> Fault,
        unreliable: bool,
    ) -> Result<Step, String> {
        self.stats.steps += 1;
        self.world.observe(&mut self.memory, &mut self.random, unreliable)?;
        let step = next(&self.world.store, &self.memory.observed, self.world.now);
        self.log(|world| format!("{:>7} s  {}", world.now.up_millis / 1000, describe(&world.store, &step)));
        let revision = self.world.store.revision;
        let fault = fault(self, &step);
        if fault != Fault::None {
            self.log(|_| format!("           {fault:?}"));
        }
        if !matches!(fault, Fault::CrashBefore | Fault::Fails) {
            match &step {
                // A concurrent write won the compare-and-swap, so this step is discarded.
                Step::Write(state) if self.world.store.revision != revision => {
                    assert_ne!(self.world.store.revision, state.revision - 1);
                }
                Step::Write(state) => {
                    if self.world.store.restart.is_none() && state.restart.is_some() {
                        self.stats.hung += u32::from(self.world.check_restart()?);
                    }
                    self.world.check_abort(state)?;
                    self.stats.count(&self.world.store, state);
                    self.world.store.clone_from(state);
                }
                Step::Do(effect) => self.world.apply(effect, &mut self.memory)?,
                Step::Wait(_) => {}
            }
        }
        match (fault, &step) {
            (Fault::CrashBefore | Fault::CrashAfter, _) => self.memory = Memory::default(),
            (_, Step::Do(effect)) => {
                let error = matches!(fault, Fault::Fails | Fault::FailsAfterApplying).then(String::new);
                record_attempt(&mut self.memory, revision, effect, error, self.world.now);
            }
            _ => {}
        }
        self.world.tick(&mut self.random)?;
        Ok(step)
    }

    /// Runs until the daemon is idle, with faults only from `inject`, and checks the final state.
    pub(super) fn settle(&mut self, mut inject: impl FnMut(&mut Self, &Step) -> Fault) -> Result<(), String> {
        self.log(|_| "settling".to_owned());
        self.world.settling = true;
        self.world.stop = None;
        self.world.brake = stop(Reading::Absent);
        let (mut busy, mut resynced) = (0, false);
        for _ in 0..3000 {
            match self.round(&mut inject, false)? {
                Step::Wait(Wait { wake: None, .. }) if resynced => return self.world.check_converged(),
                // Simulate the daemon's periodic resync.
                Step::Wait(Wait { wake: None, .. }) => {
                    resynced = true;
                    self.world.advance_clock(Duration::from_secs(60));
                }
                Step::Wait(Wait { wake: Some(wake), .. }) => {
                    busy = 0;
                    self.world.advance_clock(wake.max(Duration::from_millis(1)));
                }
                Step::Write(_) => busy = 0,
                Step::Do(_) => busy += 1,
            }
            if busy > 12 {
                return Err("the daemon is busy though nothing changes".to_owned());
            }
            self.simulate_operator();
        }
        Err("the simulation did not converge".to_owned())
    }

    /// Runs without faults until `condition` holds.
    pub(super) fn until(&mut self, condition: impl Fn(&World) -> bool) {
        for _ in 0..300 {
            if condition(&self.world) {
                return;
            }
            if let Step::Wait(Wait { wake: Some(wake), .. }) = self.round(|_, _| Fault::None, false).unwrap() {
                self.world.advance_clock(wake);
            }
        }
        panic!("the condition was never met: {:?}", self.world.store);
    }

    fn simulate_operator(&mut self) {
        let required = self.world.store.incidents.iter().find_map(|incident| match &incident.condition {
            Condition::OperatorRequired(id) => Some(id.clone()),
            Condition::ContinuityExhausted | Condition::Unresponsive => None,
        });
        let Some(id) = required else { return };
        if let Ok(state) = self.world.store.expire(&id, "", Writes::Accept, self.world.now) {
            self.log(|_| "operator: expire".to_owned());
            self.world.store = state;
        } else {
            // Only an operator may kill a hung restart candidate, because it could just be slow to start.
            self.world.kill_hung_processes();
        }
    }
}

/// Runs the random schedule for `seed`.
pub(super) fn random(seed: u64, bug: DriverBug, trace: bool) -> (Result<Stats, String>, Vec<String>) {
    let mut run = Run::new(seed, bug, trace);
    let result = chaos(&mut run).and_then(|()| run.settle(|_, _| Fault::None)).map(|()| run.stats);
    (result, run.trace.unwrap_or_default())
}

fn chaos(run: &mut Run) -> Result<(), String> {
    let terms = random_terms(&mut run.random);
    let rounds = 24 + run.random.below(40);
    for round in 0..rounds {
        if round == 0 || run.random.one_in(24) {
            let changed = if run.random.one_in(8) { random_terms(&mut run.random) } else { terms };
            // Without a new release, the previous one is deployed again.
            if round == 0 || !run.random.one_in(6) {
                run.world.add_random_release(&mut run.random, changed);
            }
            let kind = match run.random.below(12) {
                0 | 1 => Kind::Rollback,
                2 | 3 => Kind::Down,
                4 => Kind::Remove,
                5 => Kind::Redeploy,
                6 => Kind::Restart,
                _ => Kind::Deploy,
            };
            run.submit(kind);
        }
        if run.random.one_in(12) {
            disturb(run);
        }
        let step = run.round(random_fault, true)?;
        if let Step::Wait(Wait { wake, .. }) = step {
            let wake = wake.unwrap_or(Duration::from_secs(1));
            run.world.advance_clock(if run.random.one_in(4) { wake / 3 } else { wake });
        }
    }
    Ok(())
}

fn random_fault(run: &mut Run, step: &Step) -> Fault {
    if matches!(step, Step::Wait(_)) {
        return Fault::None;
    }
    let effect = matches!(step, Step::Do(_));
    match run.random.below(64) {
        0 => Fault::CrashBefore,
        1 => Fault::CrashAfter,
        2 | 3 if effect => Fault::Fails,
        4 | 5 if effect => Fault::FailsAfterApplying,
        6 => {
            cancel_or_expire(run);
            Fault::None
        }
        _ => Fault::None,
    }
}

/// Cancels or expires the transaction in progress.
fn cancel_or_expire(run: &mut Run) {
    let Some(id) = run.world.candidate().map(|tx| tx.id.clone()) else { return };
    let writes = if run.random.one_in(2) { Writes::Accept } else { Writes::Refuse };
    let (state, now) = (&run.world.store, run.world.now);
    if let Ok(state) = state.cancel(&id, "", now).or_else(|_| state.expire(&id, "", writes, now)) {
        run.log(|_| format!("operator: cancel {id}"));
        run.world.store = state;
    }
}

fn disturb(run: &mut Run) {
    let event = run.random.below(15);
    run.log(|_| format!("disturbance {event}"));
    match event {
        0..=4 => {
            let index = run.random.below(3);
            run.world.kill(index);
        }
        5 => run.world.reboot(),
        6 => run.world.now.unix_millis = run.random.next() >> 20,
        7 => run.world.stop = Some(stop(Reading::Engaged { by: String::new(), reason: String::new() })),
        8 => run.world.stop = Some(stop(Reading::Unreadable(String::new()))),
        9 => run.world.brake = stop(Reading::Unreadable(String::new())),
        10 => run.world.advance_clock(Duration::from_secs(400)),
        11 => run.world.stall(),
        12 | 13 => {
            let index = run.random.below(2);
            run.world.hang(index);
        }
        _ => {
            run.world.stop = None;
            run.world.brake = stop(Reading::Clear);
        }
    }
}

fn random_terms(random: &mut Random) -> Terms {
    let rollouts = [Rollout::Fenced, Rollout::Fenced, Rollout::Overlap, Rollout::StopFirst];
    Terms {
        product: if random.one_in(6) { Product::Site } else { Product::Service },
        routed: !random.one_in(6),
        leased: !random.one_in(4),
        rollout: rollouts[random.below(rollouts.len())],
        slots: if random.one_in(3) { 3 } else { 2 },
        ..terms()
    }
}

/// Formats a step for the trace.
fn describe(old: &State, step: &Step) -> String {
    match step {
        Step::Write(new) => {
            let phase = |state: &State| {
                let transactions = state.transactions().map(|tx| format!("{} {:?} {}", tx.id, tx.phase, tx.attempt));
                transactions.collect::<Vec<_>>().join(", ")
            };
            format!("write [{}] -> [{}], holder {:?}", phase(old), phase(new), new.lease.holder)
        }
        Step::Do(Effect::Publish(_)) => "do Publish".to_owned(),
        Step::Do(effect) => format!("do {effect:?}"),
        Step::Wait(wait) => format!("wait {:?} on {:?}", wait.wake, wait.on),
    }
}
