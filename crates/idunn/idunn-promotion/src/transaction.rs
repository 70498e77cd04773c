//! The phases of a deployment and of a restart: what each waits for, and what it changes when it is over.

use super::standing::{self, free_slot};
use super::view::{LOOK_AGAIN, Status, View};
use super::{
    Effect, Failure, Generation, Health, Kind, Migration, Missing, Note, Outcome, Phase, Presence, Product, Progress,
    Rollout, Sealed, State, Step, Terms, Transaction, Via, Wait, WriteLease, continuity, ending, odin, site,
};
use idunn_runtime::Digest;
use std::time::Duration;

/// A candidate that was not ready is asked again after this; one that is late, less often.
const ASK_AGAIN: Duration = Duration::from_secs(1);
const ASK_LATE_AGAIN: Duration = Duration::from_secs(30);

/// How many characters of a driver's words are recorded.
const MOST_TEXT: usize = 2048;

/// How long an answer proves something.
const BELIEVED: Duration = Duration::from_secs(30);

/// Begins what was asked for first, if nothing is under way.
pub(super) fn begin(view: &View<'_>) -> Option<Step> {
    let state = view.state;
    if state.deployment.is_some() {
        return None;
    }
    let request = state.queue.first()?.clone();
    Some(view.write(|state| {
        state.queue.remove(0);
        let mut tx = Transaction {
            instance: Transaction::next_instance(state, &request.id),
            id: request.id,
            kind: request.kind,
            by: request.by,
            phase: Phase::Sealing,
            since: view.now,
            sealed: None,
            attempt: 1,
            slot: None,
            pause: Duration::ZERO,
            taken: None,
            leased: false,
            replaced: None,
            outcome: None,
        };
        match tx.kind {
            Kind::Rollback if state.admitted.is_none() => site::begin_rollback(state, &mut tx),
            Kind::Restart => {
                (tx.kind, tx.sealed) = (Kind::Redeploy, state.serving().map(|admitted| admitted.sealed));
                if tx.sealed.is_none() {
                    tx.phase = Phase::Complete;
                    tx.outcome = Some(Outcome::FailedBeforeFencing(Failure::NothingRuns));
                }
            }
            Kind::Down => ending::take_down(view, state, &mut tx),
            Kind::Remove => ending::remove(view, state, &mut tx),
            // A target of which nothing was left begins anew.
            _ if state.admitted.is_none() => state.down = None,
            _ => {}
        }
        state.deployment = Some(tx);
    }))
}

/// The next step of a transaction.
pub(super) fn advance(view: &View<'_>, tx: &Transaction) -> Step {
    // An older daemon that was still running took a restart request without converting it.
    if tx.kind == Kind::Restart && view.state.deployment.as_ref().is_some_and(|deployment| deployment.id == tx.id) {
        return view.write(|state| {
            state.deployment = Some(Transaction {
                kind: Kind::Redeploy,
                sealed: state.admitted.map(|admitted| admitted.sealed),
                ..tx.clone()
            })
        });
    }
    let step = match (tx.phase, tx.sealed) {
        (Phase::Aborting, _) => aborting(view, tx),
        (Phase::Complete, _) => complete(view, tx),
        (Phase::Draining, _) => Ok(ending::draining(view, tx)),
        (Phase::Ending, _) => Ok(ending::ending(view, tx)),
        (Phase::Removing, _) => Ok(ending::removing(view, tx)),
        (_, None) => build(view, tx),
        (Phase::Sealing, Some(sealed)) => sealing(view, tx, sealed),
        (_, Some(sealed)) if sealed.terms.product == Product::Site => site::flip(view, tx, sealed),
        (Phase::Starting, Some(sealed)) => starting(view, tx, sealed),
        (phase, Some(sealed)) => match view.status(tx.instance) {
            None => unknown(view, tx, "processes"),
            Some(Status::Absent | Status::Ended) => Err(ended(view, tx)),
            Some(Status::Runs) => match phase {
                Phase::Warming => warming(view, tx, sealed.terms),
                Phase::Fencing => fencing(view, tx, sealed.terms),
                Phase::Leasing => leasing(view, tx, sealed.terms),
                Phase::AwaitingReady => ready(view, tx, sealed.terms),
                Phase::Routing => routing(view, tx, sealed.terms),
                _ => committing(view, tx, sealed),
            },
        },
    };
    let mut step = step.unwrap_or_else(|step| step);
    if let Step::Wait(wait) = &mut step
        && tx.crashed_with_lease()
        && !wait.on.iter().any(|note| matches!(note, Note::Operator(_)))
    {
        wait.on.push(Note::Operator(tx.id.clone()));
    }
    step
}

/// What a phase answers: `Err` only spares it to say `return` wherever something is still missing.
type Answer = Result<Step, Step>;

fn build(view: &View<'_>, tx: &Transaction) -> Answer {
    let build = view.fresh(&view.observed.build).filter(|build| build.transaction == tx.id);
    Ok(match build.map(|build| &build.progress) {
        None => Step::Do(Effect::Build(tx.id.clone())),
        Some(Progress::Running) => Wait::on(Note::Building, LOOK_AGAIN),
        Some(Progress::Failed(why)) => give_up(view, tx, Failure::Build(shortened(why))),
        Some(Progress::Sealed(sealed)) => view.change(tx, |state, tx| {
            tx.sealed = Some(*sealed);
            tx.since = view.now;
            if tx.kind == Kind::Deploy && is_shown(state, sealed.release) {
                tx.phase = Phase::Complete;
                tx.outcome = Some(Outcome::Unchanged);
            }
        }),
    })
}

/// Whether this very release is admitted. Of a service that is down, it has to be started.
fn is_shown(state: &State, release: Digest) -> bool {
    let admitted = state.admitted.filter(|_| state.down.is_none()).map(|admitted| admitted.sealed);
    admitted.or(state.site.map(|site| site.shown)).is_some_and(|sealed| sealed.release == release)
}

fn sealing(view: &View<'_>, tx: &Transaction, sealed: Sealed) -> Answer {
    let Some(releases) = view.fresh(&view.observed.releases) else { return unknown(view, tx, "releases") };
    if tx.kind == Kind::Rollback && sealed.terms.product == Product::Site {
        site::check_rollback(view, tx, sealed, releases)?;
    } else if !releases.contains(&sealed.release) {
        return in_time(view, tx, Step::Do(Effect::Install(sealed.release)));
    }
    let stop_first = sealed.terms.rollout == Rollout::StopFirst && sealed.terms.product == Product::Service;
    check_holds(view, tx, |missing| stop_first || missing.before_start)?;
    odin::check(view, tx)?;
    if stop_first {
        check_handover(view)?;
    }
    Ok(view.change(tx, |state, tx| {
        enter(view, tx, Phase::Starting);
        if stop_first {
            take_target(view, state, tx);
        }
    }))
}

fn starting(view: &View<'_>, tx: &Transaction, sealed: Sealed) -> Answer {
    match view.status(tx.instance) {
        None => return unknown(view, tx, "processes"),
        Some(Status::Runs) => return Ok(view.change(tx, |_, tx| enter(view, tx, Phase::Warming))),
        Some(Status::Ended) => return Ok(ended(view, tx)),
        Some(Status::Absent) => {}
    }
    if let Some(rest) = tx.pause.checked_sub(view.now.since(&tx.since)).filter(|rest| !rest.is_zero()) {
        return Ok(Wait::on(Note::Pause(tx.pause), rest));
    }
    if tx.kind == Kind::Restart {
        continuity::check_brake(view)?;
    }
    if tx.taken.is_none() {
        check_capabilities(view, |missing| missing.before_start).map_err(|held| stop_clock(view, tx, held))?;
    }
    if sealed.terms.rollout == Rollout::StopFirst && view.intruder() != Some(None) {
        return in_time(view, tx, Wait::on(Note::Ending, LOOK_AGAIN));
    }
    let Some(member) = tx.membership() else {
        let slot = match free_slot(view, sealed.terms.slots) {
            Ok(slot) => slot,
            Err(step) => return in_time(view, tx, step),
        };
        return Ok(view.change(tx, |_, tx| tx.slot = Some(slot)));
    };
    // What is shown of the candidate tells its address.
    if tx.kind != Kind::Restart && standing::is_published(view) != Some(true) {
        return in_time(view, tx, Wait::on(Note::Projection, LOOK_AGAIN));
    }
    in_time(view, tx, Step::Do(Effect::Start { member, release: sealed.release }))
}

fn warming(view: &View<'_>, tx: &Transaction, terms: Terms) -> Answer {
    if tx.taken.is_none() {
        check_holds(view, tx, |_| true)?;
    }
    if terms.routed {
        check_route(view, tx)?;
    }
    ask(view, tx, Via::Private, |said| is_warm(terms, said))?;
    odin::check(view, tx)?;
    if tx.taken.is_none() {
        check_handover(view)?;
    }
    Ok(view.change(tx, |state, tx| {
        enter(view, tx, Phase::Fencing);
        if tx.taken.is_none() {
            take_target(view, state, tx);
        }
    }))
}

fn fencing(view: &View<'_>, tx: &Transaction, terms: Terms) -> Answer {
    match view.intruder() {
        None => return unknown(view, tx, "processes"),
        Some(Some(_)) => return in_time(view, tx, Wait::on(Note::Ending, LOOK_AGAIN)),
        Some(None) => {}
    }
    if standing::has_lease(view.state) && view.fresh(&view.observed.lease) != Some(&WriteLease::Free) {
        return in_time(view, tx, Wait::on(Note::Phase(tx.kind, tx.phase), LOOK_AGAIN));
    }
    if terms.leased && tx.is_reversible() {
        check_migration(view, tx)?;
    }
    ask(view, tx, Via::Private, |said| is_warm(terms, said))?;
    odin::check(view, tx)?;
    Ok(view.change(tx, |state, tx| {
        enter(view, tx, Phase::Leasing);
        if terms.leased {
            state.lease_to(tx.instance, view.now);
            tx.leased = true;
        }
    }))
}

/// What the candidate will write is as it expects it. The incumbent's state stays as it is, so all can still be undone.
fn check_migration(view: &View<'_>, tx: &Transaction) -> Result<(), Step> {
    match view.fresh(&view.observed.migration) {
        None => Err(unknown(view, tx, "the state")?),
        Some(Migration::Done) => Ok(()),
        Some(Migration::Wanted) => {
            let effect = Effect::Migrate(tx.instance);
            Err(match view.tried(&effect).map(|tried| tried.error.as_deref()) {
                // What fails for reasons of this host is tried again as long as the phase has time.
                Some(Some(why)) if is_late(view, tx) => give_up(view, tx, Failure::Migration(shortened(why))),
                // While it goes on, it has a time of its own.
                Some(None) => match view.rest(&effect) {
                    Some(rest) => stop_clock(view, tx, Step::Wait(rest)),
                    None => Step::Do(effect),
                },
                _ => Step::Do(effect),
            })
        }
        Some(Migration::Failed(why)) => Err(give_up(view, tx, Failure::Migration(shortened(why)))),
    }
}

fn leasing(view: &View<'_>, tx: &Transaction, terms: Terms) -> Answer {
    let granted = view.state.lease.grant().map(WriteLease::Granted);
    if terms.leased && view.fresh(&view.observed.lease).copied() != granted {
        return in_time(view, tx, Wait::on(Note::Phase(tx.kind, tx.phase), LOOK_AGAIN));
    }
    Ok(view.change(tx, |_, tx| enter(view, tx, Phase::AwaitingReady)))
}

fn ready(view: &View<'_>, tx: &Transaction, terms: Terms) -> Answer {
    ask(view, tx, Via::Private, |said| is_ready(view, terms, said))?;
    odin::check(view, tx)?;
    Ok(view.change(tx, |_, tx| enter(view, tx, Phase::Routing)))
}

fn routing(view: &View<'_>, tx: &Transaction, terms: Terms) -> Answer {
    check_serving(view, tx, terms)?;
    Ok(view.change(tx, |_, tx| enter(view, tx, Phase::Committing)))
}

fn committing(view: &View<'_>, tx: &Transaction, sealed: Sealed) -> Answer {
    check_serving(view, tx, sealed.terms)?;
    let Some(member) = tx.membership() else { return Ok(ended(view, tx)) };
    Ok(view.change(tx, |state, tx| {
        enter(view, tx, Phase::Complete);
        tx.outcome = Some(Outcome::Admitted);
        tx.replaced = state.admitted.map(|old| old.member);
        state.admitted = Some(Generation { member, sealed, since: view.now });
        state.site = None;
        // A restart brings nothing back that an operator has taken down meanwhile.
        if tx.kind != Kind::Restart {
            state.down = None;
            state.forget_crashes();
        }
    }))
}

fn aborting(view: &View<'_>, tx: &Transaction) -> Answer {
    if let Some(sealed) = tx.sealed.filter(|sealed| sealed.terms.product == Product::Site) {
        return site::aborting(view, tx, sealed);
    }
    // Without an address, none was ever started. What could not be seen for so long may still be there: nobody is
    // entitled to be, so it is stopped when it is seen, and no other is started beside it.
    let given_up = tx.slot.is_none() || is_late(view, tx);
    Ok(match view.status(tx.instance) {
        None if !given_up => Wait::on(Note::Unknown("processes"), LOOK_AGAIN),
        Some(Status::Runs) => Wait::on(Note::Ending, LOOK_AGAIN),
        _ => view.change(tx, |_, tx| enter(view, tx, Phase::Complete)),
    })
}

fn complete(view: &View<'_>, tx: &Transaction) -> Answer {
    let old = tx.replaced.filter(|_| tx.outcome == Some(Outcome::Admitted)).map(|old| old.instance);
    let old = old.filter(|old| matches!(view.status(*old), None | Some(Status::Runs)));
    if let Some(rest) = old.and_then(|old| view.drain(tx, old)) {
        return Ok(Wait::on(Note::Draining, rest));
    }
    Ok(view.write(|state| *state.slot(tx.kind) = None))
}

/// What a driver said, as far as it is recorded.
pub(super) fn shortened(text: &str) -> String {
    text.chars().take(MOST_TEXT).collect()
}

/// Moves a transaction to a phase.
pub(super) fn enter(view: &View<'_>, tx: &mut Transaction, phase: Phase) {
    tx.phase = phase;
    tx.since = view.now;
}

/// Makes the transaction the one that decides who runs, writes and serves. A restart gives way.
pub(super) fn take_target(view: &View<'_>, state: &mut State, tx: &mut Transaction) {
    tx.taken = Some(view.now);
    state.fence(view.now);
    if let Some(restart) = &mut state.restart
        && restart.outcome.is_none()
    {
        enter(view, restart, Phase::Complete);
        restart.outcome = Some(Outcome::FailedAfterFencing(Failure::Yielded));
    }
}

/// A restart that has just proved that it serves is let finish; any other gives way.
fn check_handover(view: &View<'_>) -> Result<(), Step> {
    match &view.state.restart {
        Some(restart) if restart.phase == Phase::Committing && !is_late(view, restart) => {
            Err(Wait::on(Note::Restart, LOOK_AGAIN))
        }
        _ => Ok(()),
    }
}

/// What others have to do or allow first.
fn check_holds(view: &View<'_>, tx: &Transaction, needed: impl Fn(&Missing) -> bool) -> Result<(), Step> {
    let held = check_stops(view).and_then(|()| check_capabilities(view, needed));
    held.map_err(|held| stop_clock(view, tx, held))
}

fn check_stops(view: &View<'_>) -> Result<(), Step> {
    let Some(stops) = view.fresh(&view.observed.stops) else {
        return Err(Wait::on(Note::Unknown("the deployment stop"), LOOK_AGAIN));
    };
    hold(stops.iter().filter(|stop| !stop.admits()).cloned().map(Note::Stopped))
}

fn check_capabilities(view: &View<'_>, needed: impl Fn(&Missing) -> bool) -> Result<(), Step> {
    let Some(missing) = view.fresh(&view.observed.missing) else {
        return Err(Wait::on(Note::Unknown("the providers of required capabilities"), LOOK_AGAIN));
    };
    hold(missing.iter().filter(|missing| needed(missing)).cloned().map(Note::Missing))
}

/// Time in which others hold a transaction does not count against its deadline: it begins anew before half of it is over.
pub(super) fn stop_clock(view: &View<'_>, tx: &Transaction, held: Step) -> Step {
    let half = deadline(tx).unwrap_or(LOOK_AGAIN) / 2;
    match held {
        Step::Wait(_) if view.now.since(&tx.since) >= half => view.change(tx, |_, tx| tx.since = view.now),
        Step::Wait(wait) => Step::Wait(Wait { wake: wait.wake.map(|wake| wake.min(half)), ..wait }),
        step => step,
    }
}

fn hold(notes: impl Iterator<Item = Note>) -> Result<(), Step> {
    let on: Vec<_> = notes.collect();
    if on.is_empty() { Ok(()) } else { Err(Step::Wait(Wait { wake: Some(LOOK_AGAIN), on })) }
}

fn check_route(view: &View<'_>, tx: &Transaction) -> Result<(), Step> {
    let Some(member) = tx.membership() else { return Err(ended(view, tx)) };
    let preflights = view.observed.preflights.iter().filter(|preflight| preflight.revision == view.state.revision);
    match preflights.map(|preflight| &preflight.fact).find(|preflight| preflight.member == member) {
        None => Err(in_time(view, tx, Step::Do(Effect::Preflight(member)))?),
        Some(preflight) => match &preflight.refused {
            Some(why) if tx.is_reversible() => Err(give_up(view, tx, Failure::Route(shortened(why)))),
            // The route itself is tried later, again and again.
            _ => Ok(()),
        },
    }
}

/// The candidate is reached where its clients will reach it, and is ready there.
fn check_serving(view: &View<'_>, tx: &Transaction, terms: Terms) -> Result<(), Step> {
    if terms.routed && view.fresh(&view.observed.route) != Some(&tx.membership()) {
        return Err(in_time(view, tx, Wait::on(Note::Phase(tx.kind, tx.phase), LOOK_AGAIN))?);
    }
    let via = if terms.routed { Via::Route } else { Via::Private };
    ask(view, tx, via, |said| is_ready(view, terms, said))
}

fn is_warm(terms: Terms, said: Presence) -> bool {
    said.epoch.is_none() && (said.health == Health::Warming || !terms.leased && said.health == Health::Active)
}

fn is_ready(view: &View<'_>, terms: Terms, said: Presence) -> bool {
    said.health == Health::Active && said.epoch == terms.leased.then_some(view.state.lease.epoch)
}

/// Has the candidate say something, by an answer that is not old.
fn ask(view: &View<'_>, tx: &Transaction, via: Via, good: impl Fn(Presence) -> bool) -> Result<(), Step> {
    let Some(member) = tx.membership() else { return Err(ended(view, tx)) };
    let challenge = Step::Do(Effect::Challenge { member, via });
    let answers = view.observed.answers.iter().filter(|answer| answer.revision == view.state.revision);
    let answer = answers.map(|answer| &answer.fact).find(|answer| answer.instance == tx.instance && answer.via == via);
    let Some(answer) = answer else { return Err(challenge) };
    let age = view.now.since(&answer.asked);
    let note = match &answer.said {
        Ok(said) if age <= BELIEVED && good(*said) => return Ok(()),
        Ok(said) if can_go_back(view, tx) && said.health == Health::Failed => {
            return Err(give_up(view, tx, Failure::Unhealthy));
        }
        Ok(_) => Note::Phase(tx.kind, tx.phase),
        Err(why) if can_go_back(view, tx) && is_late(view, tx) => {
            return Err(give_up(view, tx, Failure::Unproven(tx.phase, shortened(why))));
        }
        Err(why) => Note::Unproven(tx.kind, tx.phase, why.clone()),
    };
    let again = if is_late(view, tx) { ASK_LATE_AGAIN } else { ASK_AGAIN };
    let rest = again.saturating_sub(age);
    let step = if rest.is_zero() { challenge } else { Wait::on(note, rest) };
    Err(in_time(view, tx, step)?)
}

/// Whether nobody but an operator could miss anything if the incumbent went on: the candidate has not written, or only where
/// the incumbent does not look, and no client was led to it yet.
pub(super) fn can_go_back(view: &View<'_>, tx: &Transaction) -> bool {
    // After a first attempt, clients may have been led to it.
    let unseen = tx.attempt == 1
        && matches!(tx.phase, Phase::Leasing | Phase::AwaitingReady)
        && tx.sealed.is_some_and(|sealed| sealed.terms.routed);
    tx.is_reversible() || unseen && tx.kind != Kind::Restart && view.fresh(&view.observed.apart) == Some(&true)
}

/// The step, unless it is too late for it and the transaction can still be given up without an operator.
pub(super) fn in_time(view: &View<'_>, tx: &Transaction, step: Step) -> Answer {
    if !is_late(view, tx) {
        return Ok(step);
    }
    if can_go_back(view, tx) {
        return Err(give_up(view, tx, Failure::Deadline(tx.phase)));
    }
    Ok(match step {
        Step::Wait(mut wait) if tx.kind != Kind::Restart => {
            wait.on.push(Note::Operator(tx.id.clone()));
            Step::Wait(wait)
        }
        step => step,
    })
}

fn unknown(view: &View<'_>, tx: &Transaction, what: &'static str) -> Answer {
    in_time(view, tx, Wait::on(Note::Unknown(what), LOOK_AGAIN))
}

/// Whether the transaction is in its phase for longer than the plan allows.
pub(super) fn is_late(view: &View<'_>, tx: &Transaction) -> bool {
    deadline(tx).is_some_and(|deadline| view.now.since(&tx.since) >= deadline)
}

/// How long the transaction may be in its phase, once there is a plan that says it.
fn deadline(tx: &Transaction) -> Option<Duration> {
    let deadlines = tx.sealed?.terms.deadlines;
    Some(match tx.phase {
        Phase::Sealing => deadlines.installing,
        Phase::Starting => tx.pause + deadlines.starting,
        Phase::Warming => deadlines.warming,
        Phase::Fencing | Phase::Leasing => deadlines.fencing,
        Phase::AwaitingReady => deadlines.ready,
        Phase::Routing | Phase::Committing => deadlines.routing,
        Phase::Draining => tx.sealed?.terms.drain + deadlines.routing,
        Phase::Ending => deadlines.fencing,
        Phase::Aborting | Phase::Removing | Phase::Complete => deadlines.aborting,
    })
}

/// The candidate has ended. What can be undone is given up; otherwise only another start leads on.
fn ended(view: &View<'_>, tx: &Transaction) -> Step {
    let rebooted = tx.since.boot != view.now.boot;
    if can_go_back(view, tx) && !rebooted {
        return give_up(view, tx, Failure::Exited(tx.phase));
    }
    view.change(tx, |state, tx| {
        if state.lease.holder == Some(tx.instance) {
            state.fence(view.now);
        }
        tx.attempt += 1;
        tx.instance = Transaction::next_instance(state, &tx.id);
        tx.slot = None;
        tx.pause = if rebooted { Duration::ZERO } else { continuity::charge(&mut state.restarts, view.now) };
        enter(view, tx, Phase::Starting);
    })
}

/// Takes back what the transaction did. The admitted generation is then entitled to everything again.
pub(super) fn give_up(view: &View<'_>, tx: &Transaction, failure: Failure) -> Step {
    view.change(tx, |state, tx| abort(state, tx, failure, view.now))
}

/// As [`give_up`], on a copy of the state.
pub(super) fn abort(state: &mut State, tx: &mut Transaction, failure: Failure, now: super::Time) {
    if state.lease.holder == Some(tx.instance) {
        state.fence(now);
    }
    if tx.crashed_with_lease() {
        state.forget_crashes();
    }
    if tx.kind == Kind::Down {
        // It began with a service that was up.
        state.down = None;
    }
    tx.outcome = Some(match tx.taken {
        None => Outcome::FailedBeforeFencing(failure),
        Some(_) => Outcome::FailedAfterFencing(failure),
    });
    tx.phase = Phase::Aborting;
    tx.since = now;
}
