//! Exhaustive fault injection: runs each scenario with a fault at every step, and at every pair of steps.

use crate::schedule::{Fault, Run};
use crate::world::{Behavior, DriverBug, terms};
use idunn_promotion::{Kind, Phase, Product, Rollout, Step, Terms, Writes};

/// A sequence of commands. `expected_release` is the index of the release that must be deployed at the end, provided that
/// faults affect only the daemon.
struct Scenario {
    name: &'static str,
    /// The releases deployed during setup.
    before: &'static [Behavior],
    /// The action under test.
    act: fn(&mut Run),
    terms: fn() -> Terms,
    expected_release: usize,
}

fn stateless() -> Terms {
    Terms { leased: false, ..terms() }
}

/// A service with no route, of which only one process may run.
fn worker() -> Terms {
    Terms { routed: false, rollout: Rollout::StopFirst, ..terms() }
}

fn site() -> Terms {
    Terms { product: Product::Site, routed: false, leased: false, ..terms() }
}

fn deploy(run: &mut Run, behavior: Behavior, terms: Terms) {
    run.world.add_release(terms, behavior);
    run.submit(Kind::Deploy);
}

const GOOD: Behavior = Behavior::Good;

/// Expected result: no release is deployed.
const NOTHING: usize = usize::MAX;

/// Expected result: the release is admitted, but the service is down.
const DOWN: usize = usize::MAX - 1;

const SCENARIOS: [Scenario; 20] = [
    Scenario {
        name: "deployment of the admitted release",
        before: &[GOOD],
        act: |run| run.submit(Kind::Deploy),
        terms,
        expected_release: 0,
    },
    Scenario { name: "down", before: &[GOOD], act: |run| run.submit(Kind::Down), terms, expected_release: DOWN },
    Scenario {
        name: "down while it is restarted",
        before: &[GOOD],
        act: |run| {
            run.world.kill(0);
            run.until(|world| world.store.restart.as_ref().is_some_and(|tx| tx.phase == Phase::AwaitingReady));
            run.submit(Kind::Down);
        },
        terms,
        expected_release: DOWN,
    },
    Scenario {
        name: "down and up again",
        before: &[GOOD],
        act: |run| {
            run.submit(Kind::Down);
            run.submit(Kind::Deploy);
        },
        terms,
        expected_release: 0,
    },
    Scenario {
        name: "down while it is restarted, and a failed deployment",
        before: &[GOOD],
        act: |run| {
            run.world.kill(0);
            run.until(|world| world.store.restart.is_some());
            run.submit(Kind::Down);
            deploy(run, Behavior::ReportsFailure, terms());
        },
        terms,
        expected_release: 0,
    },
    Scenario {
        name: "removal",
        before: &[GOOD],
        act: |run| {
            run.submit(Kind::Down);
            run.until(|world| world.store.down.is_some() && world.store.deployment.is_none());
            run.submit(Kind::Remove);
        },
        terms,
        expected_release: NOTHING,
    },
    Scenario {
        name: "first deployment",
        before: &[],
        act: |run| deploy(run, GOOD, terms()),
        terms,
        expected_release: 0,
    },
    Scenario { name: "deployment", before: &[GOOD], act: |run| deploy(run, GOOD, terms()), terms, expected_release: 1 },
    Scenario {
        name: "deployment that migrates state",
        before: &[GOOD],
        act: |run| deploy(run, Behavior::Migrates, terms()),
        terms,
        expected_release: 1,
    },
    Scenario {
        name: "abort because state cannot be migrated",
        before: &[GOOD],
        act: |run| deploy(run, Behavior::CannotMigrate, terms()),
        terms,
        expected_release: 0,
    },
    Scenario {
        name: "abort because the candidate fails after migration",
        before: &[GOOD],
        act: |run| deploy(run, Behavior::FailsAfterMigration, terms()),
        terms,
        expected_release: 0,
    },
    Scenario {
        name: "deployment of a stateless service",
        before: &[GOOD],
        act: |run| deploy(run, GOOD, stateless()),
        terms: stateless,
        expected_release: 1,
    },
    Scenario {
        name: "abort before the fence",
        before: &[GOOD],
        act: |run| deploy(run, Behavior::ReportsFailure, terms()),
        terms,
        expected_release: 0,
    },
    Scenario {
        name: "abort after the fence",
        before: &[GOOD],
        act: |run| {
            deploy(run, GOOD, stateless());
            run.until(|world| world.store.owner().is_some());
            expire(run, Writes::Refuse);
        },
        terms: stateless,
        expected_release: 0,
    },
    Scenario {
        name: "abort after the lease was issued",
        before: &[GOOD],
        act: |run| {
            deploy(run, Behavior::NeverReady, terms());
            run.until(|world| world.lease_record.is_some_and(|lease| lease.epoch > 1));
            expire(run, Writes::Accept);
        },
        terms,
        expected_release: 0,
    },
    Scenario {
        name: "deployment of a worker",
        before: &[GOOD],
        act: |run| deploy(run, GOOD, worker()),
        terms: worker,
        expected_release: 1,
    },
    Scenario { name: "restart", before: &[GOOD], act: |run| run.world.kill(0), terms, expected_release: 0 },
    Scenario {
        name: "restart of a hung process",
        before: &[GOOD],
        act: |run| run.world.hang(0),
        terms,
        expected_release: 0,
    },
    Scenario {
        name: "static release",
        before: &[GOOD],
        act: |run| deploy(run, GOOD, site()),
        terms: site,
        expected_release: 1,
    },
    Scenario {
        name: "rollback",
        before: &[GOOD, GOOD],
        act: |run| run.submit(Kind::Rollback),
        terms: site,
        expected_release: 0,
    },
];

fn expire(run: &mut Run, writes: Writes) {
    let world = &mut run.world;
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
    let mut run = Run::new(1, DriverBug::None, trace);
    run.world.settling = true;
    let mut steps = 0;
    let result = (|| {
        for behavior in scenario.before {
            deploy(&mut run, *behavior, (scenario.terms)());
            run.settle(|_, _| Fault::None)?;
        }
        (scenario.act)(&mut run);
        run.settle(|run, step| {
            if matches!(step, Step::Wait(_)) {
                return Fault::None;
            }
            steps += 1;
            let event = events.iter().find(|(at, _)| at + 1 == steps).map(|(_, event)| *event);
            event.map_or(Fault::None, |event| inject(run, event))
        })?;
        let disturbed = events.iter().any(|(_, event)| !matches!(event, Event::Daemon(_)));
        let is_down = scenario.expected_release == DOWN && run.world.store.down.is_some();
        match run.world.deployed_release().map_or(NOTHING, |deployed| if is_down { DOWN } else { deployed }) {
            deployed if deployed == scenario.expected_release => Ok(steps),
            deployed if scenario.expected_release >= DOWN => Err(format!("release {deployed} is still deployed")),
            NOTHING if !disturbed || !scenario.before.is_empty() => Err("nothing is deployed".to_owned()),
            _ if disturbed => Ok(steps),
            deployed => Err(format!("release {deployed} is deployed, expected {}", scenario.expected_release)),
        }
    })();
    (result, run.trace.unwrap_or_default())
}

fn inject(run: &mut Run, event: Event) -> Fault {
    run.log(|_| format!("{event:?}"));
    let instance = match event {
        Event::Daemon(fault) => return fault,
        Event::Reboot => {
            run.world.reboot();
            None
        }
        Event::KillAdmitted => run.world.store.admitted.map(|admitted| admitted.member.instance),
        Event::KillCandidate => run.world.candidate().map(|candidate| candidate.instance),
    };
    if let Some(instance) = instance {
        run.world.kill_instance(instance);
    }
    Fault::None
}

fn assert_passes(scenario: &Scenario, events: &[(usize, Event)]) -> usize {
    run_scenario(scenario, events, false).0.unwrap_or_else(|error| {
        println!("{}", run_scenario(scenario, events, true).1.join("\n"));
        panic!("{} with {events:?}: {error}", scenario.name)
    })
}

#[test]
fn idunn_death_during_every_promotion_phase_resumes_or_fails_closed_without_a_second_writer() {
    for scenario in &SCENARIOS {
        let steps = assert_passes(scenario, &[]);
        println!("{}: {steps} steps", scenario.name);
        for first in 0..steps {
            for event in EVENTS {
                assert_passes(scenario, &[(first, event)]);
                for second in first + 1..steps {
                    assert_passes(scenario, &[(first, event), (second, Event::Daemon(Fault::CrashAfter))]);
                    assert_passes(scenario, &[(first, event), (second, Event::Reboot)]);
                }
            }
        }
    }
}

#[test]
fn migrated_release_is_not_rolled_back_automatically_after_receiving_traffic() {
    let scenario = SCENARIOS.iter().find(|scenario| scenario.name.contains("migrates state")).unwrap();
    let steps = assert_passes(scenario, &[]);
    for first in 0..steps {
        // Use enough steps to cover the second attempt.
        for second in first + 1..2 * steps {
            assert_passes(scenario, &[(first, Event::KillCandidate), (second, Event::KillCandidate)]);
        }
    }
}
