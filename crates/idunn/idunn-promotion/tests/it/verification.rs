//! Scenario tests of the state machine's safety and liveness guarantees, one per guarantee.

use crate::schedule::{Fault, Run};
use crate::world::{Behavior, DriverBug, stop, terms};
use idunn_promotion::{
    Answer, Condition, Effect, Failure, Health, Kind, Missing, Note, Outcome, Phase, Presence, Reading, Rollout, Seen,
    Step, Terms, Transaction, Via, Wait, Writes, next, projection,
};
use std::time::Duration;

/// A target whose first release is admitted.
pub(super) fn admitted(terms: Terms) -> Run {
    let mut run = Run::new(1, DriverBug::None, false);
    deploy(&mut run, Behavior::Good, terms);
    run.settle(|_, _| Fault::None).unwrap();
    run
}

pub(super) fn deploy(run: &mut Run, behavior: Behavior, terms: Terms) {
    run.world.add_release(terms, behavior);
    run.submit(Kind::Deploy);
}

pub(super) fn candidate(run: &Run) -> &Transaction {
    run.world.store.deployment.as_ref().unwrap()
}

pub(super) fn until_phase(run: &mut Run, phase: Phase) {
    run.until(|world| world.store.deployment.as_ref().is_some_and(|tx| tx.phase == phase));
}

/// An unmet dependency on the capability `entries`.
pub(super) fn entries(before_start: bool) -> Missing {
    Missing { capability: "entries".parse().unwrap(), before_start, why: String::new(), help: None }
}

fn waits_for_entries(run: &mut Run) -> bool {
    waits_on(run).iter().any(|note| matches!(note, Note::Missing(missing) if missing.capability.as_str() == "entries"))
}

/// Observes the host and returns the next step without executing it.
fn decide(run: &mut Run) -> Step {
    run.world.observe(&mut run.memory, &mut run.random, false).unwrap();
    next(&run.world.store, &run.memory.observed, run.world.now)
}

fn notes(step: Step) -> Vec<Note> {
    match step {
        Step::Wait(wait) => wait.on,
        step => panic!("it does not wait: {step:?}"),
    }
}

/// Runs the daemon until it waits, and returns the reasons.
fn waits_on(run: &mut Run) -> Vec<Note> {
    for _ in 0..100 {
        if let Step::Wait(Wait { on, .. }) = run.round(|_, _| Fault::None, false).unwrap() {
            return on;
        }
    }
    panic!("it never waits")
}

#[test]
fn activation_is_published_only_after_the_process_is_observed() {
    let mut run = admitted(terms());
    deploy(&mut run, Behavior::Good, terms());
    until_phase(&mut run, Phase::Starting);
    // The candidate is published only once it has an address.
    for _ in 0..100 {
        if candidate(&run).slot.is_some() {
            break;
        }
        run.round(|_, _| Fault::None, false).unwrap();
    }
    assert_eq!(candidate(&run).phase, Phase::Starting);
    let instance = candidate(&run).instance;
    let projected =
        |run: &Run| projection(&run.world.store).into_iter().find(|projected| projected.instance == instance).unwrap();
    assert!(!projected(&run).activated);
    until_phase(&mut run, Phase::Warming);
    assert!(projected(&run).activated);
}

#[test]
fn replayed_or_stale_signed_health_cannot_satisfy_present_or_ready() {
    let mut run = admitted(terms());
    deploy(&mut run, Behavior::Good, terms());
    until_phase(&mut run, Phase::AwaitingReady);
    let (revision, asked) = (run.world.store.revision, run.world.now);
    let old = run.world.store.admitted.unwrap().member.instance;
    let said = Ok(Presence { health: Health::Active, epoch: Some(run.world.store.lease.epoch) });
    let good = Answer { instance: candidate(&run).instance, via: Via::Private, asked, said, in_vain: 0 };
    run.world.advance_clock(Duration::from_secs(31));
    let current = Answer { asked: run.world.now, ..good.clone() };
    let without = Ok(Presence { health: Health::Active, epoch: None });
    for (case, revision, fact, accepted) in [
        ("the right answer", revision, current.clone(), true),
        ("from the previous process", revision, Answer { instance: old, ..current.clone() }, false),
        ("from before the phase", revision - 1, current.clone(), false),
        ("half a minute old", revision, good, false),
        ("over the wrong path", revision, Answer { via: Via::Route, ..current.clone() }, false),
        ("without the lease", revision, Answer { said: without, ..current }, false),
    ] {
        run.memory.observed.answers = vec![Seen { revision, fact }];
        let step = decide(&mut run);
        assert_eq!(matches!(step, Step::Write(_)), accepted, "{case}: {step:?}");
    }
}

#[test]
fn unresponsive_candidate_is_aborted_with_the_reason() {
    let mut run = admitted(terms());
    deploy(&mut run, Behavior::NeverAnswers, terms());
    until_phase(&mut run, Phase::Warming);
    let why = "no response".to_owned();
    let on = waits_on(&mut run);
    assert!(on.contains(&Note::Unproven(Kind::Deploy, Phase::Warming, why.clone())), "{on:?}");
    run.world.advance_clock(Duration::from_secs(300));
    until_phase(&mut run, Phase::Aborting);
    let failure = Failure::Unproven(Phase::Warming, why);
    assert_eq!(candidate(&run).outcome, Some(Outcome::FailedBeforeFencing(failure)));
}

#[test]
fn draining_ends_early_when_all_clients_disconnect() {
    for kind in [Kind::Deploy, Kind::Down] {
        for (left, min_secs, max_secs) in [(false, 15, 60), (true, 1, 5)] {
            let mut run = admitted(terms());
            run.world.add_release(terms(), Behavior::Good);
            run.submit(kind);
            until_phase(&mut run, if kind == Kind::Down { Phase::Draining } else { Phase::Complete });
            let begin = run.world.now;
            run.world.clients_disconnected = left;
            run.until(|world| world.store.deployment.as_ref().is_none_or(|tx| tx.phase == Phase::Ending));
            let took = run.world.now.since(&begin).as_secs();
            assert!((min_secs..max_secs).contains(&took), "{kind:?}, {left}: {took} s");
        }
    }
}

#[test]
fn candidate_gets_lease_and_route_only_in_their_phases() {
    let mut run = admitted(terms());
    let old = run.world.store.admitted.unwrap().member;
    deploy(&mut run, Behavior::Good, terms());
    for phase in [Phase::Starting, Phase::Warming, Phase::Fencing, Phase::Leasing] {
        until_phase(&mut run, phase);
        assert_ne!(run.world.lease_record.map(|lease| lease.instance), Some(candidate(&run).instance), "{phase:?}");
    }
    until_phase(&mut run, Phase::AwaitingReady);
    assert_eq!(run.world.lease_record.map(|lease| lease.instance), Some(candidate(&run).instance));
    until_phase(&mut run, Phase::Routing);
    assert_eq!(run.world.route, Some(old));
}

#[test]
fn route_and_lease_match_the_admitted_process() {
    let mut run = admitted(terms());
    deploy(&mut run, Behavior::Good, terms());
    until_phase(&mut run, Phase::Complete);
    let admitted = run.world.store.admitted.unwrap().member;
    assert_eq!(run.world.route, Some(admitted));
    assert_eq!(run.world.lease_record.map(|lease| lease.instance), Some(admitted.instance));
}

#[test]
fn unmet_dependency_blocks_promotion_and_is_reported() {
    let mut run = admitted(terms());
    deploy(&mut run, Behavior::Good, terms());
    until_phase(&mut run, Phase::Warming);
    run.world.missing = vec![entries(false)];
    // Waiting for a dependency never times out.
    for _ in 0..100 {
        assert!(waits_for_entries(&mut run));
        assert_eq!(candidate(&run).phase, Phase::Warming);
        run.world.advance_clock(Duration::from_secs(100));
    }
    run.world.missing.clear();
    until_phase(&mut run, Phase::Complete);
    assert_eq!(run.stats.failed_before, 0);
}

#[test]
fn bootstrap_dependencies_are_there_before_the_process_starts() {
    let mut run = admitted(terms());
    for (rollout, before_start) in [(Rollout::Fenced, true), (Rollout::StopFirst, false)] {
        let old = run.world.store.admitted.unwrap().member.instance;
        run.world.missing = vec![entries(before_start)];
        deploy(&mut run, Behavior::Good, Terms { rollout, routed: false, ..terms() });
        run.until(|world| world.store.deployment.as_ref().is_some_and(|tx| tx.sealed.is_some()));
        for _ in 0..100 {
            assert!(waits_for_entries(&mut run));
            assert!(run.world.runs(old) && !run.world.runs(candidate(&run).instance));
            run.world.advance_clock(Duration::from_secs(100));
        }
        run.world.missing.clear();
        run.settle(|_, _| Fault::None).unwrap();
        assert_ne!(run.world.store.admitted.unwrap().member.instance, old);
    }
}

#[test]
fn proxy_driver_lag_remains_visible_and_cannot_be_mistaken_for_route_admission() {
    let mut run = admitted(terms());
    let old = run.world.route;
    deploy(&mut run, Behavior::Good, terms());
    until_phase(&mut run, Phase::Routing);
    // The driver reports success, but the proxy still routes to the old process.
    let mut reloads = 0;
    for _ in 0..100 {
        match run.round(|_, _| Fault::None, false).unwrap() {
            Step::Wait(wait) => {
                let lag = wait.on.iter().any(|note| matches!(note, Note::Tried(Effect::Route(_), None)));
                assert!(lag, "{wait:?}");
                run.world.advance_clock(Duration::from_secs(1));
            }
            Step::Do(Effect::Route(_)) => reloads += 1,
            step => assert!(!matches!(step, Step::Write(_)), "{step:?}"),
        }
        run.world.route = old;
    }
    assert_eq!(candidate(&run).phase, Phase::Routing);
    assert!(reloads < 10, "the proxy was reloaded {reloads} times");
}

#[test]
fn exited_process_is_not_removed_while_routed() {
    let mut run = admitted(terms());
    let old = run.world.route.unwrap().instance;
    deploy(&mut run, Behavior::Good, Terms { routed: false, ..terms() });
    let mut tried = 0;
    for _ in 0..200 {
        let fails = |_: &mut Run, step: &Step| match step {
            Step::Do(Effect::Withdraw) => Fault::Fails,
            _ => Fault::None,
        };
        match run.round(fails, false).unwrap() {
            Step::Do(Effect::Withdraw) => tried += 1,
            Step::Wait(wait) => run.world.advance_clock(wait.wake.unwrap()),
            step => assert_ne!(step, Step::Do(Effect::Remove(old))),
        }
    }
    assert!(tried > 5 && !run.world.runs(old), "{tried}");
    run.settle(|_, _| Fault::None).unwrap();
    assert_eq!(run.world.route, None);
}

#[test]
fn the_old_process_loses_its_lease_before_the_new_one_is_named() {
    let mut run = admitted(terms());
    deploy(&mut run, Behavior::Good, terms());
    until_phase(&mut run, Phase::Fencing);
    assert_eq!(run.world.store.lease.holder, None);
    assert_eq!(decide(&mut run), Step::Do(Effect::Revoke));
}

#[test]
fn same_release_crash_recovery_works_while_the_deployment_brake_is_engaged() {
    let mut run = admitted(terms());
    run.world.stop = Some(stop(Reading::Engaged { by: "eve".to_owned(), reason: "audit".to_owned() }));
    deploy(&mut run, Behavior::Good, terms());
    let old = run.world.store.admitted.unwrap();
    run.world.kill_instance(old.member.instance);
    run.until(|world| world.store.admitted.unwrap().member.instance != old.member.instance);
    assert_eq!(run.world.store.admitted.unwrap().sealed, old.sealed);
    let on = waits_on(&mut run);
    let held = on.iter().find(|note| matches!(note, Note::Stopped(_))).unwrap();
    assert_eq!(held.to_string(), "the operator's stop was engaged by \"eve\": audit");
}

#[test]
fn the_lifecycle_brake_can_stop_continuity_without_admitting_a_deployment() {
    let mut run = admitted(terms());
    run.world.brake = stop(Reading::Unreadable("it is empty".to_owned()));
    run.world.stop = Some(stop(Reading::Unreadable("it is a link".to_owned())));
    run.world.kill(0);
    deploy(&mut run, Behavior::Good, terms());
    for _ in 0..20 {
        run.world.advance_clock(Duration::from_secs(30));
        waits_on(&mut run);
    }
    let on = waits_on(&mut run);
    assert!(on.iter().any(|note| matches!(note, Note::Braked(_))), "{on:?}");
    assert!(on.iter().any(|note| matches!(note, Note::Stopped(_))), "{on:?}");
    assert_eq!(candidate(&run).phase, Phase::Sealing);
    assert!(!run.world.runs(run.world.store.restart.as_ref().unwrap().instance));
}

#[test]
fn odin_loss_preserves_current_continuity_and_routes_and_blocks_graph_changes() {
    let mut run = admitted(terms());
    run.world.odin = false;
    let old = run.world.store.admitted.unwrap().member;
    run.world.kill_instance(old.instance);
    run.until(|world| world.route.is_some_and(|route| route != old) && world.store.restart.is_none());
    let serving = run.world.route;
    deploy(&mut run, Behavior::Good, terms());
    let on = (0..20).map(|_| waits_on(&mut run)).last().unwrap();
    assert!(on.iter().any(|note| matches!(note, Note::Unknown(_))), "{on:?}");
    assert_eq!((run.world.route, candidate(&run).taken), (serving, None));
}

#[test]
fn the_incumbent_remains_routed_until_the_candidate_has_signed_active_health() {
    let mut run = admitted(terms());
    let old = run.world.route;
    deploy(&mut run, Behavior::NeverReady, terms());
    until_phase(&mut run, Phase::AwaitingReady);
    for _ in 0..50 {
        run.world.advance_clock(Duration::from_secs(30));
        waits_on(&mut run);
        assert_eq!(run.world.route, old);
    }
    // The candidate held the lease, so only an operator can roll back. The status suggests the command.
    let on = notes(decide(&mut run));
    let commands: Vec<_> = on.iter().filter_map(Note::command).collect();
    assert_eq!(commands, ["idunn expire up-2 --accept-writes"]);
    assert_eq!(run.world.store.incidents.len(), 1);
}

#[test]
fn restored_stale_lease_and_route_are_replaced() {
    let mut run = admitted(terms());
    let (old, lease) = (run.world.store.admitted.unwrap().member, run.world.lease_record.unwrap());
    deploy(&mut run, Behavior::Good, terms());
    run.settle(|_, _| Fault::None).unwrap();
    // Simulate restoring the route and lease files from an old backup.
    (run.world.route, run.world.lease_record) = (Some(old), Some(lease));
    run.settle(|_, _| Fault::None).unwrap();
    assert_ne!(run.world.lease_record.unwrap().instance, old.instance);
}

#[test]
fn service_stays_down_until_the_next_deployment() {
    let mut run = admitted(terms());
    let old = run.world.store.admitted.unwrap();
    assert!(matches!(run.world.store.check_removal(), Err(idunn_promotion::Refused::Up(_))));
    run.submit(Kind::Down);
    run.until(|world| world.store.down.is_some());
    // The process keeps running, with its lease, while it drains.
    run.until(|world| world.route.is_none());
    assert!(run.world.runs(old.member.instance) && run.world.lease_record.is_some());
    run.settle(|_, _| Fault::None).unwrap();
    assert!(!run.world.runs(old.member.instance) && run.world.lease_record.is_none());
    assert_eq!(run.world.store.check_removal(), Ok(()));
    run.world.reboot();
    run.settle(|_, _| Fault::None).unwrap();
    assert!(run.world.store.restart.is_none() && run.world.store.incidents.is_empty());
    // The existing release is reused.
    run.submit(Kind::Deploy);
    run.settle(|_, _| Fault::None).unwrap();
    let new = run.world.store.admitted.unwrap();
    assert_eq!((new.sealed, run.world.route), (old.sealed, Some(new.member)));
}

#[test]
fn deployment_times_out_if_processes_are_unobservable() {
    let mut run = admitted(terms());
    deploy(&mut run, Behavior::NeverAnswers, terms());
    until_phase(&mut run, Phase::Warming);
    let started = run.world.now;
    for _ in 0..1000 {
        run.world.observe(&mut run.memory, &mut run.random, false).unwrap();
        run.memory.observed.processes = None;
        match next(&run.world.store, &run.memory.observed, run.world.now) {
            Step::Write(state) => run.world.store = *state,
            Step::Do(effect) => run.world.apply(&effect, &mut run.memory).unwrap(),
            Step::Wait(wait) => run.world.advance_clock(wait.wake.unwrap()),
        }
        if run.world.store.deployment.is_none() {
            break;
        }
    }
    assert!(run.world.store.deployment.is_none(), "{:?}", run.world.store.deployment);
    assert!(run.world.now.since(&started) < Duration::from_secs(700));
    // An operator can complete the abort without waiting for the timeout.
    deploy(&mut run, Behavior::NeverAnswers, terms());
    until_phase(&mut run, Phase::Warming);
    let (id, now) = (&candidate(&run).id, run.world.now);
    let aborted = run.world.store.cancel(id, "ann", now).unwrap();
    let ended = aborted.expire(id, "ann", Writes::Refuse, now).unwrap();
    assert_eq!(ended.deployment.unwrap().phase, Phase::Complete);
}

#[test]
fn unobservable_shutdown_opens_an_incident() {
    let mut run = admitted(terms());
    run.submit(Kind::Down);
    until_phase(&mut run, Phase::Ending);
    for _ in 0..100 {
        run.world.observe(&mut run.memory, &mut run.random, false).unwrap();
        run.memory.observed.processes = None;
        match next(&run.world.store, &run.memory.observed, run.world.now) {
            Step::Write(state) => run.world.store = *state,
            Step::Do(effect) => run.world.apply(&effect, &mut run.memory).unwrap(),
            Step::Wait(wait) => run.world.advance_clock(wait.wake.unwrap()),
        }
        if !run.world.store.incidents.is_empty() {
            break;
        }
    }
    let conditions: Vec<_> = run.world.store.incidents.iter().map(|incident| incident.condition.clone()).collect();
    assert_eq!(conditions, [Condition::OperatorRequired(candidate(&run).id.clone())]);
}

/// Advances the clock by `minutes`, reconciling once per minute.
fn run_for_minutes(run: &mut Run, minutes: u64) {
    for _ in 0..minutes {
        waits_on(run);
        run.world.advance_clock(Duration::from_secs(60));
    }
}

#[test]
fn hung_service_is_restarted_but_a_brief_stall_is_tolerated() {
    let mut run = admitted(terms());
    let old = run.world.store.admitted.unwrap();
    run.world.stall();
    run_for_minutes(&mut run, 10);
    assert_eq!(run.world.store.admitted, Some(old));

    run.world.hang(0);
    run.world.brake = stop(Reading::Engaged { by: "eve".to_owned(), reason: "it is debugged".to_owned() });
    run_for_minutes(&mut run, 10);
    let on = waits_on(&mut run);
    assert!(on.iter().any(|note| matches!(note, Note::Braked(_))), "{on:?}");
    assert!(run.world.runs(old.member.instance), "the process was stopped while the brake blocked its restart");

    run.world.brake = stop(Reading::Clear);
    run.until(|world| world.store.restart.is_some());
    assert_eq!(run.world.store.incidents[0].condition, Condition::Unresponsive);
    run.settle(|_, _| Fault::None).unwrap();
    let new = run.world.store.admitted.unwrap();
    assert_eq!((new.sealed, new.member == old.member), (old.sealed, false));
}

#[test]
fn worker_needs_no_route_and_never_overlaps() {
    let worker = Terms { routed: false, rollout: Rollout::StopFirst, ..terms() };
    let mut run = admitted(worker);
    let old = run.world.store.admitted.unwrap().member;
    deploy(&mut run, Behavior::Good, worker);
    until_phase(&mut run, Phase::Warming);
    assert!(!run.world.runs(old.instance));
    until_phase(&mut run, Phase::Complete);
    assert_eq!((run.world.route, run.world.lease_record.map(|lease| lease.epoch)), (None, Some(2)));
}

#[test]
fn restart_backoff_applies_after_a_long_uptime() {
    let mut run = admitted(terms());
    run.world.advance_clock(Duration::from_secs(3600));
    run.world.kill(0);
    run.until(|world| world.store.restart.is_some());
    for _ in 0..2 {
        let on = waits_on(&mut run);
        assert!(on.contains(&Note::Pause(Duration::from_secs(5))), "{on:?}");
        run.world.advance_clock(Duration::from_secs(2));
    }
}

#[test]
fn incident_stays_open_while_the_candidate_crash_loops() {
    let mut run = admitted(terms());
    run.world.advance_clock(Duration::from_secs(3600));
    deploy(&mut run, Behavior::ExitsWithLease, terms());
    let is_open = |world: &crate::world::World| {
        world.store.incidents.iter().any(|incident| incident.condition == Condition::ContinuityExhausted)
    };
    run.until(is_open);
    for _ in 0..100 {
        run.round(|_, _| Fault::None, false).unwrap();
        run.world.advance_clock(Duration::from_secs(5));
        assert!(is_open(&run.world));
    }
}

#[test]
fn the_first_crash_with_the_lease_requires_an_operator() {
    let mut run = admitted(Terms { slots: 3, ..terms() });
    deploy(&mut run, Behavior::ExitsWithLease, terms());
    run.until(|world| !world.store.incidents.is_empty());
    let Transaction { id, attempt, .. } = candidate(&run).clone();
    assert_eq!((attempt, &run.world.store.incidents[0].condition), (2, &Condition::OperatorRequired(id.clone())));
    assert!(waits_on(&mut run).contains(&Note::Operator(id)));
    run.settle(|_, _| Fault::None).unwrap();
    assert_eq!(run.world.deployed_release(), Some(0));
}

#[test]
fn a_restart_request_that_an_older_daemon_began_is_completed() {
    let mut run = admitted(terms());
    let before = run.world.store.admitted.unwrap();
    deploy(&mut run, Behavior::Good, terms());
    until_phase(&mut run, Phase::Sealing);
    run.world.store.deployment.as_mut().unwrap().kind = Kind::Restart;
    run.settle(|_, _| Fault::None).unwrap();
    let after = run.world.store.admitted.unwrap();
    assert!(after.sealed == before.sealed && after.member != before.member);
}
