//! A seeded simulation of one requester and two bidders with crashes, PDS outages and an unreliable network.
//!
//! `MARKET_SEEDS=100..200` selects other seeds for the random schedules.
//!
//! Each bidder has capacity for one VM. A *durable step* is a state write or a side effect. `World::run` fails if an
//! invariant is violated, and `started_accepts` has one entry per started VM.

mod runtime;
mod world;
mod year;

use market_protocol::requester::Outcome;
use world::{Defect, Scenario, Violation, World};

fn random_scenario(seed: u64) -> Scenario {
    Scenario { seed, contracts: 2, fault_rate: [0.05, 0.15, 0.3][seed as usize % 3], ..Scenario::default() }
}

/// Returns one scenario for each durable step of a contract, with a crash before that step.
fn crash_scenarios() -> impl Iterator<Item = Scenario> {
    let scenario = Scenario { contracts: 1, ..Scenario::default() };
    let steps = World::run(scenario).unwrap().durable_steps;
    eprintln!("a contract has {steps} durable steps");
    (0..steps).map(move |step| Scenario { crash_at: Some(step), ..scenario })
}

#[test]
fn contract_completes_after_a_crash_at_any_durable_step() {
    for scenario in crash_scenarios().step_by(test_support::rounds(7, 1)) {
        let world = World::run(scenario).unwrap_or_else(|violation| panic!("{violation:?} in {scenario:?}"));
        let result = (world.crashes, world.started_accepts.len(), world.contracts[0].outcome);
        assert_eq!(result, (1, 1, Some(Outcome::Complete)), "{scenario:?}");
        assert_eq!(world.contracts[0].guest_events().last_seq(), 1, "the guest did not reply in {scenario:?}");
    }
}

#[test]
fn third_contract_fails_after_trying_both_full_bidders() {
    let world = World::run(Scenario { contracts: 3, ..Scenario::default() }).unwrap();
    assert_eq!(world.started_accepts.len(), 2);
    let failed = world.contracts.iter().find(|contract| contract.outcome == Some(Outcome::NoReceipt)).unwrap();
    assert_eq!(failed.message.matches("too little free capacity").count(), 2, "{}", failed.message);
}

#[test]
fn invariants_hold_under_random_faults() {
    let seeds = std::env::var("MARKET_SEEDS").unwrap_or_else(|_| test_support::rounds("0..9", "0..30").into());
    let (first, end) = seeds.split_once("..").expect("MARKET_SEEDS has the form FIRST..END");
    let (mut vms, mut crashes, mut outcomes) = (0, 0, std::collections::BTreeMap::<String, u32>::new());
    for scenario in (first.parse().unwrap()..end.parse().unwrap()).map(random_scenario) {
        let world = World::run(scenario).unwrap_or_else(|violation| panic!("{violation:?} in {scenario:?}"));
        vms += world.started_accepts.len();
        crashes += world.crashes;
        for contract in world.contracts {
            *outcomes.entry(format!("{:?}", contract.outcome.unwrap())).or_default() += 1;
        }
    }
    eprintln!("{vms} VMs, {crashes} crashes, outcomes {outcomes:?}");
    assert!(vms > 0 && crashes > 0, "these seeds start no VM or cause no crash");
}

#[test]
fn simulation_detects_defective_runtimes() {
    for (defect, violation) in [
        (Defect::StartIsNotIdempotent, Violation::TwoVmsForOneAccept),
        (Defect::SkipsPollingOfRunningVms, Violation::LeakedVm),
    ] {
        let found =
            (0..200).find_map(|seed| World::run(Scenario { defect: Some(defect), ..random_scenario(seed) }).err());
        assert_eq!(found, Some(violation), "{defect:?}");
    }
}
