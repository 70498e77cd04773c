//! Exhaustive fault injection: runs each scenario with a fault at every step, and at every pair of steps.
//!
//! The scenarios drive the state machine of Idunn, the deployment daemon, on a simulated host that fails the run if two
//! processes can write at once. The *admitted* process is the one in service, and the *candidate* is its replacement.
//! The *fence* is the point at which the old process must stop writing. `Terms` are rollout settings, and `kill(0)`
//! kills the oldest process.

use crate::schedule::{Fault, Simulation};
use crate::world::{Behavior, DriverBug, terms};
use idunn_promotion::{Kind, Phase, Product, Rollout, Step, Terms, Writes};

/// A sequence of commands. `expected_release` is the index of the release that must be deployed at the end, provided that
/// faults affect only the daemon.
struct Scenario {
    name: &'static str,
    /// The releases deployed during setup.
    initial_releases: &'static [Behavior],
    /// The action under test.
    action: fn(&mut Simulation),
    terms: fn() -> Terms,
    expected_release: usize,
}

fn stateless_terms() -> Terms {
    Terms { leased: false, ..terms() }
}

/// A service with no route, of which only one process may run.
fn worker_terms() -> Terms {
    Terms { routed: false, rollout: Rollout::StopFirst, ..terms() }
}

fn site_terms() -> Terms {
    Terms { product: Product::Site, routed: false, leased: false, ..terms() }
}

fn deploy(sim: &mut Simulation, behavior: Behavior, terms: Terms) {
    sim.world.add_release(terms, behavior);
    sim.submit(Kind::Deploy);
}

const GOOD: Behavior = Behavior::Good;

/// Expected result: no release is deployed.
const NO_RELEASE: usize = usize::MAX;

/// Expected result: the release is admitted, but the service is down.
const SERVICE_DOWN: usize = usize::MAX - 1;

const SCENARIOS: [Scenario; 20] = [
    Scenario {
        name: "deployment of the admitted release",
        initial_releases: &[GOOD],
        action: |sim| sim.submit(Kind::Deploy),
        terms,
        expected_release: 0,
    },
    Scenario {
        name: "down",
        initial_releases: &[GOOD],
        action: |sim| sim.submit(Kind::Down),
        terms,
        expected_release: SERVICE_DOWN,
    },
    Scenario {
        name: "down while it is restarted",
        initial_releases: &[GOOD],
        action: |sim| {
            sim.world.kill(0);
            sim.run_until(|world| world.store.restart.as_ref().is_some_and(|tx| tx.phase == Phase::AwaitingReady));
            sim.submit(Kind::Down);
        },
        terms,
        expected_release: SERVICE_DOWN,
    },
    Scenario {
        name: "down and up again",
        initial_releases: &[GOOD],
        action: |sim| {
            sim.submit(Kind::Down);
            sim.submit(Kind::Deploy);
        },
        terms,
        expected_release: 0,
    },
    Scenario {
        name: "down while it is restarted, and a failed deployment",
        initial_releases: &[GOOD],
        action: |sim| {
            sim.world.kill(0);
            sim.run_until(|world| world.store.restart.is_some());
            sim.submit(Kind::Down);
            deploy(sim, Behavior::ReportsFailure, terms());
        },
        terms,
        expected_release: 0,
    },
    Scenario {
        name: "removal",
        initial_releases: &[GOOD],
        action: |sim| {
            sim.submit(Kind::Down);
            sim.run_until(|world| world.store.down.is_some() && world.store.deployment.is_none());
            sim.submit(Kind::Remove);
        },
        terms,
        expected_release: NO_RELEASE,
    },
    Scenario {
        name: "first deployment",
        initial_releases: &[],
        action: |sim| deploy(sim, GOOD, terms()),
        terms,
        expected_release: 0,
    },
    Scenario {
        name: "deployment",
        initial_releases: &[GOOD],
        action: |sim| deploy(sim, GOOD, terms()),
        terms,
        expected_release: 1,
    },
    Scenario {
        name: "deployment that migrates state",
        initial_releases: &[GOOD],
        action: |sim| deploy(sim, Behavior::Migrates, terms()),
        terms,
        expected_release: 1,
    },
    Scenario {
        name: "abort because state cannot be migrated",
        initial_releases: &[GOOD],
        action: |sim| deploy(sim, Behavior::CannotMigrate, terms()),
        terms,
        expected_release: 0,
    },
    Scenario {
        name: "abort because the candidate fails after migration",
        initial_releases: &[GOOD],
        action: |sim| deploy(sim, Behavior::FailsAfterMigration, terms()),
        terms,
        expected_release: 0,
    },
    Scenario {
        name: "deployment of a stateless service",
        initial_releases: &[GOOD],
        action: |sim| deploy(sim, GOOD, stateless_terms()),
        terms: stateless_terms,
        expected_release: 1,
    },
    Scenario {
        name: "abort before the fence",
        initial_releases: &[GOOD],
        action: |sim| deploy(sim, Behavior::ReportsFailure, terms()),
        terms,
        expected_release: 0,
    },
    Scenario {
        name: "abort after the fence",
        initial_releases: &[GOOD],
        action: |sim| {
            deploy(sim, GOOD, stateless_terms());
            sim.run_until(|world| world.store.owner().is_some());
            expire(sim, Writes::Refuse);
        },
        terms: stateless_terms,
        expected_release: 0,
    },
    Scenario {
        name: "abort after the lease was issued",
        initial_releases: &[GOOD],
        action: |sim| {
            deploy(sim, Behavior::NeverReady, terms());
            sim.run_until(|world| world.lease_record.is_some_and(|lease| lease.epoch > 1));
            expire(sim, Writes::Accept);
        },
        terms,
        expected_release: 0,
    },
    Scenario {
        name: "deployment of a worker",
        initial_releases: &[GOOD],
        action: |sim| deploy(sim, GOOD, worker_terms()),
        terms: worker_terms,
        expected_release: 1,
    },
    Scenario {
        name: "restart",
        initial_releases: &[GOOD],
        action: |sim| sim.world.kill(0),
        terms,
        expected_release: 0,
    },
    Scenario {
        name: "restart of a hung process",
        initial_releases: &[GOOD],
        action: |sim| sim.world.hang(0),
        terms,
        expected_release: 0,
    },
    Scenario {
        name: "static release",
        initial_releases: &[GOOD],
        action: |sim| deploy(sim, GOOD, site_terms()),
        terms: site_terms,
        expected_release: 1,
    },
    Scenario {
        name: "rollback",
        initial_releases: &[GOOD, GOOD],
        action: |sim| sim.submit(Kind::Rollback),
        terms: site_terms,
        expected_release: 0,
    },
];

/// Aborts the deployment as an operator would. `writes` says whether to do so even if the candidate may have written.
fn expire(sim: &mut Simulation, writes: Writes) {
    let world = &mut sim.world;
    let id = &world.candidate().unwrap().id;
    world.store = world.store.expire(id, "", writes, world.now).unwrap();
}

/// An event to inject at a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Daemon(Fault),
    Reboot,
    KillAdmitted,
    KillCandidate,
}

const EVENTS: [Event; 7] = [
    Event::Daemon(Fault::CrashBefore),
    Event::Daemon(Fault::CrashAfter),
    Event::Daemon(Fault::Fails),
    Event::Daemon(Fault::FailsAfterApplying),
    Event::Reboot,
    Event::KillAdmitted,
    Event::KillCandidate,
];

/// Runs a scenario with `events` injected at the given steps. Returns the number of steps and the trace.
fn run_scenario(scenario: &Scenario, events: &[(usize, Event)], trace: bool) -> (Result<usize, String>, Vec<String>) {
    let mut sim = Simulation::new(1, DriverBug::None, trace);
    sim.world.settling = true;
    let mut steps = 0;
    let result = (|| {
        for behavior in scenario.initial_releases {
            deploy(&mut sim, *behavior, (scenario.terms)());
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
        let is_down = scenario.expected_release == SERVICE_DOWN && sim.world.store.down.is_some();
        match sim.world.deployed_release().map_or(NO_RELEASE, |deployed| if is_down { SERVICE_DOWN } else { deployed })
        {
            deployed if deployed == scenario.expected_release => Ok(steps),
            deployed if scenario.expected_release >= SERVICE_DOWN => {
                Err(format!("release {deployed} is still deployed"))
            }
            NO_RELEASE if !has_host_fault || !scenario.initial_releases.is_empty() => {
                Err("nothing is deployed".to_owned())
            }
            _ if has_host_fault => Ok(steps),
            deployed => Err(format!("release {deployed} is deployed, expected {}", scenario.expected_release)),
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
        Event::KillAdmitted => sim.world.store.admitted.map(|admitted| admitted.member.instance),
        Event::KillCandidate => sim.world.candidate().map(|candidate| candidate.instance),
    };
    if let Some(instance) = instance {
        sim.world.kill_instance(instance);
    }
    Fault::None
}

/// Runs a scenario and returns its number of steps. On failure, prints a trace and panics.
fn assert_passes(scenario: &Scenario, events: &[(usize, Event)]) -> usize {
    run_scenario(scenario, events, false).0.unwrap_or_else(|error| {
        println!("{}", run_scenario(scenario, events, true).1.join("\n"));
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
                for second_step in first_step + 1..steps {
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
