//! One schedule: the daemon's loop around the pure core, and everything that can happen to it.

use crate::random::Random;
use crate::world::{Broken, Memory, World, report, stop, terms};
use idunn_promotion::{
    Condition, Effect, Failure, Kind, Outcome, Product, Reading, Request, Rollout, State, Step, Terms, Wait, Writes,
    next,
};
use idunn_runtime::Name;
use std::time::Duration;

/// How transactions ended, to see that a simulation comes everywhere.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Tally {
    pub(super) deployed: u32,
    pub(super) flipped: u32,
    pub(super) failed_before: u32,
    pub(super) failed_after: u32,
    pub(super) restarted: u32,
    pub(super) yielded: u32,
    pub(super) unchanged: u32,
    pub(super) down: u32,
    pub(super) removed: u32,
    /// Restarts of what still ran.
    pub(super) hung: u32,
    pub(super) steps: u32,
}

impl Tally {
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

/// What befalls the daemon at one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mishap {
    Nothing,
    CrashBefore,
    CrashAfter,
    /// The step is not done, and the driver says so.
    Fails,
    /// The step is done, but the driver says that it failed.
    SeemsToFail,
}

/// A world, the daemon in it, and what has happened so far.
pub(super) struct Run {
    pub(super) world: World,
    pub(super) memory: Memory,
    pub(super) random: Random,
    pub(super) tally: Tally,
    /// What happened, if anybody wants to know.
    pub(super) trace: Option<Vec<String>>,
    commands: u32,
}

impl Run {
    pub(super) fn new(seed: u64, broken: Broken, trace: bool) -> Self {
        Self {
            world: World::new(broken),
            memory: Memory::default(),
            random: Random(seed),
            tally: Tally::default(),
            trace: trace.then(Vec::new),
            commands: 0,
        }
    }

    pub(super) fn note(&mut self, what: impl FnOnce(&World) -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(what(&self.world));
        }
    }

    /// An operator asks for something.
    pub(super) fn submit(&mut self, kind: Kind) {
        self.commands += 1;
        let id: Name = format!("up-{}", self.commands).parse().unwrap();
        self.note(|_| format!("operator: {kind:?} {id}"));
        let request = Request { id, kind, by: String::new(), at: self.world.now };
        if let Ok(state) = self.world.store.submit(request, 3) {
            self.world.store = state;
        }
    }

    /// One round of the daemon's loop. Answers what it decided.
    pub(super) fn round(
        &mut self,
        mishap: impl FnOnce(&mut Self, &Step) -> Mishap,
        messy: bool,
    ) -> Result<Step, String> {
        self.tally.steps += 1;
        self.world.observe(&mut self.memory, &mut self.random, messy)?;
        let step = next(&self.world.store, &self.memory.observed, self.world.now);
        self.note(|world| format!("{:>7} s  {}", world.now.up_millis / 1000, describe(&world.store, &step)));
        let revision = self.world.store.revision;
        let mishap = mishap(self, &step);
        if mishap != Mishap::Nothing {
            self.note(|_| format!("           {mishap:?}"));
        }
        if !matches!(mishap, Mishap::CrashBefore | Mishap::Fails) {
            match &step {
                // Somebody else was faster: the decision is void.
                Step::Write(state) if self.world.store.revision != revision => {
                    assert_ne!(self.world.store.revision, state.revision - 1);
                }
                Step::Write(state) => {
                    if self.world.store.restart.is_none() && state.restart.is_some() {
                        self.tally.hung += u32::from(self.world.check_restart()?);
                    }
                    self.world.check_return(state)?;
                    self.tally.count(&self.world.store, state);
                    self.world.store.clone_from(state);
                }
                Step::Do(effect) => self.world.apply(effect, &mut self.memory)?,
                Step::Wait(_) => {}
            }
        }
        match (mishap, &step) {
            (Mishap::CrashBefore | Mishap::CrashAfter, _) => self.memory = Memory::default(),
            (_, Step::Do(effect)) => {
                let error = matches!(mishap, Mishap::Fails | Mishap::SeemsToFail).then(String::new);
                report(&mut self.memory, revision, effect, error, self.world.now);
            }
            _ => {}
        }
        self.world.tick(&mut self.random)?;
        Ok(step)
    }

    /// Everything has to come to an end and to be in order, if not much else befalls the daemon.
    pub(super) fn settle(&mut self, mut befalls: impl FnMut(&mut Self, &Step) -> Mishap) -> Result<(), String> {
        self.note(|_| "calm".to_owned());
        self.world.calm = true;
        self.world.stop = None;
        self.world.brake = stop(Reading::Absent);
        let (mut busy, mut looked) = (0, false);
        for _ in 0..3000 {
            match self.round(&mut befalls, false)? {
                Step::Wait(Wait { wake: None, .. }) if looked => return self.world.check_rest(),
                // Once in a while the daemon looks though nothing happened.
                Step::Wait(Wait { wake: None, .. }) => {
                    looked = true;
                    self.world.pass(Duration::from_secs(60));
                }
                Step::Wait(Wait { wake: Some(wake), .. }) => {
                    busy = 0;
                    self.world.pass(wake.max(Duration::from_millis(1)));
                }
                Step::Write(_) => busy = 0,
                Step::Do(_) => busy += 1,
            }
            if busy > 12 {
                return Err("the daemon is busy though nothing changes".to_owned());
            }
            self.decide_what_only_an_operator_can();
        }
        Err("it does not come to rest".to_owned())
    }

    /// Goes on until something is so. Nothing bad happens.
    pub(super) fn until(&mut self, so: impl Fn(&World) -> bool) {
        for _ in 0..300 {
            if so(&self.world) {
                return;
            }
            if let Step::Wait(Wait { wake: Some(wake), .. }) = self.round(|_, _| Mishap::Nothing, false).unwrap() {
                self.world.pass(wake);
            }
        }
        panic!("it does not come to that: {:?}", self.world.store);
    }

    fn decide_what_only_an_operator_can(&mut self) {
        let required = self.world.store.incidents.iter().find_map(|incident| match &incident.condition {
            Condition::OperatorRequired(id) => Some(id.clone()),
            Condition::ContinuityExhausted | Condition::Unresponsive => None,
        });
        let Some(id) = required else { return };
        if let Ok(state) = self.world.store.expire(&id, "", Writes::Accept, self.world.now) {
            self.note(|_| "operator: expire".to_owned());
            self.world.store = state;
        } else {
            // Nobody but a person ends the only process that there is, which may just take long to begin.
            self.world.end_what_hangs();
        }
    }
}

/// A schedule that is all chance.
pub(super) fn random(seed: u64, broken: Broken, trace: bool) -> (Result<Tally, String>, Vec<String>) {
    let mut run = Run::new(seed, broken, trace);
    let result = chaos(&mut run).and_then(|()| run.settle(|_, _| Mishap::Nothing)).map(|()| run.tally);
    (result, run.trace.unwrap_or_default())
}

fn chaos(run: &mut Run) -> Result<(), String> {
    let terms = any_terms(&mut run.random);
    let rounds = 24 + run.random.below(40);
    for round in 0..rounds {
        if round == 0 || run.random.one_in(24) {
            let changed = if run.random.one_in(8) { any_terms(&mut run.random) } else { terms };
            // Without a new one, the last is deployed again.
            if round == 0 || !run.random.one_in(6) {
                run.world.offer_any(&mut run.random, changed);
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
        let step = run.round(mishap, true)?;
        if let Step::Wait(Wait { wake, .. }) = step {
            let wake = wake.unwrap_or(Duration::from_secs(1));
            run.world.pass(if run.random.one_in(4) { wake / 3 } else { wake });
        }
    }
    Ok(())
}

fn mishap(run: &mut Run, step: &Step) -> Mishap {
    if matches!(step, Step::Wait(_)) {
        return Mishap::Nothing;
    }
    let effect = matches!(step, Step::Do(_));
    match run.random.below(64) {
        0 => Mishap::CrashBefore,
        1 => Mishap::CrashAfter,
        2 | 3 if effect => Mishap::Fails,
        4 | 5 if effect => Mishap::SeemsToFail,
        6 => {
            order(run);
            Mishap::Nothing
        }
        _ => Mishap::Nothing,
    }
}

/// An operator gives up whatever is under way.
fn order(run: &mut Run) {
    let Some(id) = run.world.candidate().map(|tx| tx.id.clone()) else { return };
    let writes = if run.random.one_in(2) { Writes::Accept } else { Writes::Refuse };
    let (state, now) = (&run.world.store, run.world.now);
    if let Ok(state) = state.cancel(&id, "", now).or_else(|_| state.expire(&id, "", writes, now)) {
        run.note(|_| format!("operator: away with {id}"));
        run.world.store = state;
    }
}

fn disturb(run: &mut Run) {
    let what = run.random.below(15);
    run.note(|_| format!("disturbance {what}"));
    match what {
        0..=4 => {
            let which = run.random.below(3);
            run.world.kill(which);
        }
        5 => run.world.reboot(),
        6 => run.world.now.unix_millis = run.random.next() >> 20,
        7 => run.world.stop = Some(stop(Reading::Engaged { by: String::new(), reason: String::new() })),
        8 => run.world.stop = Some(stop(Reading::Unreadable(String::new()))),
        9 => run.world.brake = stop(Reading::Unreadable(String::new())),
        10 => run.world.pass(Duration::from_secs(400)),
        11 => run.world.be_slow(),
        12 | 13 => {
            let which = run.random.below(2);
            run.world.hang(which);
        }
        _ => {
            run.world.stop = None;
            run.world.brake = stop(Reading::Clear);
        }
    }
}

fn any_terms(random: &mut Random) -> Terms {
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

/// A step in one line.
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
