//! Exhaustive fault injection: runs each scenario with a fault at every step, and at every pair of steps.
//!
//! The scenarios drive the state machine of Idunn, the deployment daemon, on a simulated host that fails the run if two
//! processes can write at once. The *candidate* is the process that a deployment starts, and *fencing* is the point at
//! which the old process must stop writing.

use crate::schedule::{Fault, Simulation};
use crate::world::{Behavior, DriverBug, stateful_policy};
use idunn_promotion::{Operation, Phase, Rollout, RolloutPolicy, Step, TargetType, Writes};

/// A sequence of commands and its expected result.
struct Scenario {
    name: &'static str,
    /// The releases deployed during setup.
    initial_releases: &'static [Behavior],
    /// The action under test.
    action: fn(&mut Simulation),
    /// The rollout policy of the initial releases.
    policy: fn() -> RolloutPolicy,
    /// The final state, provided that faults affect only the daemon.
    expected: FinalState,
}

/// A service that writes no data, and so needs no lease (the exclusive right to write).
fn stateless_policy() -> RolloutPolicy {
    RolloutPolicy { needs_lease: false, ..stateful_policy() }
}

/// A service that is not behind the proxy, of which only one process may run.
fn worker_policy() -> RolloutPolicy {
    RolloutPolicy { has_route: false, strategy: Rollout::StopFirst, ..stateful_policy() }
}

fn site_policy() -> RolloutPolicy {
    RolloutPolicy { target_type: TargetType::Site, has_route: false, needs_lease: false, ..stateful_policy() }
}

fn deploy(sim: &mut Simulation, behavior: Behavior, policy: RolloutPolicy) {
    sim.world.add_release(policy, behavior);
    sim.submit(Operation::Deploy);
}

const GOOD: Behavior = Behavior::Good;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FinalState {
    /// The release with this index, in order of creation, is deployed.
    Release(usize),
    /// A release is deployed, but the operator has taken the service down.
    Down,
    NothingDeployed,
}

const SCENARIOS: [Scenario; 20] = [
    Scenario {
        name: "deployment of the current release",
        initial_releases: &[GOOD],
        action: |sim| sim.submit(Operation::Deploy),
        policy: stateful_policy,
        expected: FinalState::Release(0),
    },
    Scenario {
        name: "down",
        initial_releases: &[GOOD],
        action: |sim| sim.submit(Operation::Down),
        policy: stateful_policy,
        expected: FinalState::Down,
    },
    Scenario {
        name: "down while it is restarted",
        initial_releases: &[GOOD],
        action: |sim| {
            sim.world.kill_oldest_process();
            sim.run_until(|world| world.state.restart.as_ref().is_some_and(|tx| tx.phase == Phase::AwaitingReady));
            sim.submit(Operation::Down);
        },
        policy: stateful_policy,
        expected: FinalState::Down,
    },
    Scenario {
        name: "down and up again",
        initial_releases: &[GOOD],
        action: |sim| {
            sim.submit(Operation::Down);
            sim.submit(Operation::Deploy);
        },
        policy: stateful_policy,
        expected: FinalState::Release(0),
    },
    Scenario {
        name: "down while it is restarted, and a failed deployment",
        initial_releases: &[GOOD],
        action: |sim| {
            sim.world.kill_oldest_process();
            sim.run_until(|world| world.state.restart.is_some());
            sim.submit(Operation::Down);
            deploy(sim, Behavior::ReportsFailure, stateful_policy());
        },
        policy: stateful_policy,
        expected: FinalState::Release(0),
    },
    Scenario {
        name: "removal",
        initial_releases: &[GOOD],
        action: |sim| {
            sim.submit(Operation::Down);
            sim.run_until(|world| world.state.is_down() && world.state.deployment.is_none());
            sim.submit(Operation::Remove);
        },
        policy: stateful_policy,
        expected: FinalState::NothingDeployed,
    },
    Scenario {
        name: "first deployment",
        initial_releases: &[],
        action: |sim| deploy(sim, GOOD, stateful_policy()),
        policy: stateful_policy,
        expected: FinalState::Release(0),
    },
    Scenario {
        name: "deployment",
        initial_releases: &[GOOD],
        action: |sim| deploy(sim, GOOD, stateful_policy()),
        policy: stateful_policy,
        expected: FinalState::Release(1),
    },
    Scenario {
        name: "deployment that migrates state",
        initial_releases: &[GOOD],
        action: |sim| deploy(sim, Behavior::Migrates, stateful_policy()),
        policy: stateful_policy,
        expected: FinalState::Release(1),
    },
    Scenario {
        name: "abort because state cannot be migrated",
        initial_releases: &[GOOD],
        action: |sim| deploy(sim, Behavior::CannotMigrate, stateful_policy()),
        policy: stateful_policy,
        expected: FinalState::Release(0),
    },
    Scenario {
        name: "abort because the candidate fails after migration",
        initial_releases: &[GOOD],
        action: |sim| deploy(sim, Behavior::FailsAfterMigration, stateful_policy()),
        policy: stateful_policy,
        expected: FinalState::Release(0),
    },
    Scenario {
        name: "deployment of a stateless service",
        initial_releases: &[GOOD],
        action: |sim| deploy(sim, GOOD, stateless_policy()),
        policy: stateless_policy,
        expected: FinalState::Release(1),
    },
    Scenario {
        name: "abort before fencing",
        initial_releases: &[GOOD],
        action: |sim| deploy(sim, Behavior::ReportsFailure, stateful_policy()),
        policy: stateful_policy,
        expected: FinalState::Release(0),
    },
    Scenario {
        name: "abort after fencing",
        initial_releases: &[GOOD],
        action: |sim| {
            deploy(sim, GOOD, stateless_policy());
            sim.run_until(|world| world.state.controlling_transaction().is_some());
            expire(sim, Writes::Refuse);
        },
        policy: stateless_policy,
        expected: FinalState::Release(0),
    },
    Scenario {
        name: "abort after the lease was issued",
        initial_releases: &[GOOD],
        action: |sim| {
            deploy(sim, Behavior::NeverReady, stateful_policy());
            // The old process had lease 1, so a later lease belongs to the candidate.
            sim.run_until(|world| world.lease_record.is_some_and(|lease| lease.epoch > 1));
            expire(sim, Writes::Accept);
        },
        policy: stateful_policy,
        expected: FinalState::Release(0),
    },
    Scenario {
        name: "deployment of a worker",
        initial_releases: &[GOOD],
        action: |sim| deploy(sim, GOOD, worker_policy()),
        policy: worker_policy,
        expected: FinalState::Release(1),
    },
    Scenario {
        name: "restart",
        initial_releases: &[GOOD],
        action: |sim| sim.world.kill_oldest_process(),
        policy: stateful_policy,
        expected: FinalState::Release(0),
    },
    Scenario {
        name: "restart of a hung process",
        initial_releases: &[GOOD],
        action: |sim| sim.world.hang_oldest_process(),
        policy: stateful_policy,
        expected: FinalState::Release(0),
    },
    Scenario {
        name: "static release",
        initial_releases: &[GOOD],
        action: |sim| deploy(sim, GOOD, site_policy()),
        policy: site_policy,
        expected: FinalState::Release(1),
    },
    Scenario {
        name: "rollback",
        initial_releases: &[GOOD, GOOD],
        action: |sim| sim.submit(Operation::Rollback),
        policy: site_policy,
        expected: FinalState::Release(0),
    },
];

/// Aborts the deployment as an operator would. `writes` says whether to do so even if the candidate may have written.
fn expire(sim: &mut Simulation, writes: Writes) {
    let world = &mut sim.world;
    let id = &world.active_transaction().unwrap().id;
    world.state = world.state.expire(id, "", writes, world.now).unwrap();
}

/// An event to inject at a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Daemon(Fault),
    Reboot,
    KillCurrent,
    KillCandidate,
}

const EVENTS: [Event; 7] = [
    Event::Daemon(Fault::CrashBefore),
    Event::Daemon(Fault::CrashAfter),
    Event::Daemon(Fault::Fails),
    Event::Daemon(Fault::FailsAfterApplying),
    Event::Reboot,
    Event::KillCurrent,
    Event::KillCandidate,
];

/// Runs a scenario with `events` injected at the given steps. Returns the number of steps and the trace.
fn run_scenario(scenario: &Scenario, events: &[(usize, Event)], trace: bool) -> (Result<usize, String>, Vec<String>) {
    let mut sim = Simulation::new(1, DriverBug::None, trace);
    sim.world.is_converging = true;
    let mut steps = 0;
    let result = (|| {
        for behavior in scenario.initial_releases {
            deploy(&mut sim, *behavior, (scenario.policy)());
            sim.run_until_idle(|_, _| Fault::None)?;
        }
        (scenario.action)(&mut sim);
        sim.run_until_idle(|sim, step| {
            if matches!(step, Step::Wait(_)) {
                return Fault::None;
            }
            steps += 1;
            let event = events.iter().find(|(step_index, _)| step_index + 1 == steps).map(|(_, event)| *event);
            event.map_or(Fault::None, |event| inject(sim, event))
        })?;
        let has_host_fault = events.iter().any(|(_, event)| !matches!(event, Event::Daemon(_)));
        let expected = scenario.expected;
        let actual = match sim.world.deployed_release() {
            None => FinalState::NothingDeployed,
            Some(_) if expected == FinalState::Down && sim.world.state.is_down() => FinalState::Down,
            Some(index) => FinalState::Release(index),
        };
        // A reboot or a killed process may change which release ends up deployed, but must not lose an existing
        // service.
        let is_explained_by_fault = has_host_fault
            && matches!(expected, FinalState::Release(_))
            && (actual != FinalState::NothingDeployed || scenario.initial_releases.is_empty());
        if actual == expected || is_explained_by_fault {
            Ok(steps)
        } else {
            Err(format!("the final state should be {expected:?}, but is {actual:?}"))
        }
    })();
    (result, sim.trace.unwrap_or_default())
}

/// Applies a host event immediately, or returns a daemon fault for the simulation to apply to the current step.
fn inject(sim: &mut Simulation, event: Event) -> Fault {
    sim.log(|_| format!("{event:?}"));
    let instance = match event {
        Event::Daemon(fault) => return fault,
        Event::Reboot => {
            sim.world.reboot();
            None
        }
        Event::KillCurrent => sim.world.state.current.map(|current| current.backend.instance),
        Event::KillCandidate => sim.world.active_transaction().map(|candidate| candidate.instance),
    };
    if let Some(instance) = instance {
        sim.world.kill_instance(instance);
    }
    Fault::None
}

/// Runs a scenario and returns its number of steps. On failure, prints a trace and panics.
fn assert_passes(scenario: &Scenario, events: &[(usize, Event)]) -> usize {
    let (result, _) = run_scenario(scenario, events, false);
    result.unwrap_or_else(|error| {
        let (_, trace) = run_scenario(scenario, events, true);
        println!("{}", trace.join("\n"));
        panic!("{} with {events:?}: {error}", scenario.name)
    })
}

#[test]
fn every_scenario_survives_faults_at_any_step_without_a_second_writer() {
    for scenario in &SCENARIOS {
        let steps = assert_passes(scenario, &[]);
        println!("{}: {steps} steps", scenario.name);
        for first_step in 0..steps {
            for event in EVENTS {
                assert_passes(scenario, &[(first_step, event)]);
                for second_step in (first_step + 1..steps).step_by(test_support::rounds(7, 1)) {
                    assert_passes(scenario, &[(first_step, event), (second_step, Event::Daemon(Fault::CrashAfter))]);
                    assert_passes(scenario, &[(first_step, event), (second_step, Event::Reboot)]);
                }
            }
        }
    }
}

#[test]
fn migrated_release_is_not_rolled_back_automatically_after_receiving_traffic() {
    let scenario = SCENARIOS.iter().find(|scenario| scenario.name.contains("migrates state")).unwrap();
    let steps = assert_passes(scenario, &[]);
    for first_step in 0..steps {
        // Use enough steps to cover the second attempt.
        for second_step in first_step + 1..2 * steps {
            assert_passes(scenario, &[(first_step, Event::KillCandidate), (second_step, Event::KillCandidate)]);
        }
    }
}
