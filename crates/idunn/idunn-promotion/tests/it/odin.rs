//! Deployments during which Odin, the discovery service, is unavailable or rejects the candidate, in each phase.
//!
//! Release 0 is in service, and the *candidate* is the process of release 1. The old process loses the right to write
//! in the `Fencing` phase, and the candidate gets it in `Leasing`. From then on the candidate may have written data, so
//! only an operator can roll back. That right is the *lease*, and the *route* is the proxy's backend.

use crate::schedule::Simulation;
use crate::verification::{deploy, deployment, run_until_phase, unmet_dependency, with_deployed_release};
use crate::world::{Behavior, stateful_policy};
use idunn_promotion::{Condition, Phase, Step, Verdict};
use std::time::Duration;

fn outage() -> Verdict {
    Verdict::Unavailable(unmet_dependency(true))
}

fn not_confirmed() -> Verdict {
    Verdict::Disputed(String::new())
}

fn running_but_not_ready() -> Verdict {
    Verdict::Present(String::new())
}

/// Deploys a second release, makes Odin return this verdict from `phase` on, and runs past all deadlines.
fn deploy_with_verdict(phase: Phase, verdict: Verdict) -> Simulation {
    let mut sim = with_deployed_release(stateful_policy());
    sim.world.verdict = Some(Verdict::Ready);
    deploy(&mut sim, Behavior::Good, stateful_policy());
    run_until_phase(&mut sim, phase);
    sim.world.verdict = Some(verdict);
    for _ in 0..2000 {
        if let Step::Wait(_) = sim.step() {
            sim.world.advance_clock(Duration::from_secs(1));
        }
    }
    sim
}

#[test]
fn an_outage_before_fencing_holds_the_deployment_but_not_crash_recovery() {
    for phase in [Phase::Preparing, Phase::Warming] {
        let mut sim = deploy_with_verdict(phase, outage());
        let crashed = sim.world.state.current.unwrap().backend.instance;
        sim.world.kill_instance(crashed);
        sim.run_until(|world| world.state.current.unwrap().backend.instance != crashed);
        assert_eq!((deployment(&sim).phase, sim.world.deployed_release()), (phase, Some(0)));
        sim.world.verdict = Some(Verdict::Ready);
        sim.run_until(|world| world.deployed_release() == Some(1));
    }
}

#[test]
fn an_unconfirmed_deployment_is_rolled_back_while_it_is_reversible() {
    for (phase, verdict) in [(Phase::Fencing, outage()), (Phase::Warming, not_confirmed())] {
        let world = deploy_with_verdict(phase, verdict).world;
        assert_eq!((world.deployed_release(), &world.state.deployment), (Some(0), &None));
        assert_eq!(world.lease_record.unwrap().instance, world.state.current.unwrap().backend.instance);
    }
}

#[test]
fn a_leased_candidate_gets_no_route_until_odin_reports_it_ready() {
    for verdict in [outage(), running_but_not_ready(), not_confirmed()] {
        let mut sim = deploy_with_verdict(Phase::Leasing, verdict);
        assert_eq!(sim.world.route, Some(sim.world.state.current.unwrap().backend));
        assert_eq!(sim.world.state.incidents[0].condition, Condition::OperatorRequired(deployment(&sim).id.clone()));
        sim.world.verdict = Some(Verdict::Ready);
        sim.run_until(|world| world.deployed_release() == Some(1));
    }
}

#[test]
fn a_candidate_that_was_reported_ready_is_promoted_during_an_outage() {
    assert_eq!(deploy_with_verdict(Phase::Routing, outage()).world.deployed_release(), Some(1));
}
