//! Scenario tests of the state machine's safety and liveness guarantees, one per guarantee.
//!
//! Each test deploys a service on a simulated host. The *candidate* is the process that a deployment starts, the
//! *lease* is the exclusive right to write data, and the *route* is the proxy's backend. An operator pauses deployments
//! with the deployment brake, and automatic restarts with the lifecycle brake. The wait reasons for these two switches
//! are `Stopped` and `Braked` respectively.
//!
//! A deployment's main phases are `Starting`, `Warming` (the candidate must answer a probe), `Fencing` (the old process
//! loses the lease), `Leasing` (the candidate gets it), `AwaitingReady` and `Routing`.

use crate::schedule::{Fault, Simulation};
use crate::world::{Behavior, DriverBug, operator_brake, stateful_policy};
use idunn_promotion::{
    BrakeState, Condition, Effect, Failure, Health, Operation, Outcome, Phase, ProbeResult, ReportedStatus, Rollout,
    RolloutPolicy, Step, Transaction, UnmetDependency, Versioned, Via, Wait, WaitReason, Writes, next,
    registry_entries,
};
use std::time::Duration;

/// Returns a simulation in which a first release is in service.
pub(super) fn with_deployed_release(policy: RolloutPolicy) -> Simulation {
    let mut sim = Simulation::new(1, DriverBug::None, false);
    deploy(&mut sim, Behavior::Good, policy);
    sim.converge();
    sim
}

/// Queues the deployment of a new release, without running it.
pub(super) fn deploy(sim: &mut Simulation, behavior: Behavior, policy: RolloutPolicy) {
    sim.world.add_release(policy, behavior);
    sim.submit(Operation::Deploy);
}

pub(super) fn deployment(sim: &Simulation) -> &Transaction {
    sim.world.state.deployment.as_ref().unwrap()
}

pub(super) fn run_until_phase(sim: &mut Simulation, phase: Phase) {
    sim.run_until(|world| world.state.deployment.as_ref().is_some_and(|tx| tx.phase == phase));
}

/// An unmet dependency on another service's interface, `entries`. With `before_start`, it blocks the candidate's start;
/// otherwise it blocks only the takeover from the old process.
pub(super) fn unmet_dependency(before_start: bool) -> UnmetDependency {
    UnmetDependency { capability: "entries".parse().unwrap(), before_start, reason: String::new(), help: None }
}

fn waits_for_dependency(sim: &mut Simulation) -> bool {
    run_until_waiting(sim)
        .iter()
        .any(|reason| matches!(reason, WaitReason::Missing(unmet) if unmet.capability.as_str() == "entries"))
}

/// Observes the host and returns the next step without executing it.
fn peek_next_step(sim: &mut Simulation) -> Step {
    sim.world.observe(&mut sim.memory, &mut sim.random, false).unwrap();
    next(&sim.world.state, &sim.memory.observed, sim.world.now)
}

fn wait_reasons(step: Step) -> Vec<WaitReason> {
    match step {
        Step::Wait(wait) => wait.reasons.to_vec(),
        step => panic!("the daemon should wait: {step:?}"),
    }
}

/// Runs the daemon until it waits, and returns the reasons.
fn run_until_waiting(sim: &mut Simulation) -> Vec<WaitReason> {
    for _ in 0..100 {
        if let Step::Wait(Wait { reasons, .. }) = sim.step() {
            return reasons;
        }
    }
    panic!("the daemon should wait within 100 steps")
}

#[test]
fn process_is_registered_as_started_only_after_it_is_observed() {
    let mut sim = with_deployed_release(stateful_policy());
    deploy(&mut sim, Behavior::Good, stateful_policy());
    run_until_phase(&mut sim, Phase::Starting);
    // The candidate is published for service discovery only once it has an address.
    for _ in 0..100 {
        if deployment(&sim).port_index.is_some() {
            break;
        }
        sim.step();
    }
    assert_eq!(deployment(&sim).phase, Phase::Starting);
    let instance = deployment(&sim).instance;
    let registry_entry = |sim: &Simulation| {
        registry_entries(&sim.world.state)
            .into_iter()
            .find(|registry_entry| registry_entry.instance == instance)
            .unwrap()
    };
    assert!(!registry_entry(&sim).has_started);
    run_until_phase(&mut sim, Phase::Warming);
    assert!(registry_entry(&sim).has_started);
}

#[test]
fn stale_or_mismatched_probe_results_do_not_count_as_ready() {
    let mut sim = with_deployed_release(stateful_policy());
    deploy(&mut sim, Behavior::Good, stateful_policy());
    run_until_phase(&mut sim, Phase::AwaitingReady);
    let (revision, sent_at) = (sim.world.state.revision, sim.world.now);
    let old = sim.world.state.current.unwrap().backend.instance;
    let response = Ok(ReportedStatus { health: Health::Active, lease_epoch: Some(sim.world.state.lease.epoch) });
    let expired = ProbeResult {
        instance: deployment(&sim).instance,
        via: Via::Private,
        sent_at,
        response,
        consecutive_failures: 0,
    };
    // A probe result is valid for 30 seconds from when the probe was sent (`asked`).
    sim.world.advance_clock(Duration::from_secs(31));
    let current = ProbeResult { sent_at: sim.world.now, ..expired.clone() };
    let without_lease = Ok(ReportedStatus { health: Health::Active, lease_epoch: None });
    for (case, revision, probe_result, accepted) in [
        ("the right answer", revision, current.clone(), true),
        ("from the previous process", revision, ProbeResult { instance: old, ..current.clone() }, false),
        ("from before the phase", revision - 1, current.clone(), false),
        ("half a minute old", revision, expired, false),
        ("over the wrong path", revision, ProbeResult { via: Via::Route, ..current.clone() }, false),
        ("without the lease", revision, ProbeResult { response: without_lease, ..current }, false),
    ] {
        sim.memory.observed.probe_results = vec![Versioned { revision, value: probe_result }];
        let step = peek_next_step(&mut sim);
        assert_eq!(matches!(step, Step::Write(_)), accepted, "{case}: {step:?}");
    }
}

#[test]
fn unresponsive_candidate_is_aborted_with_the_reason() {
    let mut sim = with_deployed_release(stateful_policy());
    deploy(&mut sim, Behavior::NeverAnswers, stateful_policy());
    run_until_phase(&mut sim, Phase::Warming);
    let reason = "no response".to_owned();
    let reasons = run_until_waiting(&mut sim);
    assert!(reasons.contains(&WaitReason::Unproven(Operation::Deploy, Phase::Warming, reason.clone())), "{reasons:?}");
    sim.world.advance_clock(Duration::from_secs(300));
    run_until_phase(&mut sim, Phase::Aborting);
    let failure = Failure::Unproven(Phase::Warming, reason);
    assert_eq!(deployment(&sim).outcome, Some(Outcome::FailedBeforeFencing(failure)));
}

#[test]
fn draining_ends_early_when_all_clients_disconnect() {
    for kind in [Operation::Deploy, Operation::Down] {
        for (clients_disconnected, min_secs, max_secs) in [(false, 15, 60), (true, 1, 5)] {
            let mut sim = with_deployed_release(stateful_policy());
            sim.world.add_release(stateful_policy(), Behavior::Good);
            sim.submit(kind);
            run_until_phase(&mut sim, if kind == Operation::Down { Phase::Draining } else { Phase::Complete });
            let started = sim.world.now;
            sim.world.clients_disconnected = clients_disconnected;
            sim.run_until(|world| world.state.deployment.as_ref().is_none_or(|tx| tx.phase == Phase::Stopping));
            let elapsed_secs = sim.world.now.since(&started).as_secs();
            assert!((min_secs..max_secs).contains(&elapsed_secs), "{kind:?}, {clients_disconnected}: {elapsed_secs} s");
        }
    }
}

#[test]
fn candidate_gets_lease_and_route_only_in_their_phases() {
    let mut sim = with_deployed_release(stateful_policy());
    let old = sim.world.state.current.unwrap().backend;
    deploy(&mut sim, Behavior::Good, stateful_policy());
    for phase in [Phase::Starting, Phase::Warming, Phase::Fencing, Phase::Leasing] {
        run_until_phase(&mut sim, phase);
        assert_ne!(sim.world.lease_record.map(|lease| lease.instance), Some(deployment(&sim).instance), "{phase:?}");
    }
    run_until_phase(&mut sim, Phase::AwaitingReady);
    assert_eq!(sim.world.lease_record.map(|lease| lease.instance), Some(deployment(&sim).instance));
    run_until_phase(&mut sim, Phase::Routing);
    assert_eq!(sim.world.route, Some(old));
}

#[test]
fn route_and_lease_match_the_current_process() {
    let mut sim = with_deployed_release(stateful_policy());
    deploy(&mut sim, Behavior::Good, stateful_policy());
    run_until_phase(&mut sim, Phase::Complete);
    let current = sim.world.state.current.unwrap().backend;
    assert_eq!(sim.world.route, Some(current));
    assert_eq!(sim.world.lease_record.map(|lease| lease.instance), Some(current.instance));
}

#[test]
fn unmet_dependency_blocks_promotion_and_is_reported() {
    let mut sim = with_deployed_release(stateful_policy());
    deploy(&mut sim, Behavior::Good, stateful_policy());
    run_until_phase(&mut sim, Phase::Warming);
    sim.world.unmet_dependencies = vec![unmet_dependency(false)];
    // Waiting for a dependency never times out.
    for _ in 0..100 {
        assert!(waits_for_dependency(&mut sim));
        assert_eq!(deployment(&sim).phase, Phase::Warming);
        sim.world.advance_clock(Duration::from_secs(100));
    }
    sim.world.unmet_dependencies.clear();
    run_until_phase(&mut sim, Phase::Complete);
    assert_eq!(sim.stats.failed_before_fencing, 0);
}

#[test]
fn process_does_not_start_until_bootstrap_dependencies_are_met() {
    let mut sim = with_deployed_release(stateful_policy());
    for (rollout, before_start) in [(Rollout::Fenced, true), (Rollout::StopFirst, false)] {
        let old = sim.world.state.current.unwrap().backend.instance;
        sim.world.unmet_dependencies = vec![unmet_dependency(before_start)];
        deploy(&mut sim, Behavior::Good, RolloutPolicy { strategy: rollout, has_route: false, ..stateful_policy() });
        sim.run_until(|world| world.state.deployment.as_ref().is_some_and(|tx| tx.release.is_some()));
        for _ in 0..100 {
            assert!(waits_for_dependency(&mut sim));
            assert!(sim.world.is_running(old) && !sim.world.is_running(deployment(&sim).instance));
            sim.world.advance_clock(Duration::from_secs(100));
        }
        sim.world.unmet_dependencies.clear();
        sim.converge();
        assert_ne!(sim.world.state.current.unwrap().backend.instance, old);
    }
}

#[test]
fn deployment_waits_for_a_lagging_proxy_and_reports_it() {
    let mut sim = with_deployed_release(stateful_policy());
    let old = sim.world.route;
    deploy(&mut sim, Behavior::Good, stateful_policy());
    run_until_phase(&mut sim, Phase::Routing);
    // The route change reports success, but the proxy still routes to the old process.
    let mut reloads = 0;
    for _ in 0..100 {
        match sim.step() {
            Step::Wait(wait) => {
                let reports_lag =
                    wait.reasons.iter().any(|reason| matches!(reason, WaitReason::Tried(Effect::Route(_), None)));
                assert!(reports_lag, "{wait:?}");
                sim.world.advance_clock(Duration::from_secs(1));
            }
            Step::Do(Effect::Route(_)) => reloads += 1,
            step => assert!(!matches!(step, Step::Write(_)), "{step:?}"),
        }
        sim.world.route = old;
    }
    assert_eq!(deployment(&sim).phase, Phase::Routing);
    assert!(reloads < 10, "the proxy was reloaded {reloads} times");
}

#[test]
fn exited_process_is_not_removed_while_routed() {
    let mut sim = with_deployed_release(stateful_policy());
    let old = sim.world.route.unwrap().instance;
    deploy(&mut sim, Behavior::Good, RolloutPolicy { has_route: false, ..stateful_policy() });
    let mut withdraw_attempts = 0;
    for _ in 0..200 {
        let fail_withdrawals = |_: &mut Simulation, step: &Step| match step {
            Step::Do(Effect::RemoveRoute) => Fault::Fails,
            _ => Fault::None,
        };
        match sim.step_once(fail_withdrawals, false).unwrap() {
            Step::Do(Effect::RemoveRoute) => withdraw_attempts += 1,
            Step::Wait(wait) => sim.world.advance_clock(wait.requeue_after.unwrap()),
            step => assert_ne!(step, Step::Do(Effect::Remove(old))),
        }
    }
    assert!(withdraw_attempts > 5 && !sim.world.is_running(old), "{withdraw_attempts}");
    sim.converge();
    assert_eq!(sim.world.route, None);
}

#[test]
fn the_old_process_loses_its_lease_before_the_new_one_is_named() {
    let mut sim = with_deployed_release(stateful_policy());
    deploy(&mut sim, Behavior::Good, stateful_policy());
    run_until_phase(&mut sim, Phase::Fencing);
    assert_eq!(sim.world.state.lease.holder, None);
    assert_eq!(peek_next_step(&mut sim), Step::Do(Effect::RevokeLease));
}

#[test]
fn same_release_crash_recovery_works_while_the_deployment_brake_is_engaged() {
    let mut sim = with_deployed_release(stateful_policy());
    sim.world.deployment_brake =
        Some(operator_brake(BrakeState::Engaged { by: "eve".to_owned(), reason: "audit".to_owned() }));
    deploy(&mut sim, Behavior::Good, stateful_policy());
    let old = sim.world.state.current.unwrap();
    sim.world.kill_instance(old.backend.instance);
    sim.run_until(|world| world.state.current.unwrap().backend.instance != old.backend.instance);
    assert_eq!(sim.world.state.current.unwrap().release, old.release);
    let reasons = run_until_waiting(&mut sim);
    let brake_reason = reasons.iter().find(|reason| matches!(reason, WaitReason::Stopped(_))).unwrap();
    assert_eq!(brake_reason.to_string(), "the operator's stop was engaged by \"eve\": audit");
}

#[test]
fn unreadable_brakes_block_restarts_and_deployments() {
    let mut sim = with_deployed_release(stateful_policy());
    sim.world.lifecycle_brake = operator_brake(BrakeState::Unreadable("it is empty".to_owned()));
    sim.world.deployment_brake = Some(operator_brake(BrakeState::Unreadable("it is a link".to_owned())));
    sim.world.kill_oldest_process();
    deploy(&mut sim, Behavior::Good, stateful_policy());
    for _ in 0..20 {
        sim.world.advance_clock(Duration::from_secs(30));
        run_until_waiting(&mut sim);
    }
    let reasons = run_until_waiting(&mut sim);
    assert!(reasons.iter().any(|reason| matches!(reason, WaitReason::Braked(_))), "{reasons:?}");
    assert!(reasons.iter().any(|reason| matches!(reason, WaitReason::Stopped(_))), "{reasons:?}");
    assert_eq!(deployment(&sim).phase, Phase::Preparing);
    assert!(!sim.world.is_running(sim.world.state.restart.as_ref().unwrap().instance));
}

/// Odin is the discovery service, without which a deployment cannot check its dependencies.
#[test]
fn odin_outage_blocks_deployments_but_not_restarts() {
    let mut sim = with_deployed_release(stateful_policy());
    sim.world.odin_reachable = false;
    let old = sim.world.state.current.unwrap().backend;
    sim.world.kill_instance(old.instance);
    sim.run_until(|world| world.route.is_some_and(|route| route != old) && world.state.restart.is_none());
    let serving = sim.world.route;
    deploy(&mut sim, Behavior::Good, stateful_policy());
    let reasons = (0..20).map(|_| run_until_waiting(&mut sim)).last().unwrap();
    assert!(reasons.iter().any(|reason| matches!(reason, WaitReason::Unknown(_))), "{reasons:?}");
    assert_eq!((sim.world.route, deployment(&sim).took_over_at), (serving, None));
}

#[test]
fn old_process_keeps_the_route_until_the_candidate_is_ready() {
    let mut sim = with_deployed_release(stateful_policy());
    let old = sim.world.route;
    deploy(&mut sim, Behavior::NeverReady, stateful_policy());
    run_until_phase(&mut sim, Phase::AwaitingReady);
    for _ in 0..50 {
        sim.world.advance_clock(Duration::from_secs(30));
        run_until_waiting(&mut sim);
        assert_eq!(sim.world.route, old);
    }
    // The candidate held the lease, so only an operator can roll back. The status suggests the command.
    let reasons = wait_reasons(peek_next_step(&mut sim));
    let commands: Vec<_> = reasons.iter().filter_map(WaitReason::command).collect();
    assert_eq!(commands, ["idunn expire up-2 --accept-writes"]);
    assert_eq!(sim.world.state.incidents.len(), 1);
}

#[test]
fn restored_stale_lease_and_route_are_replaced() {
    let mut sim = with_deployed_release(stateful_policy());
    let (old, lease) = (sim.world.state.current.unwrap().backend, sim.world.lease_record.unwrap());
    deploy(&mut sim, Behavior::Good, stateful_policy());
    sim.converge();
    // Simulate restoring the route and lease files from an old backup.
    (sim.world.route, sim.world.lease_record) = (Some(old), Some(lease));
    sim.converge();
    assert_ne!(sim.world.lease_record.unwrap().instance, old.instance);
}

#[test]
fn service_stays_down_until_the_next_deployment() {
    let mut sim = with_deployed_release(stateful_policy());
    let old = sim.world.state.current.unwrap();
    assert!(matches!(sim.world.state.check_removal(), Err(idunn_promotion::CommandRejected::Up(_))));
    sim.submit(Operation::Down);
    sim.run_until(|world| world.state.is_down());
    // The process keeps running, with its lease, while it drains.
    sim.run_until(|world| world.route.is_none());
    assert!(sim.world.is_running(old.backend.instance) && sim.world.lease_record.is_some());
    sim.converge();
    assert!(!sim.world.is_running(old.backend.instance) && sim.world.lease_record.is_none());
    assert_eq!(sim.world.state.check_removal(), Ok(()));
    sim.world.reboot();
    sim.converge();
    assert!(sim.world.state.restart.is_none() && sim.world.state.incidents.is_empty());
    // The existing release is reused.
    sim.submit(Operation::Deploy);
    sim.converge();
    let new = sim.world.state.current.unwrap();
    assert_eq!((new.release, sim.world.route), (old.release, Some(new.backend)));
}

#[test]
fn deployment_times_out_if_processes_are_unobservable() {
    let mut sim = with_deployed_release(stateful_policy());
    deploy(&mut sim, Behavior::NeverAnswers, stateful_policy());
    run_until_phase(&mut sim, Phase::Warming);
    let started = sim.world.now;
    for _ in 0..1000 {
        sim.world.observe(&mut sim.memory, &mut sim.random, false).unwrap();
        sim.memory.observed.processes = None;
        match next(&sim.world.state, &sim.memory.observed, sim.world.now) {
            Step::Write(state) => sim.world.state = *state,
            Step::Do(effect) => sim.world.apply(&effect, &mut sim.memory).unwrap(),
            Step::Wait(wait) => sim.world.advance_clock(wait.requeue_after.unwrap()),
        }
        if sim.world.state.deployment.is_none() {
            break;
        }
    }
    assert!(sim.world.state.deployment.is_none(), "{:?}", sim.world.state.deployment);
    // `Warming` and the abort each time out after 300 seconds.
    assert!(sim.world.now.since(&started) < Duration::from_secs(700));
    // An operator can complete the abort without waiting for the timeout.
    deploy(&mut sim, Behavior::NeverAnswers, stateful_policy());
    run_until_phase(&mut sim, Phase::Warming);
    let (id, now) = (&deployment(&sim).id, sim.world.now);
    let aborted = sim.world.state.cancel(id, "ann", now).unwrap();
    let ended = aborted.expire(id, "ann", Writes::Refuse, now).unwrap();
    assert_eq!(ended.deployment.unwrap().phase, Phase::Complete);
}

#[test]
fn unobservable_shutdown_opens_an_incident() {
    let mut sim = with_deployed_release(stateful_policy());
    sim.submit(Operation::Down);
    run_until_phase(&mut sim, Phase::Stopping);
    for _ in 0..100 {
        sim.world.observe(&mut sim.memory, &mut sim.random, false).unwrap();
        sim.memory.observed.processes = None;
        match next(&sim.world.state, &sim.memory.observed, sim.world.now) {
            Step::Write(state) => sim.world.state = *state,
            Step::Do(effect) => sim.world.apply(&effect, &mut sim.memory).unwrap(),
            Step::Wait(wait) => sim.world.advance_clock(wait.requeue_after.unwrap()),
        }
        if !sim.world.state.incidents.is_empty() {
            break;
        }
    }
    let conditions: Vec<_> = sim.world.state.incidents.iter().map(|incident| incident.condition.clone()).collect();
    assert_eq!(conditions, [Condition::OperatorRequired(deployment(&sim).id.clone())]);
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
    let mut sim = with_deployed_release(stateful_policy());
    let old = sim.world.state.current.unwrap();
    sim.world.stall_probes();
    run_for_minutes(&mut sim, 10);
    assert_eq!(sim.world.state.current, Some(old));

    sim.world.hang_oldest_process();
    sim.world.lifecycle_brake =
        operator_brake(BrakeState::Engaged { by: "eve".to_owned(), reason: "it is debugged".to_owned() });
    run_for_minutes(&mut sim, 10);
    let reasons = run_until_waiting(&mut sim);
    assert!(reasons.iter().any(|reason| matches!(reason, WaitReason::Braked(_))), "{reasons:?}");
    assert!(sim.world.is_running(old.backend.instance), "the process should keep running while the brake is engaged");

    sim.world.lifecycle_brake = operator_brake(BrakeState::Clear);
    sim.run_until(|world| world.state.restart.is_some());
    assert_eq!(sim.world.state.incidents[0].condition, Condition::Unresponsive);
    sim.converge();
    let new = sim.world.state.current.unwrap();
    assert_eq!((new.release, new.backend == old.backend), (old.release, false));
}

#[test]
fn worker_needs_no_route_and_never_overlaps() {
    let worker = RolloutPolicy { has_route: false, strategy: Rollout::StopFirst, ..stateful_policy() };
    let mut sim = with_deployed_release(worker);
    let old = sim.world.state.current.unwrap().backend;
    deploy(&mut sim, Behavior::Good, worker);
    run_until_phase(&mut sim, Phase::Warming);
    assert!(!sim.world.is_running(old.instance));
    run_until_phase(&mut sim, Phase::Complete);
    assert_eq!((sim.world.route, sim.world.lease_record.map(|lease| lease.epoch)), (None, Some(2)));
}

#[test]
fn restart_backoff_applies_after_a_long_uptime() {
    let mut sim = with_deployed_release(stateful_policy());
    sim.world.advance_clock(Duration::from_secs(3600));
    sim.world.kill_oldest_process();
    sim.run_until(|world| world.state.restart.is_some());
    for _ in 0..2 {
        let reasons = run_until_waiting(&mut sim);
        assert!(reasons.contains(&WaitReason::Pause(Duration::from_secs(5))), "{reasons:?}");
        sim.world.advance_clock(Duration::from_secs(2));
    }
}

#[test]
fn incident_stays_open_while_the_candidate_crash_loops() {
    let mut sim = with_deployed_release(stateful_policy());
    sim.world.advance_clock(Duration::from_secs(3600));
    deploy(&mut sim, Behavior::ExitsWithLease, stateful_policy());
    let is_open = |world: &crate::world::World| {
        world.state.incidents.iter().any(|incident| incident.condition == Condition::CrashLoop)
    };
    sim.run_until(is_open);
    for _ in 0..100 {
        sim.step();
        sim.world.advance_clock(Duration::from_secs(5));
        assert!(is_open(&sim.world));
    }
}

#[test]
fn the_first_crash_with_the_lease_requires_an_operator() {
    let mut sim = with_deployed_release(RolloutPolicy { port_count: 3, ..stateful_policy() });
    deploy(&mut sim, Behavior::ExitsWithLease, stateful_policy());
    sim.run_until(|world| !world.state.incidents.is_empty());
    let Transaction { id, attempt, .. } = deployment(&sim).clone();
    assert_eq!((attempt, &sim.world.state.incidents[0].condition), (2, &Condition::OperatorRequired(id.clone())));
    assert!(run_until_waiting(&mut sim).contains(&WaitReason::Operator(id)));
    sim.converge();
    assert_eq!(sim.world.deployed_release(), Some(0));
}

#[test]
fn a_restart_request_that_an_older_daemon_began_is_completed() {
    let mut sim = with_deployed_release(stateful_policy());
    let before = sim.world.state.current.unwrap();
    deploy(&mut sim, Behavior::Good, stateful_policy());
    run_until_phase(&mut sim, Phase::Preparing);
    // Older daemons stored an operator's restart like this, without converting it to `Redeploy`.
    sim.world.state.deployment.as_mut().unwrap().kind = Operation::Restart;
    sim.converge();
    let after = sim.world.state.current.unwrap();
    assert!(after.release == before.release && after.backend != before.backend);
}
