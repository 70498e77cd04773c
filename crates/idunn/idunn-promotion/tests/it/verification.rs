//! Scenario tests of the state machine's safety and liveness guarantees, one per guarantee.
//!
//! Each test deploys a service on a simulated host. The *admitted* process is the one in service, and the *candidate*
//! is its replacement. The *lease* is the exclusive right to write data, and the *route* is the proxy's backend. A
//! *brake*, or *stop*, is an operator's switch: the deployment brake blocks deployments, and the lifecycle brake blocks
//! automatic restarts. The *projection* is the list of processes published for Odin, the discovery service.

use crate::schedule::{Fault, Simulation};
use crate::world::{Behavior, DriverBug, operator_stop, terms};
use idunn_promotion::{
    Condition, Effect, Failure, Health, Kind, Missing, Outcome, Phase, Presence, ProbeResult, Reading, Rollout, Seen,
    Step, Terms, Transaction, Via, Wait, WaitReason, Writes, next, projection,
};
use std::time::Duration;

/// Returns a simulation in which a first release, with the rollout settings `terms`, is in service.
pub(super) fn with_deployed_release(terms: Terms) -> Simulation {
    let mut sim = Simulation::new(1, DriverBug::None, false);
    deploy(&mut sim, Behavior::Good, terms);
    sim.run_until_idle(|_, _| Fault::None).unwrap();
    sim
}

/// Queues the deployment of a new release, without running it.
pub(super) fn deploy(sim: &mut Simulation, behavior: Behavior, terms: Terms) {
    sim.world.add_release(terms, behavior);
    sim.submit(Kind::Deploy);
}

/// Returns the deployment in progress.
pub(super) fn candidate(sim: &Simulation) -> &Transaction {
    sim.world.store.deployment.as_ref().unwrap()
}

pub(super) fn run_until_phase(sim: &mut Simulation, phase: Phase) {
    sim.run_until(|world| world.store.deployment.as_ref().is_some_and(|tx| tx.phase == phase));
}

/// An unmet dependency on the capability `entries`.
pub(super) fn unmet_dependency(before_start: bool) -> Missing {
    Missing { capability: "entries".parse().unwrap(), before_start, why: String::new(), help: None }
}

fn waits_for_dependency(sim: &mut Simulation) -> bool {
    run_until_waiting(sim)
        .iter()
        .any(|reason| matches!(reason, WaitReason::Missing(missing) if missing.capability.as_str() == "entries"))
}

/// Observes the host and returns the next step without executing it.
fn decide(sim: &mut Simulation) -> Step {
    sim.world.observe(&mut sim.memory, &mut sim.random, false).unwrap();
    next(&sim.world.store, &sim.memory.observed, sim.world.now)
}

fn wait_reasons(step: Step) -> Vec<WaitReason> {
    match step {
        Step::Wait(wait) => wait.on,
        step => panic!("the daemon should wait: {step:?}"),
    }
}

/// Runs the daemon until it waits, and returns the reasons.
fn run_until_waiting(sim: &mut Simulation) -> Vec<WaitReason> {
    for _ in 0..100 {
        if let Step::Wait(Wait { on: reasons, .. }) = sim.step_once(|_, _| Fault::None, false).unwrap() {
            return reasons;
        }
    }
    panic!("the daemon should wait within 100 steps")
}

#[test]
fn activation_is_published_only_after_the_process_is_observed() {
    let mut sim = with_deployed_release(terms());
    deploy(&mut sim, Behavior::Good, terms());
    run_until_phase(&mut sim, Phase::Starting);
    // The candidate is published only once it has an address.
    for _ in 0..100 {
        if candidate(&sim).slot.is_some() {
            break;
        }
        sim.step_once(|_, _| Fault::None, false).unwrap();
    }
    assert_eq!(candidate(&sim).phase, Phase::Starting);
    let instance = candidate(&sim).instance;
    let projected = |sim: &Simulation| {
        projection(&sim.world.store).into_iter().find(|projected| projected.instance == instance).unwrap()
    };
    assert!(!projected(&sim).activated);
    run_until_phase(&mut sim, Phase::Warming);
    assert!(projected(&sim).activated);
}

#[test]
fn stale_or_mismatched_probe_results_do_not_count_as_ready() {
    let mut sim = with_deployed_release(terms());
    deploy(&mut sim, Behavior::Good, terms());
    run_until_phase(&mut sim, Phase::AwaitingReady);
    let (revision, sent_at) = (sim.world.store.revision, sim.world.now);
    let old = sim.world.store.admitted.unwrap().member.instance;
    let response = Ok(Presence { health: Health::Active, epoch: Some(sim.world.store.lease.epoch) });
    let expired = ProbeResult {
        instance: candidate(&sim).instance,
        via: Via::Private,
        asked: sent_at,
        said: response,
        in_vain: 0,
    };
    sim.world.advance_clock(Duration::from_secs(31));
    let current = ProbeResult { asked: sim.world.now, ..expired.clone() };
    let without_lease = Ok(Presence { health: Health::Active, epoch: None });
    for (case, revision, fact, accepted) in [
        ("the right answer", revision, current.clone(), true),
        ("from the previous process", revision, ProbeResult { instance: old, ..current.clone() }, false),
        ("from before the phase", revision - 1, current.clone(), false),
        ("half a minute old", revision, expired, false),
        ("over the wrong path", revision, ProbeResult { via: Via::Route, ..current.clone() }, false),
        ("without the lease", revision, ProbeResult { said: without_lease, ..current }, false),
    ] {
        sim.memory.observed.answers = vec![Seen { revision, fact }];
        let step = decide(&mut sim);
        assert_eq!(matches!(step, Step::Write(_)), accepted, "{case}: {step:?}");
    }
}

#[test]
fn unresponsive_candidate_is_aborted_with_the_reason() {
    let mut sim = with_deployed_release(terms());
    deploy(&mut sim, Behavior::NeverAnswers, terms());
    run_until_phase(&mut sim, Phase::Warming);
    let reason = "no response".to_owned();
    let reasons = run_until_waiting(&mut sim);
    assert!(reasons.contains(&WaitReason::Unproven(Kind::Deploy, Phase::Warming, reason.clone())), "{reasons:?}");
    sim.world.advance_clock(Duration::from_secs(300));
    run_until_phase(&mut sim, Phase::Aborting);
    let failure = Failure::Unproven(Phase::Warming, reason);
    assert_eq!(candidate(&sim).outcome, Some(Outcome::FailedBeforeFencing(failure)));
}

#[test]
fn draining_ends_early_when_all_clients_disconnect() {
    for kind in [Kind::Deploy, Kind::Down] {
        for (clients_disconnected, min_secs, max_secs) in [(false, 15, 60), (true, 1, 5)] {
            let mut sim = with_deployed_release(terms());
            sim.world.add_release(terms(), Behavior::Good);
            sim.submit(kind);
            run_until_phase(&mut sim, if kind == Kind::Down { Phase::Draining } else { Phase::Complete });
            let started = sim.world.now;
            sim.world.clients_disconnected = clients_disconnected;
            sim.run_until(|world| world.store.deployment.as_ref().is_none_or(|tx| tx.phase == Phase::Ending));
            let elapsed_secs = sim.world.now.since(&started).as_secs();
            assert!((min_secs..max_secs).contains(&elapsed_secs), "{kind:?}, {clients_disconnected}: {elapsed_secs} s");
        }
    }
}

#[test]
fn candidate_gets_lease_and_route_only_in_their_phases() {
    let mut sim = with_deployed_release(terms());
    let old = sim.world.store.admitted.unwrap().member;
    deploy(&mut sim, Behavior::Good, terms());
    for phase in [Phase::Starting, Phase::Warming, Phase::Fencing, Phase::Leasing] {
        run_until_phase(&mut sim, phase);
        assert_ne!(sim.world.lease_record.map(|lease| lease.instance), Some(candidate(&sim).instance), "{phase:?}");
    }
    run_until_phase(&mut sim, Phase::AwaitingReady);
    assert_eq!(sim.world.lease_record.map(|lease| lease.instance), Some(candidate(&sim).instance));
    run_until_phase(&mut sim, Phase::Routing);
    assert_eq!(sim.world.route, Some(old));
}

#[test]
fn route_and_lease_match_the_admitted_process() {
    let mut sim = with_deployed_release(terms());
    deploy(&mut sim, Behavior::Good, terms());
    run_until_phase(&mut sim, Phase::Complete);
    let admitted = sim.world.store.admitted.unwrap().member;
    assert_eq!(sim.world.route, Some(admitted));
    assert_eq!(sim.world.lease_record.map(|lease| lease.instance), Some(admitted.instance));
}

#[test]
fn unmet_dependency_blocks_promotion_and_is_reported() {
    let mut sim = with_deployed_release(terms());
    deploy(&mut sim, Behavior::Good, terms());
    run_until_phase(&mut sim, Phase::Warming);
    sim.world.missing = vec![unmet_dependency(false)];
    // Waiting for a dependency never times out.
    for _ in 0..100 {
        assert!(waits_for_dependency(&mut sim));
        assert_eq!(candidate(&sim).phase, Phase::Warming);
        sim.world.advance_clock(Duration::from_secs(100));
    }
    sim.world.missing.clear();
    run_until_phase(&mut sim, Phase::Complete);
    assert_eq!(sim.stats.failed_before_fencing, 0);
}

#[test]
fn process_does_not_start_until_bootstrap_dependencies_are_met() {
    let mut sim = with_deployed_release(terms());
    for (rollout, before_start) in [(Rollout::Fenced, true), (Rollout::StopFirst, false)] {
        let old = sim.world.store.admitted.unwrap().member.instance;
        sim.world.missing = vec![unmet_dependency(before_start)];
        deploy(&mut sim, Behavior::Good, Terms { rollout, routed: false, ..terms() });
        sim.run_until(|world| world.store.deployment.as_ref().is_some_and(|tx| tx.sealed.is_some()));
        for _ in 0..100 {
            assert!(waits_for_dependency(&mut sim));
            assert!(sim.world.is_running(old) && !sim.world.is_running(candidate(&sim).instance));
            sim.world.advance_clock(Duration::from_secs(100));
        }
        sim.world.missing.clear();
        sim.run_until_idle(|_, _| Fault::None).unwrap();
        assert_ne!(sim.world.store.admitted.unwrap().member.instance, old);
    }
}

#[test]
fn deployment_waits_for_a_lagging_proxy_and_reports_it() {
    let mut sim = with_deployed_release(terms());
    let old = sim.world.route;
    deploy(&mut sim, Behavior::Good, terms());
    run_until_phase(&mut sim, Phase::Routing);
    // The driver reports success, but the proxy still routes to the old process.
    let mut reloads = 0;
    for _ in 0..100 {
        match sim.step_once(|_, _| Fault::None, false).unwrap() {
            Step::Wait(wait) => {
                let reports_lag =
                    wait.on.iter().any(|reason| matches!(reason, WaitReason::Tried(Effect::Route(_), None)));
                assert!(reports_lag, "{wait:?}");
                sim.world.advance_clock(Duration::from_secs(1));
            }
            Step::Do(Effect::Route(_)) => reloads += 1,
            step => assert!(!matches!(step, Step::Write(_)), "{step:?}"),
        }
        sim.world.route = old;
    }
    assert_eq!(candidate(&sim).phase, Phase::Routing);
    assert!(reloads < 10, "the proxy was reloaded {reloads} times");
}

#[test]
fn exited_process_is_not_removed_while_routed() {
    let mut sim = with_deployed_release(terms());
    let old = sim.world.route.unwrap().instance;
    deploy(&mut sim, Behavior::Good, Terms { routed: false, ..terms() });
    let mut withdraw_attempts = 0;
    for _ in 0..200 {
        let fail_withdrawals = |_: &mut Simulation, step: &Step| match step {
            Step::Do(Effect::Withdraw) => Fault::Fails,
            _ => Fault::None,
        };
        match sim.step_once(fail_withdrawals, false).unwrap() {
            Step::Do(Effect::Withdraw) => withdraw_attempts += 1,
            Step::Wait(wait) => sim.world.advance_clock(wait.wake.unwrap()),
            step => assert_ne!(step, Step::Do(Effect::Remove(old))),
        }
    }
    assert!(withdraw_attempts > 5 && !sim.world.is_running(old), "{withdraw_attempts}");
    sim.run_until_idle(|_, _| Fault::None).unwrap();
    assert_eq!(sim.world.route, None);
}

#[test]
fn the_old_process_loses_its_lease_before_the_new_one_is_named() {
    let mut sim = with_deployed_release(terms());
    deploy(&mut sim, Behavior::Good, terms());
    run_until_phase(&mut sim, Phase::Fencing);
    assert_eq!(sim.world.store.lease.holder, None);
    assert_eq!(decide(&mut sim), Step::Do(Effect::Revoke));
}

#[test]
fn same_release_crash_recovery_works_while_the_deployment_brake_is_engaged() {
    let mut sim = with_deployed_release(terms());
    sim.world.deployment_brake =
        Some(operator_stop(Reading::Engaged { by: "eve".to_owned(), reason: "audit".to_owned() }));
    deploy(&mut sim, Behavior::Good, terms());
    let old = sim.world.store.admitted.unwrap();
    sim.world.kill_instance(old.member.instance);
    sim.run_until(|world| world.store.admitted.unwrap().member.instance != old.member.instance);
    assert_eq!(sim.world.store.admitted.unwrap().sealed, old.sealed);
    let reasons = run_until_waiting(&mut sim);
    let stop_reason = reasons.iter().find(|reason| matches!(reason, WaitReason::Stopped(_))).unwrap();
    assert_eq!(stop_reason.to_string(), "the operator's stop was engaged by \"eve\": audit");
}

#[test]
fn unreadable_brakes_block_restarts_and_deployments() {
    let mut sim = with_deployed_release(terms());
    sim.world.lifecycle_brake = operator_stop(Reading::Unreadable("it is empty".to_owned()));
    sim.world.deployment_brake = Some(operator_stop(Reading::Unreadable("it is a link".to_owned())));
    sim.world.kill(0);
    deploy(&mut sim, Behavior::Good, terms());
    for _ in 0..20 {
        sim.world.advance_clock(Duration::from_secs(30));
        run_until_waiting(&mut sim);
    }
    let reasons = run_until_waiting(&mut sim);
    assert!(reasons.iter().any(|reason| matches!(reason, WaitReason::Braked(_))), "{reasons:?}");
    assert!(reasons.iter().any(|reason| matches!(reason, WaitReason::Stopped(_))), "{reasons:?}");
    assert_eq!(candidate(&sim).phase, Phase::Sealing);
    assert!(!sim.world.is_running(sim.world.store.restart.as_ref().unwrap().instance));
}

#[test]
fn odin_outage_blocks_deployments_but_not_restarts() {
    let mut sim = with_deployed_release(terms());
    sim.world.odin_reachable = false;
    let old = sim.world.store.admitted.unwrap().member;
    sim.world.kill_instance(old.instance);
    sim.run_until(|world| world.route.is_some_and(|route| route != old) && world.store.restart.is_none());
    let serving = sim.world.route;
    deploy(&mut sim, Behavior::Good, terms());
    let reasons = (0..20).map(|_| run_until_waiting(&mut sim)).last().unwrap();
    assert!(reasons.iter().any(|reason| matches!(reason, WaitReason::Unknown(_))), "{reasons:?}");
    assert_eq!((sim.world.route, candidate(&sim).taken), (serving, None));
}

#[test]
fn old_process_keeps_the_route_until_the_candidate_is_ready() {
    let mut sim = with_deployed_release(terms());
    let old = sim.world.route;
    deploy(&mut sim, Behavior::NeverReady, terms());
    run_until_phase(&mut sim, Phase::AwaitingReady);
    for _ in 0..50 {
        sim.world.advance_clock(Duration::from_secs(30));
        run_until_waiting(&mut sim);
        assert_eq!(sim.world.route, old);
    }
    // The candidate held the lease, so only an operator can roll back. The status suggests the command.
    let reasons = wait_reasons(decide(&mut sim));
    let commands: Vec<_> = reasons.iter().filter_map(WaitReason::command).collect();
    assert_eq!(commands, ["idunn expire up-2 --accept-writes"]);
    assert_eq!(sim.world.store.incidents.len(), 1);
}

#[test]
fn restored_stale_lease_and_route_are_replaced() {
    let mut sim = with_deployed_release(terms());
    let (old, lease) = (sim.world.store.admitted.unwrap().member, sim.world.lease_record.unwrap());
    deploy(&mut sim, Behavior::Good, terms());
    sim.run_until_idle(|_, _| Fault::None).unwrap();
    // Simulate restoring the route and lease files from an old backup.
    (sim.world.route, sim.world.lease_record) = (Some(old), Some(lease));
    sim.run_until_idle(|_, _| Fault::None).unwrap();
    assert_ne!(sim.world.lease_record.unwrap().instance, old.instance);
}

#[test]
fn service_stays_down_until_the_next_deployment() {
    let mut sim = with_deployed_release(terms());
    let old = sim.world.store.admitted.unwrap();
    assert!(matches!(sim.world.store.check_removal(), Err(idunn_promotion::Refused::Up(_))));
    sim.submit(Kind::Down);
    sim.run_until(|world| world.store.down.is_some());
    // The process keeps running, with its lease, while it drains.
    sim.run_until(|world| world.route.is_none());
    assert!(sim.world.is_running(old.member.instance) && sim.world.lease_record.is_some());
    sim.run_until_idle(|_, _| Fault::None).unwrap();
    assert!(!sim.world.is_running(old.member.instance) && sim.world.lease_record.is_none());
    assert_eq!(sim.world.store.check_removal(), Ok(()));
    sim.world.reboot();
    sim.run_until_idle(|_, _| Fault::None).unwrap();
    assert!(sim.world.store.restart.is_none() && sim.world.store.incidents.is_empty());
    // The existing release is reused.
    sim.submit(Kind::Deploy);
    sim.run_until_idle(|_, _| Fault::None).unwrap();
    let new = sim.world.store.admitted.unwrap();
    assert_eq!((new.sealed, sim.world.route), (old.sealed, Some(new.member)));
}

#[test]
fn deployment_times_out_if_processes_are_unobservable() {
    let mut sim = with_deployed_release(terms());
    deploy(&mut sim, Behavior::NeverAnswers, terms());
    run_until_phase(&mut sim, Phase::Warming);
    let started = sim.world.now;
    for _ in 0..1000 {
        sim.world.observe(&mut sim.memory, &mut sim.random, false).unwrap();
        sim.memory.observed.processes = None;
        match next(&sim.world.store, &sim.memory.observed, sim.world.now) {
            Step::Write(state) => sim.world.store = *state,
            Step::Do(effect) => sim.world.apply(&effect, &mut sim.memory).unwrap(),
            Step::Wait(wait) => sim.world.advance_clock(wait.wake.unwrap()),
        }
        if sim.world.store.deployment.is_none() {
            break;
        }
    }
    assert!(sim.world.store.deployment.is_none(), "{:?}", sim.world.store.deployment);
    assert!(sim.world.now.since(&started) < Duration::from_secs(700));
    // An operator can complete the abort without waiting for the timeout.
    deploy(&mut sim, Behavior::NeverAnswers, terms());
    run_until_phase(&mut sim, Phase::Warming);
    let (id, now) = (&candidate(&sim).id, sim.world.now);
    let aborted = sim.world.store.cancel(id, "ann", now).unwrap();
    let ended = aborted.expire(id, "ann", Writes::Refuse, now).unwrap();
    assert_eq!(ended.deployment.unwrap().phase, Phase::Complete);
}

#[test]
fn unobservable_shutdown_opens_an_incident() {
    let mut sim = with_deployed_release(terms());
    sim.submit(Kind::Down);
    run_until_phase(&mut sim, Phase::Ending);
    for _ in 0..100 {
        sim.world.observe(&mut sim.memory, &mut sim.random, false).unwrap();
        sim.memory.observed.processes = None;
        match next(&sim.world.store, &sim.memory.observed, sim.world.now) {
            Step::Write(state) => sim.world.store = *state,
            Step::Do(effect) => sim.world.apply(&effect, &mut sim.memory).unwrap(),
            Step::Wait(wait) => sim.world.advance_clock(wait.wake.unwrap()),
        }
        if !sim.world.store.incidents.is_empty() {
            break;
        }
    }
    let conditions: Vec<_> = sim.world.store.incidents.iter().map(|incident| incident.condition.clone()).collect();
    assert_eq!(conditions, [Condition::OperatorRequired(candidate(&sim).id.clone())]);
}

/// Advances the clock by `minutes`, reconciling once per minute.
fn run_for_minutes(sim: &mut Simulation, minutes: u64) {
    for _ in 0..minutes {
        run_until_waiting(sim);
        sim.world.advance_clock(Duration::from_secs(60));
    }
}

#[test]
fn hung_service_is_restarted_but_a_brief_stall_is_tolerated() {
    let mut sim = with_deployed_release(terms());
    let old = sim.world.store.admitted.unwrap();
    sim.world.stall_probes();
    run_for_minutes(&mut sim, 10);
    assert_eq!(sim.world.store.admitted, Some(old));

    sim.world.hang(0);
    sim.world.lifecycle_brake =
        operator_stop(Reading::Engaged { by: "eve".to_owned(), reason: "it is debugged".to_owned() });
    run_for_minutes(&mut sim, 10);
    let reasons = run_until_waiting(&mut sim);
    assert!(reasons.iter().any(|reason| matches!(reason, WaitReason::Braked(_))), "{reasons:?}");
    assert!(sim.world.is_running(old.member.instance), "the process should keep running while the brake is engaged");

    sim.world.lifecycle_brake = operator_stop(Reading::Clear);
    sim.run_until(|world| world.store.restart.is_some());
    assert_eq!(sim.world.store.incidents[0].condition, Condition::Unresponsive);
    sim.run_until_idle(|_, _| Fault::None).unwrap();
    let new = sim.world.store.admitted.unwrap();
    assert_eq!((new.sealed, new.member == old.member), (old.sealed, false));
}

#[test]
fn worker_needs_no_route_and_never_overlaps() {
    let worker = Terms { routed: false, rollout: Rollout::StopFirst, ..terms() };
    let mut sim = with_deployed_release(worker);
    let old = sim.world.store.admitted.unwrap().member;
    deploy(&mut sim, Behavior::Good, worker);
    run_until_phase(&mut sim, Phase::Warming);
    assert!(!sim.world.is_running(old.instance));
    run_until_phase(&mut sim, Phase::Complete);
    assert_eq!((sim.world.route, sim.world.lease_record.map(|lease| lease.epoch)), (None, Some(2)));
}

#[test]
fn restart_backoff_applies_after_a_long_uptime() {
    let mut sim = with_deployed_release(terms());
    sim.world.advance_clock(Duration::from_secs(3600));
    sim.world.kill(0);
    sim.run_until(|world| world.store.restart.is_some());
    for _ in 0..2 {
        let reasons = run_until_waiting(&mut sim);
        assert!(reasons.contains(&WaitReason::Pause(Duration::from_secs(5))), "{reasons:?}");
        sim.world.advance_clock(Duration::from_secs(2));
    }
}

#[test]
fn incident_stays_open_while_the_candidate_crash_loops() {
    let mut sim = with_deployed_release(terms());
    sim.world.advance_clock(Duration::from_secs(3600));
    deploy(&mut sim, Behavior::ExitsWithLease, terms());
    let is_open = |world: &crate::world::World| {
        world.store.incidents.iter().any(|incident| incident.condition == Condition::ContinuityExhausted)
    };
    sim.run_until(is_open);
    for _ in 0..100 {
        sim.step_once(|_, _| Fault::None, false).unwrap();
        sim.world.advance_clock(Duration::from_secs(5));
        assert!(is_open(&sim.world));
    }
}

#[test]
fn the_first_crash_with_the_lease_requires_an_operator() {
    let mut sim = with_deployed_release(Terms { slots: 3, ..terms() });
    deploy(&mut sim, Behavior::ExitsWithLease, terms());
    sim.run_until(|world| !world.store.incidents.is_empty());
    let Transaction { id, attempt, .. } = candidate(&sim).clone();
    assert_eq!((attempt, &sim.world.store.incidents[0].condition), (2, &Condition::OperatorRequired(id.clone())));
    assert!(run_until_waiting(&mut sim).contains(&WaitReason::Operator(id)));
    sim.run_until_idle(|_, _| Fault::None).unwrap();
    assert_eq!(sim.world.deployed_release(), Some(0));
}

#[test]
fn a_restart_request_that_an_older_daemon_began_is_completed() {
    let mut sim = with_deployed_release(terms());
    let before = sim.world.store.admitted.unwrap();
    deploy(&mut sim, Behavior::Good, terms());
    run_until_phase(&mut sim, Phase::Sealing);
    sim.world.store.deployment.as_mut().unwrap().kind = Kind::Restart;
    sim.run_until_idle(|_, _| Fault::None).unwrap();
    let after = sim.world.store.admitted.unwrap();
    assert!(after.sealed == before.sealed && after.member != before.member);
}
