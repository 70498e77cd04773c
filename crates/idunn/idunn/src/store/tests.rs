//! Checks that the encoding of stored records stays compatible across versions, and which history entries are kept.
//!
//! Each test of an encoding writes sample records and compares the bytes with a file in `tests/golden`. The values are arbitrary and
//! serve only to cover fields and enum variants.

use super::{History, HistoryEntry, IncidentRecord, Summary, release_changes};
use crate::store::golden;
use idunn_promotion::{
    Backend, Condition, Deadlines, DeployedInstance, Failure, Incident, Lease, Operation, Outcome, Phase, ReleaseSpec,
    Request, Restarts, Rollout, RolloutPolicy, Site, TargetState, TargetType, Time, Transaction,
};
use idunn_runtime::{Digest, Name};
use std::time::Duration;

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

fn time(second: u64) -> Time {
    Time { boot: Digest::of("boot"), up_millis: second * 1000, unix_millis: 1_700_000_000_000 + second }
}

fn release(target_type: TargetType, rollout: Rollout) -> ReleaseSpec {
    let policy = RolloutPolicy {
        target_type,
        has_route: true,
        // The service needs the write lease, the exclusive right to write its data.
        needs_lease: true,
        strategy: rollout,
        // The number of private ports, and of releases to keep.
        port_count: 3,
        retained_releases: 2,
        deadlines: Deadlines::default(),
        drain_timeout: Duration::from_millis(1500),
    };
    ReleaseSpec { id: Digest::of("release"), plan: Digest::of("plan"), policy }
}

/// Returns the record of one operation on a service, such as a deployment or restart.
fn transaction(kind: Operation, phase: Phase, outcome: Option<Outcome>) -> Transaction {
    let backend = Backend { instance: Digest::of("old"), port_index: 1 };
    Transaction {
        id: name("ledger-1"),
        kind,
        requested_by: "operator".to_owned(),
        phase,
        phase_started_at: time(3),
        // The built release.
        release: Some(release(TargetType::Service, Rollout::Fenced)),
        attempt: 2,
        instance: Digest::of("new"),
        // The index of the new process's port.
        port_index: Some(2),
        // The restart backoff.
        start_delay: Duration::from_secs(5),
        // When the deployment took over from the old process.
        took_over_at: Some(time(2)),
        may_have_written: true,
        replaced: Some(backend),
        outcome,
    }
}

#[test]
fn states_match_the_golden_file() {
    let empty = TargetState::new(name("ledger"), time(1));
    let kinds = [
        Operation::Deploy,
        Operation::Redeploy,
        Operation::Rollback,
        Operation::Restart,
        Operation::Down,
        Operation::Remove,
    ];
    let request = |kind| Request { id: name("ledger-2"), kind, requested_by: "operator".to_owned(), at: time(4) };
    let backend = Backend { instance: Digest::of("old"), port_index: 1 };
    let conditions = [Condition::CrashLoop, Condition::OperatorRequired(name("ledger-1")), Condition::Unresponsive];
    let populated = TargetState {
        revision: 7,
        queue: kinds.map(request).to_vec(),
        deployment: Some(transaction(Operation::Deploy, Phase::Routing, None)),
        restart: Some(transaction(Operation::Restart, Phase::Complete, Some(Outcome::Succeeded))),
        // The process in service.
        current: Some(DeployedInstance {
            backend,
            release: release(TargetType::Service, Rollout::Overlap),
            serving_since: time(5),
        }),
        down_since: Some(time(6)),
        site: Some(Site { current: release(TargetType::Site, Rollout::StopFirst), previous: None, since: time(7) }),
        lease: Lease { epoch: 4, holder: Some(Digest::of("old")), since: time(8) },
        // `charged` holds the times of recent restarts.
        restarts: Restarts { streak: 2, recent_times: vec![time(9)] },
        incidents: conditions.map(|condition| Incident { condition, opened: time(10) }).to_vec(),
        ..empty.clone()
    };
    golden::check(&[empty, populated]);
}

#[test]
fn history_matches_the_golden_file() {
    let failures = [
        Failure::Cancelled("operator".to_owned()),
        Failure::Build("why".to_owned()),
        Failure::Exited(Phase::Preparing),
        Failure::Exited(Phase::Starting),
        Failure::Exited(Phase::Warming),
        Failure::Exited(Phase::Fencing),
        Failure::Exited(Phase::Leasing),
        Failure::Exited(Phase::AwaitingReady),
        Failure::Unhealthy,
        Failure::Deadline(Phase::Committing),
        Failure::Deadline(Phase::Draining),
        Failure::Deadline(Phase::Stopping),
        Failure::Deadline(Phase::Removing),
        Failure::Unproven(Phase::Aborting, "why".to_owned()),
        Failure::Route("why".to_owned()),
        Failure::Rollback("why".to_owned()),
        Failure::Migration("why".to_owned()),
        Failure::Superseded,
        Failure::StillRunning,
        Failure::NotDeployed,
    ];
    // Fencing is the deployment phase that revokes the old process's write access.
    let outcomes = failures.into_iter().map(Outcome::FailedAfterFencing);
    let outcomes = outcomes.chain([Outcome::Unchanged, Outcome::FailedBeforeFencing(Failure::Unhealthy)]);
    let history_entry = |outcome| HistoryEntry {
        target: name("ledger"),
        ended: time(9),
        transaction: transaction(Operation::Deploy, Phase::Complete, Some(outcome)),
    };
    golden::check(&outcomes.map(history_entry).collect::<Vec<_>>());
}

#[test]
fn incidents_and_summaries_match_the_golden_files() {
    let incident = Incident { condition: Condition::Unresponsive, opened: time(1) };
    // `told` means that the operator was notified.
    golden::check(&[IncidentRecord { target: name("ledger"), incident, closed_at: Some(2), is_notified: true }]);
    golden::check(&[Summary { revision: "1".repeat(40).parse().unwrap() }]);
}

#[test]
fn backups_neither_evict_nor_count_as_a_change_of_release() {
    let directory = test_support::tempdir();
    let history = History::new(directory.path(), 2);
    let deployments =
        [("shop", "one"), ("shop", "two")].into_iter().chain([("shop", "two"), ("wiki", "one")].repeat(4));
    for (second, (target, commit)) in (0..).zip(deployments) {
        let mut transaction = transaction(Operation::Redeploy, Phase::Complete, Some(Outcome::Succeeded));
        (transaction.id, transaction.phase_started_at) = (name(&format!("{target}-{second}")), time(second));
        transaction.release = transaction.release.map(|release| ReleaseSpec { id: Digest::of(commit), ..release });
        history.add(&HistoryEntry { target: name(target), ended: time(second), transaction }).unwrap();
    }
    let entries = history.list().unwrap();
    let ids: Vec<&str> = entries.iter().map(|entry| entry.transaction.id.as_str()).collect();
    assert_eq!(ids, ["shop-0", "shop-1", "wiki-3", "shop-8", "wiki-9"]);
    let shop = entries.iter().filter(|entry| entry.target == name("shop")).map(|entry| &entry.transaction);
    assert_eq!(release_changes(shop).last().unwrap().id, name("shop-1"));
}
