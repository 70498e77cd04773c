//! Unit tests of the deployment state machine: elapsed time, restart backoff, brakes (switches that pause deployments)
//! and operator commands.
//!
//! `submit` queues a command, and its second argument is the queue's capacity. A deployment can be cancelled until it
//! has taken over from the old process; after that, only `expire` aborts it.
//!
//! The tests use one *target* (a service or static site), `lantern`, and one operator, `ann`.

use super::*;
use idunn_runtime::{Digest, Name};
use std::time::Duration;

/// Returns a time `up_seconds` after the boot with the ID `boot`, at which the wall clock shows `unix_seconds`.
fn timestamp(boot: &str, up_seconds: u64, unix_seconds: u64) -> Time {
    Time { boot: Digest::of(boot), up_millis: up_seconds * 1000, unix_millis: unix_seconds * 1000 }
}

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

fn request(id: &str, kind: Operation) -> Request {
    Request { id: name(id), kind, requested_by: "ann".to_owned(), at: timestamp("a", 0, 0) }
}

/// Returns the state after the state machine's next step, which must be a state change.
fn after_next_step(state: &TargetState, now: Time) -> TargetState {
    match next(state, &Observed::default(), now) {
        Step::Write(state) => *state,
        step => panic!("the state should change: {step:?}"),
    }
}

#[test]
fn elapsed_time_ignores_the_wall_clock() {
    let seconds = Duration::from_secs;
    for (earlier, now, elapsed) in [
        (timestamp("a", 10, 1000), timestamp("a", 15, 5), seconds(5)),
        (timestamp("a", 10, 5), timestamp("a", 15, 1_000_000), seconds(5)),
        // After a reboot, the current uptime is the only known lower bound.
        (timestamp("a", 1000, 0), timestamp("b", 7, 0), seconds(7)),
        (timestamp("a", 15, 0), timestamp("a", 10, 0), seconds(0)),
    ] {
        assert_eq!(now.since(&earlier), elapsed);
    }
}

#[test]
fn restarts_wait_five_seconds_doubling_to_five_minutes() {
    let mut restarts = Restarts::default();
    let backoff_seconds: Vec<_> =
        (0..9).map(|_| recovery::record_restart(&mut restarts, timestamp("a", 0, 0)).as_secs()).collect();
    assert_eq!(backoff_seconds, [5, 10, 20, 40, 80, 160, 300, 300, 300]);
    assert_eq!(restarts.recent_times.len(), recovery::CRASH_LOOP_THRESHOLD);
}

#[test]
fn brake_blocks_unless_absent_or_clear() {
    let empty = String::new;
    for (brake_state, expected) in [
        (BrakeState::Absent, true),
        (BrakeState::Clear, true),
        (BrakeState::Engaged { by: empty(), reason: empty() }, false),
        (BrakeState::Unreadable(empty()), false),
    ] {
        let brake = Brake { owner: BrakeOwner::Steward("ann".to_owned()), state: brake_state, clear_command: empty() };
        assert_eq!(brake.is_clear(), expected, "{brake}");
    }
}

#[test]
fn invalid_commands_are_rejected_with_a_suggested_fix() {
    let now = timestamp("a", 0, 0);
    let state = TargetState::new(name("lantern"), now);
    let queued = state.submit(request("up-1", Operation::Deploy), 1).unwrap();
    assert_eq!(queued.submit(request("up-1", Operation::Deploy), 1), Err(CommandRejected::Repeated(name("up-1"))));
    assert_eq!(queued.submit(request("up-2", Operation::Deploy), 1), Err(CommandRejected::Full(1)));
    // `NotStatic` means that there is no release to roll back.
    assert_eq!(state.submit(request("up-2", Operation::Rollback), 1), Err(CommandRejected::NotStatic(name("lantern"))));
    assert_eq!(queued.cancel(&name("up-2"), "ann", now), Err(CommandRejected::Unknown(name("up-2"))));
    assert_eq!(queued.cancel(&name("up-1"), "ann", now).unwrap().queue, []);

    let mut started = after_next_step(&queued, now);
    assert_eq!(started.revision, queued.revision + 1);
    assert_eq!(started.expire(&name("up-1"), "ann", Writes::Accept, now), Err(CommandRejected::NotTaken(name("up-1"))));
    // Simulate a takeover (also called fencing), after which the new process may have written data.
    let tx = started.deployment.as_mut().unwrap();
    tx.phase = Phase::AwaitingReady;
    tx.took_over_at = Some(now);
    tx.may_have_written = true;
    assert_eq!(started.cancel(&name("up-1"), "ann", now), Err(CommandRejected::Taken(name("up-1"))));
    let error = started.expire(&name("up-1"), "ann", Writes::Refuse, now).unwrap_err();
    assert!(error.to_string().contains("`idunn expire up-1 --accept-writes`"), "{error}");
    let aborted = started.expire(&name("up-1"), "ann", Writes::Accept, now).unwrap();
    let outcome = aborted.deployment.as_ref().unwrap().outcome.clone();
    assert_eq!(outcome, Some(Outcome::FailedAfterFencing(Failure::Cancelled("ann".to_owned()))));
    // `CommandRejected::Ending` means that the deployment is already aborting.
    assert_eq!(aborted.cancel(&name("up-1"), "ann", now), Err(CommandRejected::Ending(name("up-1"))));
}

/// Returns the state of a target with a deployed service or site.
fn deployed(product: TargetType, now: Time) -> TargetState {
    let policy = RolloutPolicy {
        target_type: product,
        has_route: false,
        needs_lease: false,
        strategy: Rollout::StopFirst,
        port_count: 1,
        retained_releases: 1,
        deadlines: Deadlines::default(),
        drain_timeout: Duration::ZERO,
    };
    let release = ReleaseSpec { id: Digest::of("release"), plan: Digest::of("plan"), policy };
    let backend = Backend { instance: Digest::of("process"), port_index: 0 };
    let is_service = product == TargetType::Service;
    TargetState {
        // The process in service.
        current: is_service.then_some(DeployedInstance { backend, release, serving_since: now }),
        site: (!is_service).then_some(Site { current: release, previous: None, since: now }),
        ..TargetState::new(name("lantern"), now)
    }
}

#[test]
fn down_is_revalidated_when_it_starts() {
    let now = timestamp("a", 0, 0);
    let start_down = |state: &TargetState| {
        // Queue it behind another command, so that it passes validation on submit.
        let state = state.submit(request("up-1", Operation::Deploy), 2).unwrap();
        let state =
            state.submit(request("down-2", Operation::Down), 2).unwrap().cancel(&name("up-1"), "ann", now).unwrap();
        after_next_step(&state, now)
    };
    let site = start_down(&deployed(TargetType::Site, now));
    let failed = Outcome::FailedBeforeFencing(Failure::NotDeployed);
    assert_eq!((site.down_since, site.deployment.unwrap().outcome), (None, Some(failed)));

    let going_down = start_down(&deployed(TargetType::Service, now));
    let cancelled = going_down.cancel(&name("down-2"), "ann", now).unwrap();
    assert_eq!((going_down.down_since, cancelled.down_since), (Some(now), None));

    let later = timestamp("a", 1, 1);
    let already_down = start_down(&TargetState { down_since: Some(later), ..deployed(TargetType::Service, now) });
    // `Over` means that the command has already completed.
    assert_eq!(already_down.cancel(&name("down-2"), "ann", now), Err(CommandRejected::Over(name("down-2"))));
    assert_eq!(
        (already_down.down_since, already_down.deployment.unwrap().outcome),
        (Some(later), Some(Outcome::Unchanged))
    );
}

#[test]
fn cancelled_removal_does_not_mark_the_target_removed() {
    let now = timestamp("a", 0, 0);
    let down = TargetState { down_since: Some(now), ..deployed(TargetType::Service, now) };
    let queued = down.submit(request("remove-1", Operation::Remove), 1).unwrap();
    let started = after_next_step(&queued, now);
    let is_removed = |state: TargetState| {
        let finished = after_next_step(&state, now);
        assert!(!finished.has_command(&name("remove-1")));
        finished.is_removed()
    };
    let cancelled = started.cancel(&name("remove-1"), "ann", now).unwrap();
    assert_eq!(cancelled.check_removal(), Ok(()));
    assert!(!is_removed(cancelled));
    assert!(is_removed(started.expire(&name("remove-1"), "ann", Writes::Refuse, now).unwrap()));
}

#[test]
fn a_restart_replaces_an_unhealthy_process_at_once_only_if_that_tries_a_change() {
    let start = timestamp("a", 0, 0);
    let mut state = deployed(TargetType::Service, start);
    let mut tx = Transaction::new(&state, name("restart-1"), Operation::Restart, String::new(), start);
    tx.phase = Phase::AwaitingReady;
    tx.release = state.current_release();
    tx.took_over_at = Some(start);
    tx.port_index = Some(0);
    state.set_lease_holder(tx.instance, start);
    state.restart = Some(tx.clone());
    // Storing the transaction is a write, and the next instance is named after the revision.
    state.revision += 1;
    let decide = |state: &TargetState, trying_changes: Vec<Digest>, health: Health, now: Time| {
        let probe = ProbeResult {
            instance: tx.instance,
            via: Via::Private,
            sent_at: now,
            response: Ok(ReportedStatus { health, lease_epoch: None }),
            consecutive_failures: 0,
        };
        let observed = Observed {
            processes: Some(Versioned {
                revision: state.revision,
                value: vec![Process { instance: tx.instance, is_running: true }],
            }),
            probe_results: vec![Versioned { revision: state.revision, value: probe }],
            ..Observed::default()
        };
        let handover = handover::Handover { trying_changes, ..handover::Handover::default() };
        match handover::decide(state, &observed, &Some(Versioned { revision: state.revision, value: handover }), now) {
            handover::Decision::Step(step) => step,
            action => panic!("a restart has no snapshot: {action:?}"),
        }
    };
    assert!(matches!(decide(&state, vec![tx.instance], Health::Warming, start), Step::Wait(_)));
    for (health, now) in [(Health::Failed, start), (Health::Warming, timestamp("a", 300, 300))] {
        match decide(&state, Vec::new(), health, now) {
            Step::Wait(_) => {}
            // An overdue restart opens an incident, and keeps its process.
            Step::Write(written) => assert_eq!(written.restart.as_ref().unwrap().instance, tx.instance),
            step => panic!("{health:?} without a change: {step:?}"),
        }
        let Step::Write(replaced) = decide(&state, vec![tx.instance], health, now) else { panic!("{health:?}") };
        let retry = replaced.restart.as_ref().unwrap();
        assert!(recovery::has_candidate_failed(&tx, retry) && !recovery::may_try_change(retry));
        assert_eq!((retry.start_delay, replaced.lease.holder), (Duration::ZERO, None));
        assert_eq!(decide(&replaced, Vec::new(), health, now), Step::Do(Effect::Stop(tx.instance)));
    }
    let Step::Write(rebooted) = decide(&state, vec![tx.instance], Health::Failed, timestamp("b", 0, 0)) else {
        panic!("the process should be replaced");
    };
    assert!(!recovery::has_candidate_failed(&tx, rebooted.restart.as_ref().unwrap()));
}

#[test]
fn new_target_without_observations_waits() {
    let now = timestamp("a", 0, 0);
    let state = TargetState::new(name("lantern"), now);
    assert_eq!(next(&state, &Observed::default(), now), Step::Wait(Wait::default()));
}

#[test]
fn the_state_is_stored_as_a_positional_array() {
    let now = timestamp("a", 0, 0);
    let state = TargetState::new(name("lantern"), now).submit(request("up-1", Operation::Deploy), 1).unwrap();
    let state = after_next_step(&state, now);
    let state = state.submit(request("up-2", Operation::Deploy), 1).unwrap();
    let state = state.cancel(&name("up-1"), "ann", now).unwrap();
    let bytes = rmp_serde::to_vec(&state).unwrap();
    assert_eq!(bytes[0], 0x9b, "the state should be a MessagePack array of 11 fields");
    assert_eq!(rmp_serde::from_slice::<TargetState>(&bytes).unwrap(), state);
}
