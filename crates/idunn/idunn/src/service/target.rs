//! One target's own thread: it looks, asks the pure core for the next step, does that one, and looks again.

use super::act::Done;
use super::handover::Awaited;
use super::host::{Cause, Host, now};
use super::live::Live;
use super::observe::{Look, remember};
use super::schedule::Schedule;
use super::signal::Signal;
use crate::store::Past;
use idunn_promotion::{
    Answer, Effect, Note, Observed, Outcome, Preflight, Progress, Seen, State, Step, Time, Tried, next,
};
use idunn_runtime::Name;
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::sync::{Arc, atomic::Ordering};
use std::time::{Duration, Instant};

/// After something could not be seen, it is looked at again soon, then less and less often.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// What cannot be seen for so long is told; before, a process may just be ending.
const NEWS: Duration = Duration::from_millis(100);

/// Between looks at a build that goes on.
const BUILD_PAUSE: Duration = Duration::from_millis(100);

/// Bounds of the polling interval during a handover, which grows with the time already waited.
const SHORTEST_POLL: Duration = Duration::from_millis(10);
const LONGEST_POLL: Duration = Duration::from_millis(200);

/// What is tried for the so many-th time rests longest.
const MANY_TIMES: u32 = 16;

/// A target, and what is known of it beside its durable state.
pub(super) struct Target {
    host: Arc<Host>,
    name: Name,
    signal: Arc<Signal>,
    live: Live,
    tried: Vec<Seen<Tried>>,
    answers: Vec<Seen<Answer>>,
    preflights: Vec<Seen<Preflight>>,
    /// What takes long is done beside the rest, one thing at a time.
    beside: Option<Beside>,
    schedule: Schedule,
    pause: Duration,
}

/// Something that is done beside the rest, for the so many-th time.
struct Beside {
    effect: Effect,
    times: u32,
    result: Receiver<Result<(), String>>,
}

impl Target {
    pub(super) fn new(host: Arc<Host>, name: Name, signal: Arc<Signal>) -> Self {
        let live = Live::new(host.options.paths.live(&name));
        let (tried, answers, preflights) = (Vec::new(), Vec::new(), Vec::new());
        Self {
            host,
            name,
            signal,
            live,
            tried,
            answers,
            preflights,
            beside: None,
            schedule: Schedule::default(),
            pause: FIRST_PAUSE,
        }
    }

    /// Works as long as the daemon.
    pub(super) fn run(mut self) {
        loop {
            if let Err(error) = self.turn() {
                let error = runtime::error_chain(&*error);
                if self.live.tell(None, &[], std::slice::from_ref(&error)) {
                    tracing::warn!(target = %self.name, "{error}");
                }
                self.wait(Some(self.pause), &Look::default());
                self.pause = (self.pause * 2).min(LONGEST_PAUSE);
            }
        }
    }

    fn turn(&mut self) -> Result<(), Cause> {
        let Some(state) = self.host.control.target(&self.name)? else {
            // Nobody removes a record but by hand. It may come back.
            self.wait(None, &Look::default());
            return Ok(());
        };
        self.signal.knows(state.revision);
        let mut look = self.host.look(&state);
        self.host.counts.looks.fetch_add(1, Ordering::Relaxed);
        let now = now()?;
        self.collect(&state, now);
        self.known(state.revision, &mut look.observed);
        match next(&state, &look.observed, now) {
            Step::Write(new) => self.write(&state, &new)?,
            Step::Do(effect) => self.act(&state, effect, now),
            Step::Wait(wait) => {
                let wake = if look.unseen.is_empty() {
                    self.pause = FIRST_PAUSE;
                    wait.wake
                } else {
                    let pause = self.pause;
                    self.pause = (pause * 2).min(LONGEST_PAUSE);
                    Some(wait.wake.map_or(pause, |wake| wake.min(pause)))
                };
                let unseen = if self.pause > NEWS { &look.unseen[..] } else { &[] };
                self.live.tell(Some(&state), &self.notes(&state, wait.on), unseen);
                let wake = wake.into_iter().chain(self.schedule.tick(&self.host, &state)).min();
                match Awaited::of(&state, &look.observed) {
                    Some((awaited, since)) => self.poll(&state, awaited, now.since(&since), wake, &look),
                    None => self.wait(wake, &look),
                }
            }
        }
        Ok(())
    }

    /// Adds what was found out by asking and doing, as far as it is of this revision or of a process that still runs.
    fn known(&mut self, revision: u64, observed: &mut Observed) {
        self.tried.retain(|tried| tried.revision == revision);
        let runs = |instance| match &observed.processes {
            Some(seen) => seen.fact.iter().any(|process| process.runs && process.instance == instance),
            None => true,
        };
        self.answers.retain(|answer| answer.revision == revision || runs(answer.fact.instance));
        self.preflights.retain(|preflight| preflight.revision == revision);
        observed.tried.clone_from(&self.tried);
        observed.answers.clone_from(&self.answers);
        observed.preflights.clone_from(&self.preflights);
    }

    fn write(&mut self, old: &State, new: &State) -> Result<(), Cause> {
        let gone = |tx: &&idunn_promotion::Transaction| !new.transactions().any(|other| other.id == tx.id);
        let mut over = false;
        for tx in old.transactions().filter(gone) {
            over = true;
            let past = Past { target: self.name.clone(), ended: now()?, transaction: tx.clone() };
            self.host.history.add(&past)?;
        }
        super::crash::here("write");
        if !self.host.control.replace(Some(old), new)? {
            // An operator was quicker. What they ordered is decided on anew.
            return Ok(());
        }
        super::crash::here("written");
        for tx in new.transactions() {
            let before = old.transactions().find(|other| other.id == tx.id);
            let failure = match &tx.outcome {
                Some(Outcome::FailedBeforeFencing(why) | Outcome::FailedAfterFencing(why)) => Some(why),
                _ => None,
            };
            if let Some(why) = failure.filter(|_| before.is_none_or(|before| before.outcome.is_none())) {
                tracing::warn!(target = %self.name, transaction = %tx.id, "failed: {why}");
            }
            if before.map(|before| before.phase) != Some(tx.phase) {
                tracing::info!(target = %self.name, transaction = %tx.id, phase = ?tx.phase, "moved on");
            }
        }
        if old.incidents != new.incidents {
            self.host.pager.wake();
        }
        if over && let Err(error) = self.host.forget(new) {
            tracing::warn!(target = %self.name, "old records of releases stay: {}", runtime::error_chain(&*error));
        }
        Ok(())
    }

    fn act(&mut self, state: &State, effect: Effect, now: Time) {
        // What a process answered last is worth more than that it is asked again, and what goes on more than what waits for it.
        let waits = self.beside.as_ref().is_some_and(|beside| beside.effect != effect);
        if !waits && !matches!(effect, Effect::Challenge { .. }) {
            self.live.tell(Some(state), &self.notes(state, vec![Note::Tried(effect.clone(), None)]), &[]);
        }
        let long = matches!(
            effect,
            Effect::Build(_) | Effect::Install(_) | Effect::Prune(_) | Effect::RemoveWorkspace(_) | Effect::Migrate(_)
        );
        if long {
            return self.act_beside(state, effect, now);
        }
        super::crash::here("effect");
        let result = self.host.act(state, &effect);
        super::crash::here("done");
        self.host.counts.effects.fetch_add(1, Ordering::Relaxed);
        let error = match result {
            Ok(Done::Nothing) => None,
            Ok(Done::Answer(answer)) => {
                let same = |old: &Seen<Answer>| (old.fact.instance, old.fact.via) == (answer.instance, answer.via);
                let before = self.answers.iter().position(same).map(|at| self.answers.swap_remove(at).fact);
                self.answers.push(Seen { revision: state.revision, fact: answer.after(before.as_ref()) });
                None
            }
            Ok(Done::Preflight(preflight)) => {
                self.preflights.retain(|old| old.fact.member != preflight.member);
                self.preflights.push(Seen { revision: state.revision, fact: preflight });
                None
            }
            Err(error) => Some(runtime::error_chain(&*error)),
        };
        self.tell_failure(&effect, error.as_deref());
        let times = self.times(&effect) + 1;
        let last = super::host::now().unwrap_or(now);
        self.remember(state, Tried { effect, times, last, error });
    }

    fn act_beside(&mut self, state: &State, effect: Effect, now: Time) {
        let times = match &self.beside {
            None => {
                let (sender, result) = channel();
                let (host, signal) = (self.host.clone(), self.signal.clone());
                let (state, doing) = (state.clone(), effect.clone());
                std::thread::spawn(move || {
                    super::crash::here("effect");
                    let result = host.act(&state, &doing).map(drop).map_err(|error| runtime::error_chain(&*error));
                    super::crash::here("done");
                    // Nobody listens any more when the daemon ends.
                    let _ = sender.send(result);
                    signal.wake();
                });
                self.beside = Some(Beside { effect: effect.clone(), times: self.times(&effect) + 1, result });
                MANY_TIMES
            }
            Some(running) if running.effect == effect => MANY_TIMES,
            // Its turn comes soon.
            Some(_) => 1,
        };
        self.remember(state, Tried { effect, times, last: now, error: None });
    }

    /// Takes the result of what was done beside, if there is one.
    fn collect(&mut self, state: &State, now: Time) {
        let Some(beside) = self.beside.take() else { return };
        let error = match beside.result.try_recv() {
            Err(TryRecvError::Empty) => {
                self.beside = Some(beside);
                return;
            }
            Err(TryRecvError::Disconnected) => Some("it ended by a fault of Idunn itself".to_owned()),
            Ok(result) => result.err(),
        };
        let Beside { effect, times, .. } = beside;
        self.host.counts.effects.fetch_add(1, Ordering::Relaxed);
        self.tell_failure(&effect, error.as_deref());
        self.remember(state, Tried { effect, times, last: now, error });
    }

    fn times(&self, effect: &Effect) -> u32 {
        self.tried.iter().find(|tried| tried.fact.effect == *effect).map_or(0, |tried| tried.fact.times)
    }

    fn remember(&mut self, state: &State, tried: Tried) {
        remember(&mut self.tried, Seen { revision: state.revision, fact: tried });
    }

    fn tell_failure(&self, effect: &Effect, error: Option<&str>) {
        if let Some(error) = error {
            self.host.counts.failures.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(target = %self.name, "{effect} failed: {error}");
        }
    }

    /// What people are told of a wait: of a build, what it does.
    fn notes(&self, state: &State, on: Vec<Note>) -> Vec<super::live::Waiting> {
        let build = state.deployment.as_ref().map(|tx| self.host.builds.observe(&tx.id));
        let told = |note: Note| {
            let what = match (&note, &build) {
                (Note::Building, Some(crate::build::Progress::Running(doing))) => doing.clone(),
                (Note::Building, Some(crate::build::Progress::Waiting)) => "other builds come first".to_owned(),
                (Note::Tried(effect, None), _) => effect.to_string(),
                _ => note.to_string(),
            };
            super::live::Waiting { what, command: note.command() }
        };
        on.into_iter().map(told).collect()
    }

    /// Like [`Self::wait`], but also returns as soon as `awaited` has happened.
    fn poll(&mut self, state: &State, awaited: Awaited, waited: Duration, wake: Option<Duration>, look: &Look) {
        let timeout = wake.unwrap_or(Duration::MAX).min(self.host.options.look_again) / super::crash::haste();
        let (started, interval) = (Instant::now(), (waited / 500).clamp(SHORTEST_POLL, LONGEST_POLL));
        while !self.signal.wait(&look.running, interval.min(timeout)) && started.elapsed() < timeout {
            if self.host.has_happened(state, awaited).unwrap_or(false) {
                if let Awaited::Warm(instance) | Awaited::Ready(instance) = awaited {
                    self.answers.retain(|answer| answer.fact.instance != instance);
                }
                return;
            }
        }
    }

    /// Sleeps until there may be something new: a process ends, somebody orders something, a build gets on, or time has
    /// passed.
    fn wait(&self, wake: Option<Duration>, look: &Look) {
        let all = self.host.options.look_again;
        let mut left = wake.map_or(all, |wake| wake.min(all)) / super::crash::haste();
        let building = look.observed.build.as_ref().filter(|build| build.fact.progress == Progress::Running);
        let Some(build) = building.map(|build| &build.fact.transaction) else {
            self.signal.wait(&look.running, left);
            return;
        };
        let begun = self.host.builds.observe(build);
        while !left.is_zero() && self.host.builds.observe(build) == begun {
            let pause = left.min(BUILD_PAUSE);
            if self.signal.wait(&look.running, pause) {
                return;
            }
            left -= pause;
        }
    }
}
