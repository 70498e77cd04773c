//! Simulates the daemon's loop around the state machine, with fault injection.
//!
//! Each iteration observes the simulated host (`World`), asks the deployment state machine for the next step and
//! executes it. A *schedule* is a sequence of operator commands and faults generated from a seed. A *brake* is an
//! operator's switch that pauses deployments or restarts.

use crate::random::Random;
use crate::world::{DaemonMemory, DriverBug, World, operator_brake, record_attempt, stateful_policy};
use idunn_promotion::handover::{Action, Decision, decide};
use idunn_promotion::{
    BrakeState, Condition, Effect, Failure, Operation, Outcome, Request, Rollout, RolloutPolicy, Step, TargetState,
    TargetType, Wait, Writes, next,
};
use idunn_runtime::Name;
use std::time::Duration;

const MAX_QUEUED_COMMANDS: usize = 3;
const MAX_STEPS_TO_CONVERGE: usize = 3000;
/// More effects than this without a state change or a wait count as a busy loop.
const MAX_CONSECUTIVE_EFFECTS: u32 = 12;

/// Counts the outcomes of transactions (commands and automatic restarts), to check the simulation's coverage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Stats {
    pub(super) deployed: u32,
    pub(super) sites_deployed: u32,
    /// Failures before fencing, the point at which the old process must stop writing.
    pub(super) failed_before_fencing: u32,
    pub(super) failed_after_fencing: u32,
    pub(super) restarted: u32,
    /// Restarts that a deployment replaced.
    pub(super) superseded: u32,
    pub(super) unchanged: u32,
    pub(super) down: u32,
    pub(super) removed: u32,
    /// Restarts of processes that were running but unresponsive.
    pub(super) hung: u32,
    /// Restores that discarded the writes of a failed candidate.
    pub(super) undone: u32,
    pub(super) steps: u32,
}

impl Stats {
    pub(super) fn add(&mut self, other: Self) {
        self.deployed += other.deployed;
        self.sites_deployed += other.sites_deployed;
        self.failed_before_fencing += other.failed_before_fencing;
        self.failed_after_fencing += other.failed_after_fencing;
        self.restarted += other.restarted;
        self.superseded += other.superseded;
        self.unchanged += other.unchanged;
        self.down += other.down;
        self.removed += other.removed;
        self.hung += other.hung;
        self.undone += other.undone;
        self.steps += other.steps;
    }

    /// Counts the transactions that finished between the two states.
    fn record_outcomes(&mut self, old: &TargetState, new: &TargetState) {
        for (old, new) in [(&old.deployment, &new.deployment), (&old.restart, &new.restart)] {
            let Some(tx) = old.as_ref().filter(|_| new.is_none()) else { continue };
            let is_static_site = tx.release.is_some_and(|release| release.is_site());
            let counter = match (&tx.outcome, tx.kind) {
                (Some(Outcome::Unchanged), _) => &mut self.unchanged,
                (Some(Outcome::Succeeded), Operation::Down) => &mut self.down,
                (Some(Outcome::Succeeded), Operation::Remove) => &mut self.removed,
                (Some(Outcome::Succeeded), Operation::Restart) => &mut self.restarted,
                (Some(Outcome::Succeeded), _) if is_static_site => &mut self.sites_deployed,
                (Some(Outcome::Succeeded), _) => &mut self.deployed,
                (Some(Outcome::FailedAfterFencing(Failure::Superseded)), _) => &mut self.superseded,
                (Some(Outcome::FailedAfterFencing(_)), _) => &mut self.failed_after_fencing,
                _ => &mut self.failed_before_fencing,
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
    /// The step has no effect, and the host reports an error.
    Fails,
    /// The step takes effect, but the host reports an error.
    FailsAfterApplying,
}

/// One simulation run: the host, the daemon's memory and statistics.
pub(super) struct Simulation {
    pub(super) world: World,
    pub(super) memory: DaemonMemory,
    pub(super) random: Random,
    pub(super) stats: Stats,
    /// The event log, if tracing is enabled.
    pub(super) trace: Option<Vec<String>>,
    submitted_commands: u32,
}

impl Simulation {
    pub(super) fn new(seed: u64, bug: DriverBug, trace: bool) -> Self {
        Self {
            world: World::new(bug),
            memory: DaemonMemory::default(),
            random: Random(seed),
            stats: Stats::default(),
            trace: trace.then(Vec::new),
            submitted_commands: 0,
        }
    }

    pub(super) fn log(&mut self, event: impl FnOnce(&World) -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(event(&self.world));
        }
    }

    /// Submits an operator command.
    pub(super) fn submit(&mut self, kind: Operation) {
        self.submitted_commands += 1;
        let id: Name = format!("up-{}", self.submitted_commands).parse().unwrap();
        self.log(|_| format!("operator: {kind:?} {id}"));
        let request = Request { id, kind, requested_by: String::new(), at: self.world.now };
        if let Ok(state) = self.world.state.submit(request, MAX_QUEUED_COMMANDS) {
            self.world.state = state;
        }
    }

    /// Runs one iteration of the daemon's loop and returns its step. `fault` chooses a fault for that step. If
    /// `unreliable` is set, observations may be lost or stale.
    pub(super) fn step_once(
        &mut self,
        fault: impl FnOnce(&mut Self, &Step) -> Fault,
        unreliable: bool,
    ) -> Result<Step, String> {
        self.stats.steps += 1;
        self.world.observe(&mut self.memory, &mut self.random, unreliable)?;
        let (state, observed, now) = (&self.world.state, &self.memory.observed, self.world.now);
        let decision = match self.world.snapshots.are_enabled {
            true => decide(state, observed, &self.memory.handover, now),
            false => Decision::Step(next(state, observed, now)),
        };
        let step = match decision {
            Decision::Step(step) => step,
            Decision::Act(action) => return self.act(action, fault),
        };
        self.log(|world| format!("{:>7} s  {}", world.now.up_millis / 1000, describe(&world.state, &step)));
        let revision = self.world.state.revision;
        let fault = fault(self, &step);
        if fault != Fault::None {
            self.log(|_| format!("           {fault:?}"));
        }
        if !matches!(fault, Fault::CrashBefore | Fault::Fails) {
            match &step {
                // A concurrent write won the compare-and-swap, so this step is discarded.
                Step::Write(state) if self.world.state.revision != revision => {
                    assert_ne!(self.world.state.revision, state.revision - 1);
                }
                Step::Write(state) => {
                    if self.world.state.restart.is_none() && state.restart.is_some() {
                        self.stats.hung += u32::from(self.world.check_restart()?);
                    }
                    self.world.check_abort(state)?;
                    self.stats.record_outcomes(&self.world.state, state);
                    self.world.state.clone_from(state);
                }
                Step::Do(effect) => self.world.apply(effect, &mut self.memory)?,
                Step::Wait(_) => {}
            }
        }
        match (fault, &step) {
            (Fault::CrashBefore | Fault::CrashAfter, _) => self.memory = DaemonMemory::default(),
            (_, Step::Do(effect)) => {
                let error = matches!(fault, Fault::Fails | Fault::FailsAfterApplying).then(String::new);
                record_attempt(&mut self.memory, revision, effect, error, self.world.now);
            }
            _ => {}
        }
        self.world.tick(&mut self.random)?;
        Ok(step)
    }

    /// Performs an action on the snapshots. For choosing a fault and for the caller, it counts as an effect.
    fn act(&mut self, action: Action, fault: impl FnOnce(&mut Self, &Step) -> Fault) -> Result<Step, String> {
        let deployment = self.world.state.deployment.as_ref().map(|tx| (tx.instance, tx.id.clone()));
        let step = Step::Do(Effect::Publish(Vec::new()));
        let fault = fault(self, &step);
        self.log(|world| format!("{:>7} s  {action:?}, fault {fault:?}", world.now.up_millis / 1000));
        if !matches!(fault, Fault::CrashBefore | Fault::Fails) {
            self.world.act(action, deployment, &mut self.memory)?;
        }
        if matches!(fault, Fault::CrashBefore | Fault::CrashAfter) {
            self.memory = DaemonMemory::default();
        }
        self.stats.undone = self.world.snapshots.restores;
        self.world.tick(&mut self.random).map(|()| step)
    }

    /// Runs one iteration without faults and returns its step.
    pub(super) fn step(&mut self) -> Step {
        self.step_once(|_, _| Fault::None, false).unwrap()
    }

    /// Runs without faults until the daemon is idle, and asserts that the host matches the stored state.
    pub(super) fn converge(&mut self) {
        self.run_until_idle(|_, _| Fault::None).unwrap();
    }

    /// Runs until the daemon is idle, with faults only from `inject`, and checks the final state.
    pub(super) fn run_until_idle(&mut self, mut inject: impl FnMut(&mut Self, &Step) -> Fault) -> Result<(), String> {
        self.log(|_| "settling".to_owned());
        self.world.is_converging = true;
        self.world.deployment_brake = None;
        self.world.lifecycle_brake = operator_brake(BrakeState::Absent);
        let (mut consecutive_effects, mut resynced) = (0, false);
        for _ in 0..MAX_STEPS_TO_CONVERGE {
            match self.step_once(&mut inject, false)? {
                Step::Wait(Wait { requeue_after: None, .. }) if resynced => return self.world.check_converged(),
                // Simulate the daemon's periodic resync.
                Step::Wait(Wait { requeue_after: None, .. }) => {
                    resynced = true;
                    self.world.advance_clock(Duration::from_secs(60));
                }
                Step::Wait(Wait { requeue_after: Some(delay), .. }) => {
                    consecutive_effects = 0;
                    self.world.advance_clock(delay.max(Duration::from_millis(1)));
                }
                Step::Write(_) => consecutive_effects = 0,
                Step::Do(_) => consecutive_effects += 1,
            }
            if consecutive_effects > MAX_CONSECUTIVE_EFFECTS {
                return Err("the daemon is busy though nothing changes".to_owned());
            }
            self.simulate_operator();
        }
        Err("the simulation did not converge".to_owned())
    }

    /// Runs without faults until `condition` holds.
    pub(super) fn run_until(&mut self, condition: impl Fn(&World) -> bool) {
        for _ in 0..300 {
            if condition(&self.world) {
                return;
            }
            if let Step::Wait(Wait { requeue_after: Some(delay), .. }) = self.step() {
                self.world.advance_clock(delay);
            }
        }
        panic!("the condition was never met: {:?}", self.world.state);
    }

    /// Acts as the operator when an incident reports a stuck transaction, by forcing it to abort.
    fn simulate_operator(&mut self) {
        let stuck_transaction = self.world.state.incidents.iter().find_map(|incident| match &incident.condition {
            Condition::OperatorRequired(id) => Some(id.clone()),
            &Condition::CrashLoop | Condition::Unresponsive => None,
        });
        let Some(id) = stuck_transaction else { return };
        if let Ok(state) = self.world.state.expire(&id, "", Writes::Accept, self.world.now) {
            self.log(|_| "operator: expire".to_owned());
            self.world.accept_writes();
            self.world.state = state;
        } else {
            // Only an operator may kill a hung process that a restart has just started, because it could just be slow
            // to start.
            self.world.kill_hung_processes();
        }
    }
}

/// Runs the random schedule for `seed`.
pub(super) fn run_random_schedule(seed: u64, bug: DriverBug, trace: bool) -> (Result<Stats, String>, Vec<String>) {
    let mut sim = Simulation::new(seed, bug, trace);
    sim.world.snapshots.are_enabled = seed % 2 == 1;
    let result =
        run_random_operations(&mut sim).and_then(|()| sim.run_until_idle(|_, _| Fault::None)).map(|()| sim.stats);
    (result, sim.trace.unwrap_or_default())
}

fn run_random_operations(sim: &mut Simulation) -> Result<(), String> {
    let policy = random_policy(&mut sim.random);
    let rounds = 24 + sim.random.below(40);
    for round in 0..rounds {
        if round == 0 || sim.random.one_in(24) {
            let release_policy = if sim.random.one_in(8) { random_policy(&mut sim.random) } else { policy };
            // Without a new release, the previous one is deployed again.
            if round == 0 || !sim.random.one_in(6) {
                sim.world.add_random_release(&mut sim.random, release_policy);
            }
            let kind = match sim.random.below(12) {
                0 | 1 => Operation::Rollback,
                2 | 3 => Operation::Down,
                4 => Operation::Remove,
                5 => Operation::Redeploy,
                6 => Operation::Restart,
                _ => Operation::Deploy,
            };
            sim.submit(kind);
        }
        if sim.random.one_in(12) {
            inject_host_fault(sim);
        }
        let step = sim.step_once(random_fault, true)?;
        if let Step::Wait(Wait { requeue_after: delay, .. }) = step {
            let delay = delay.unwrap_or(Duration::from_secs(1));
            sim.world.advance_clock(if sim.random.one_in(4) { delay / 3 } else { delay });
        }
    }
    Ok(())
}

pub(super) fn random_fault(sim: &mut Simulation, step: &Step) -> Fault {
    if matches!(step, Step::Wait(_)) {
        return Fault::None;
    }
    let is_effect = matches!(step, Step::Do(_));
    match sim.random.below(64) {
        0 => Fault::CrashBefore,
        1 => Fault::CrashAfter,
        2 | 3 if is_effect => Fault::Fails,
        4 | 5 if is_effect => Fault::FailsAfterApplying,
        6 => {
            cancel_or_expire(sim);
            Fault::None
        }
        _ => Fault::None,
    }
}

/// Cancels the transaction in progress or, if it is too late for that, forces it to abort with `expire`.
fn cancel_or_expire(sim: &mut Simulation) {
    let Some(id) = sim.world.active_transaction().map(|tx| tx.id.clone()) else { return };
    let writes = if sim.random.one_in(2) { Writes::Accept } else { Writes::Refuse };
    let (state, now) = (&sim.world.state, sim.world.now);
    if let Ok(state) = state.cancel(&id, "", now).or_else(|_| state.expire(&id, "", writes, now)) {
        sim.log(|_| format!("operator: cancel {id}"));
        if writes == Writes::Accept {
            sim.world.accept_writes();
        }
        sim.world.state = state;
    }
}

fn inject_host_fault(sim: &mut Simulation) {
    let event = sim.random.below(15);
    sim.log(|_| format!("host fault {event}"));
    match event {
        0..=4 => {
            let index = sim.random.below(3);
            sim.world.kill(index);
        }
        5 => sim.world.reboot(),
        // The wall clock jumps.
        6 => sim.world.now.unix_millis = sim.random.next() >> 20,
        7 => {
            sim.world.deployment_brake =
                Some(operator_brake(BrakeState::Engaged { by: String::new(), reason: String::new() }))
        }
        8 => sim.world.deployment_brake = Some(operator_brake(BrakeState::Unreadable(String::new()))),
        9 => sim.world.lifecycle_brake = operator_brake(BrakeState::Unreadable(String::new())),
        10 => sim.world.advance_clock(Duration::from_secs(400)),
        11 => sim.world.stall_probes(),
        12 | 13 => {
            let index = sim.random.below(2);
            sim.world.hang(index);
        }
        _ => {
            sim.world.deployment_brake = None;
            sim.world.lifecycle_brake = operator_brake(BrakeState::Clear);
        }
    }
}

/// Chooses whether the service is behind the proxy (`routed`), whether it needs exclusive write access to its data
/// (`leased`), and how many ports its processes can use (`slots`).
fn random_policy(random: &mut Random) -> RolloutPolicy {
    let rollouts = [Rollout::Fenced, Rollout::Fenced, Rollout::Overlap, Rollout::StopFirst];
    RolloutPolicy {
        target_type: if random.one_in(6) { TargetType::Site } else { TargetType::Service },
        has_route: !random.one_in(6),
        needs_lease: !random.one_in(4),
        strategy: rollouts[random.below(rollouts.len())],
        port_count: if random.one_in(3) { 3 } else { 2 },
        ..stateful_policy()
    }
}

/// Formats a step for the trace.
fn describe(old: &TargetState, step: &Step) -> String {
    match step {
        Step::Write(new) => {
            let phase = |state: &TargetState| {
                let transactions = state.transactions().map(|tx| format!("{} {:?} {}", tx.id, tx.phase, tx.attempt));
                transactions.collect::<Vec<_>>().join(", ")
            };
            format!("write [{}] -> [{}], holder {:?}", phase(old), phase(new), new.lease.holder)
        }
        Step::Do(Effect::Publish(_)) => "do Publish".to_owned(),
        Step::Do(effect) => format!("do {effect:?}"),
        Step::Wait(wait) => format!("wait {:?} on {:?}", wait.requeue_after, wait.reasons),
    }
}
