//! Every write and every effect of each kind of transaction, with a mishap at each, and at each two.

use crate::schedule::{Mishap, Run};
use crate::world::{Broken, Nature, terms};
use idunn_promotion::{Kind, Phase, Product, Rollout, Step, Terms, Writes};

/// A transaction, and which of the offered releases stands in the end if nobody but the daemon is disturbed.
struct Scenario {
    name: &'static str,
    /// What is deployed before.
    before: &'static [Nature],
    /// What is done then.
    act: fn(&mut Run),
    terms: fn() -> Terms,
    ends_with: usize,
}

fn stateless() -> Terms {
    Terms { leased: false, ..terms() }
}

/// Nobody connects to it, and it cannot run beside itself.
fn worker() -> Terms {
    Terms { routed: false, rollout: Rollout::StopFirst, ..terms() }
}

fn site() -> Terms {
    Terms { product: Product::Site, routed: false, leased: false, ..terms() }
}

fn deploy(run: &mut Run, nature: Nature, terms: Terms) {
    run.world.offer(terms, nature);
    run.submit(Kind::Deploy);
}

const GOOD: Nature = Nature::Good;

/// What stands when nothing does.
const NOTHING: usize = usize::MAX;

/// What stands when a service is down: its release is there, and serves nobody.
const DOWN: usize = usize::MAX - 1;

const SCENARIOS: [Scenario; 20] = [
    Scenario {
        name: "deployment of what is admitted",
        before: &[GOOD],
        act: |run| run.submit(Kind::Deploy),
        terms,
        ends_with: 0,
    },
    Scenario { name: "down", before: &[GOOD], act: |run| run.submit(Kind::Down), terms, ends_with: DOWN },
    Scenario {
        name: "down while it is restarted",
        before: &[GOOD],
        act: |run| {
            run.world.kill(0);
            run.until(|world| world.store.restart.as_ref().is_some_and(|tx| tx.phase == Phase::AwaitingReady));
            run.submit(Kind::Down);
        },
        terms,
        ends_with: DOWN,
    },
    Scenario {
        name: "down and up again",
        before: &[GOOD],
        act: |run| {
            run.submit(Kind::Down);
            run.submit(Kind::Deploy);
        },
        terms,
        ends_with: 0,
    },
    Scenario {
        name: "down while it is restarted, and a failed deployment",
        before: &[GOOD],
        act: |run| {
            run.world.kill(0);
            run.until(|world| world.store.restart.is_some());
            run.submit(Kind::Down);
            deploy(run, Nature::SaysItFailed, terms());
        },
        terms,
        ends_with: 0,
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
        ends_with: NOTHING,
    },
    Scenario { name: "first deployment", before: &[], act: |run| deploy(run, GOOD, terms()), terms, ends_with: 0 },
    Scenario { name: "deployment", before: &[GOOD], act: |run| deploy(run, GOOD, terms()), terms, ends_with: 1 },
    Scenario {
        name: "deployment that brings state forward",
        before: &[GOOD],
        act: |run| deploy(run, Nature::Migrates, terms()),
        terms,
        ends_with: 1,
    },
    Scenario {
        name: "abort because state cannot be brought forward",
        before: &[GOOD],
        act: |run| deploy(run, Nature::CannotMigrate, terms()),
        terms,
        ends_with: 0,
    },
    Scenario {
        name: "abort because nothing serves with what was made of the state",
        before: &[GOOD],
        act: |run| deploy(run, Nature::MigratesInVain, terms()),
        terms,
        ends_with: 0,
    },
    Scenario {
        name: "deployment of what holds no lease",
        before: &[GOOD],
        act: |run| deploy(run, GOOD, stateless()),
        terms: stateless,
        ends_with: 1,
    },
    Scenario {
        name: "abort before the fence",
        before: &[GOOD],
        act: |run| deploy(run, Nature::SaysItFailed, terms()),
        terms,
        ends_with: 0,
    },
    Scenario {
        name: "abort after the fence",
        before: &[GOOD],
        act: |run| {
            deploy(run, GOOD, stateless());
            run.until(|world| world.store.owner().is_some());
            give_up(run, Writes::Refuse);
        },
        terms: stateless,
        ends_with: 0,
    },
    Scenario {
        name: "abort after the lease was issued",
        before: &[GOOD],
        act: |run| {
            deploy(run, Nature::NeverReady, terms());
            run.until(|world| world.record.is_some_and(|lease| lease.epoch > 1));
            give_up(run, Writes::Accept);
        },
        terms,
        ends_with: 0,
    },
    Scenario {
        name: "deployment of a worker",
        before: &[GOOD],
        act: |run| deploy(run, GOOD, worker()),
        terms: worker,
        ends_with: 1,
    },
    Scenario { name: "restart", before: &[GOOD], act: |run| run.world.kill(0), terms, ends_with: 0 },
    Scenario { name: "restart of what hangs", before: &[GOOD], act: |run| run.world.hang(0), terms, ends_with: 0 },
    Scenario {
        name: "static release",
        before: &[GOOD],
        act: |run| deploy(run, GOOD, site()),
        terms: site,
        ends_with: 1,
    },
    Scenario {
        name: "rollback",
        before: &[GOOD, GOOD],
        act: |run| run.submit(Kind::Rollback),
        terms: site,
        ends_with: 0,
    },
];

fn give_up(run: &mut Run, writes: Writes) {
    let world = &mut run.world;
    let id = &world.candidate().unwrap().id;
    world.store = world.store.expire(id, "", writes, world.now).unwrap();
}

/// What happens at a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Daemon(Mishap),
    Reboot,
    KillAdmitted,
    KillCandidate,
}

const EVENTS: [Event; 7] = [
    Event::Daemon(Mishap::CrashBefore),
    Event::Daemon(Mishap::CrashAfter),
    Event::Daemon(Mishap::Fails),
    Event::Daemon(Mishap::SeemsToFail),
    Event::Reboot,
    Event::KillAdmitted,
    Event::KillCandidate,
];

/// Plays a scenario with events at some steps, and says how many steps it had.
fn play(scenario: &Scenario, events: &[(usize, Event)], trace: bool) -> (Result<usize, String>, Vec<String>) {
    let mut run = Run::new(1, Broken::Nothing, trace);
    run.world.calm = true;
    let mut steps = 0;
    let result = (|| {
        for nature in scenario.before {
            deploy(&mut run, *nature, (scenario.terms)());
            run.settle(|_, _| Mishap::Nothing)?;
        }
        (scenario.act)(&mut run);
        run.settle(|run, step| {
            if matches!(step, Step::Wait(_)) {
                return Mishap::Nothing;
            }
            steps += 1;
            let event = events.iter().find(|(at, _)| at + 1 == steps).map(|(_, event)| *event);
            event.map_or(Mishap::Nothing, |event| befall(run, event))
        })?;
        let disturbed = events.iter().any(|(_, event)| !matches!(event, Event::Daemon(_)));
        let is_down = scenario.ends_with == DOWN && run.world.store.down.is_some();
        match run.world.shows().map_or(NOTHING, |shown| if is_down { DOWN } else { shown }) {
            shown if shown == scenario.ends_with => Ok(steps),
            shown if scenario.ends_with >= DOWN => Err(format!("release {shown} stands, though it was ended")),
            NOTHING if !disturbed || !scenario.before.is_empty() => Err("nothing stands".to_owned()),
            _ if disturbed => Ok(steps),
            shown => Err(format!("release {shown} stands, not {}", scenario.ends_with)),
        }
    })();
    (result, run.trace.unwrap_or_default())
}

fn befall(run: &mut Run, event: Event) -> Mishap {
    run.note(|_| format!("{event:?}"));
    let instance = match event {
        Event::Daemon(mishap) => return mishap,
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
    Mishap::Nothing
}

fn expect(scenario: &Scenario, events: &[(usize, Event)]) -> usize {
    play(scenario, events, false).0.unwrap_or_else(|what| {
        println!("{}", play(scenario, events, true).1.join("\n"));
        panic!("{} with {events:?}: {what}", scenario.name)
    })
}

#[test]
fn idunn_death_during_every_promotion_phase_resumes_or_fails_closed_without_a_second_writer() {
    for scenario in &SCENARIOS {
        let steps = expect(scenario, &[]);
        println!("{}: {steps} steps", scenario.name);
        for first in 0..steps {
            for event in EVENTS {
                expect(scenario, &[(first, event)]);
                for second in first + 1..steps {
                    expect(scenario, &[(first, event), (second, Event::Daemon(Mishap::CrashAfter))]);
                    expect(scenario, &[(first, event), (second, Event::Reboot)]);
                }
            }
        }
    }
}

#[test]
fn nobody_goes_back_unasked_once_clients_were_led_to_a_release_with_state_of_its_own() {
    let scenario = SCENARIOS.iter().find(|scenario| scenario.name.contains("brings state forward")).unwrap();
    let steps = expect(scenario, &[]);
    for first in 0..steps {
        // Until after the second attempt.
        for second in first + 1..2 * steps {
            expect(scenario, &[(first, Event::KillCandidate), (second, Event::KillCandidate)]);
        }
    }
}
