//! A managed Odin that fails or disagrees in each phase of a deployment.

use crate::schedule::{Fault, Run};
use crate::verification::{admitted, candidate, deploy, entries, until_phase};
use crate::world::{Behavior, terms};
use idunn_promotion::{Condition, Phase, Step, Verdict};
use std::time::Duration;

fn outage() -> Verdict {
    Verdict::Unavailable(entries(true))
}

/// Deploys a second release, gives Odin this verdict from `phase` on, and runs past all deadlines.
fn run_with(phase: Phase, verdict: Verdict) -> Run {
    let mut run = admitted(terms());
    run.world.verdict = Some(Verdict::Ready);
    deploy(&mut run, Behavior::Good, terms());
    until_phase(&mut run, phase);
    run.world.verdict = Some(verdict);
    for _ in 0..2000 {
        if let Step::Wait(_) = run.round(|_, _| Fault::None, false).unwrap() {
            run.world.advance_clock(Duration::from_secs(1));
        }
    }
    run
}

#[test]
fn an_outage_before_fencing_holds_the_deployment_but_not_crash_recovery() {
    for phase in [Phase::Sealing, Phase::Warming] {
        let mut run = run_with(phase, outage());
        let crashed = run.world.store.admitted.unwrap().member.instance;
        run.world.kill_instance(crashed);
        run.until(|world| world.store.admitted.unwrap().member.instance != crashed);
        assert_eq!((candidate(&run).phase, run.world.deployed_release()), (phase, Some(0)));
        run.world.verdict = Some(Verdict::Ready);
        run.until(|world| world.deployed_release() == Some(1));
    }
}

#[test]
fn an_unconfirmed_deployment_is_rolled_back_while_it_is_reversible() {
    for (phase, verdict) in [(Phase::Fencing, outage()), (Phase::Warming, Verdict::Disputed(String::new()))] {
        let world = run_with(phase, verdict).world;
        assert_eq!((world.deployed_release(), &world.store.deployment), (Some(0), &None));
        assert_eq!(world.lease_record.unwrap().instance, world.store.admitted.unwrap().member.instance);
    }
}

#[test]
fn a_leased_candidate_gets_no_route_until_odin_reports_it_ready() {
    for verdict in [outage(), Verdict::Present(String::new()), Verdict::Disputed(String::new())] {
        let mut run = run_with(Phase::Leasing, verdict);
        assert_eq!(run.world.route, Some(run.world.store.admitted.unwrap().member));
        assert_eq!(run.world.store.incidents[0].condition, Condition::OperatorRequired(candidate(&run).id.clone()));
        run.world.verdict = Some(Verdict::Ready);
        run.until(|world| world.deployed_release() == Some(1));
    }
}

#[test]
fn a_candidate_that_was_reported_ready_is_promoted_during_an_outage() {
    assert_eq!(run_with(Phase::Routing, outage()).world.deployed_release(), Some(1));
}
