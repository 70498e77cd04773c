//! Tests of the decision to put a cluster to sleep or to wake it, with a simulated clock.
//!
//! A sleeping cluster runs no Pods, and has the reason `Idle`. An awake one is `Active` while its idle timer runs, and
//! `KeptAwake` during a Job or a rollout. Changing the `fingerprint` simulates an edit of a workload.

use super::decide::{Input, Resumption, Timers, decide};
use super::snapshot::{Delay, Snapshot, Workload, scaling_delay};
use api::Cluster;
use api::market::Rental;
use api::sleep::{OperatorWork, SleepMode, SleepStatus, WakeSchedule};
use compute_api::pricing::{Bill, Offering, Price};
use jiff::Timestamp;
use std::time::Duration;

/// A cluster with a web server and a database of two Pods each. It sleeps after 60 s, and a wake times out after 120 s.
#[derive(Default)]
struct TestCluster {
    snapshot: Snapshot,
    resumption: Resumption,
    status: Option<SleepStatus>,
    timers: Timers,
    traffic_age: Option<Duration>,
    is_requested: bool,
    is_sleep_disabled: bool,
    work: Option<OperatorWork>,
    ignores_work: bool,
    schedule: Option<WakeSchedule>,
    bills: Vec<Bill>,
    now: Timestamp,
}

impl TestCluster {
    fn awake() -> Self {
        let mut cluster = Self::default();
        cluster.snapshot.fingerprint = "original".into();
        cluster.snapshot.workloads.extend([("web", false), ("database", true)].map(|(name, is_stateful)| Workload {
            name: name.into(),
            is_stateful,
            desired_pods: 2,
            ready_pods: 2,
            ..Workload::default()
        }));
        assert_eq!(cluster.reason_after(0), "Active");
        cluster
    }

    fn asleep() -> Self {
        let mut cluster = Self::awake();
        assert_eq!(cluster.reason_after(60), "Idle");
        cluster.set_ready_pods(0, 0);
        cluster
    }

    /// Its Pods stay ready.
    fn suspended() -> Self {
        let mut cluster = Self::awake();
        cluster.snapshot.mode = SleepMode::Suspend;
        assert_eq!(cluster.reason_after(60), "Idle");
        cluster.resumption = Resumption::Pending;
        assert_eq!(cluster.reason_after(1000), "Idle");
        cluster
    }

    fn waking() -> Self {
        let mut cluster = Self::asleep();
        cluster.traffic_age = Some(Duration::ZERO);
        assert_eq!(cluster.reason_after(0), "Waking");
        cluster.traffic_age = None;
        cluster
    }

    fn write_custom_resource(&mut self) -> &mut OperatorWork {
        let work = self.work.insert(OperatorWork::default());
        work.written_at = self.now;
        work
    }

    fn set_ready_pods(&mut self, web: i32, database: i32) {
        self.snapshot.workloads[0].ready_pods = web;
        self.snapshot.workloads[1].ready_pods = database;
    }

    /// Advances the clock, applies one decision, and returns the reason of the `Asleep` condition.
    fn reason_after(&mut self, seconds: u64) -> &'static str {
        self.now += Duration::from_secs(seconds);
        let input = Input {
            status: self.status.as_ref(),
            snapshot: &self.snapshot,
            resumption: &self.resumption,
            traffic_age: self.traffic_age,
            sleep_after: (!self.is_sleep_disabled).then_some(Duration::from_secs(60)),
            is_requested: self.is_requested,
            work: self.work.as_ref(),
            wakes_on_work: !self.ignores_work,
            schedule: self.schedule.as_ref(),
            wake_timeout: Duration::from_secs(120),
            bills: &self.bills,
            now: self.now,
        };
        let decision = decide(&input, &mut self.timers);
        self.status = decision.status;
        self.is_requested = decision.reason == "Requested";
        decision.reason
    }
}

#[test]
fn the_idle_timer_starts_when_a_job_ends_and_traffic_extends_it() {
    let mut cluster = TestCluster::awake();
    cluster.snapshot.blocker = Some("a Job".into());
    assert_eq!(cluster.reason_after(100), "KeptAwake");
    cluster.snapshot.blocker = None;
    assert_eq!([100, 59].map(|seconds| cluster.reason_after(seconds)), ["Active", "Active"]);
    cluster.traffic_age = Some(Duration::from_secs(59));
    assert_eq!(cluster.reason_after(1), "Active");
    cluster.traffic_age = None;
    assert_eq!(cluster.reason_after(1), "Idle");
}

#[test]
fn a_cluster_with_a_cloud_node_sleeps_when_its_paid_hour_ends() {
    let mut cluster = TestCluster::awake();
    let offering = Offering::new("small", Default::default(), Default::default(), Price::new(1, "EUR", 3600, 3600));
    cluster.bills.push(Bill::new(&offering, cluster.now.as_second()));
    assert_eq!([60, 3359, 1].map(|seconds| cluster.reason_after(seconds)), ["Active", "Active", "Idle"]);
}

#[test]
fn a_broken_rollout_delays_sleep_for_ten_minutes_and_is_not_awaited_on_wake() {
    let mut cluster = TestCluster::awake();
    cluster.snapshot.fingerprint = "changed".into();
    cluster.set_ready_pods(2, 0);
    let reasons = [0, 599, 1, 60].map(|seconds| cluster.reason_after(seconds));
    assert_eq!(reasons, ["KeptAwake", "KeptAwake", "Active", "Idle"]);
    assert_eq!(cluster.status.unwrap().required_pods, [("web".to_owned(), 1)].into());
}

#[test]
fn a_workload_change_wakes_the_cluster_but_a_server_restart_does_not() {
    let mut cluster = TestCluster::asleep();
    cluster.timers = Timers::default();
    assert_eq!(cluster.reason_after(1000), "Idle");
    cluster.snapshot.fingerprint = "changed".into();
    assert_eq!(cluster.reason_after(0), "Waking");
}

#[test]
fn a_cluster_without_an_idle_time_sleeps_once_on_request() {
    let mut cluster = TestCluster::awake();
    (cluster.is_sleep_disabled, cluster.is_requested) = (true, true);
    assert_eq!([0, 1000].map(|seconds| cluster.reason_after(seconds)), ["Requested", "Requested"]);
    cluster.set_ready_pods(0, 0);
    cluster.traffic_age = Some(Duration::ZERO);
    assert_eq!(cluster.reason_after(0), "Waking");
    cluster.traffic_age = None;
    assert_eq!([120, 1000].map(|seconds| cluster.reason_after(seconds)), ["WakeFailed", "WakeFailed"]);
    cluster.set_ready_pods(2, 2);
    assert_eq!([0, 1, 1000].map(|seconds| cluster.reason_after(seconds)), ["Waking", "", ""]);
    assert_eq!(cluster.status, None);
}

#[test]
fn a_request_during_a_wake_keeps_its_required_pods() {
    let mut cluster = TestCluster::waking();
    cluster.set_ready_pods(1, 0);
    cluster.is_requested = true;
    assert_eq!(cluster.reason_after(0), "Requested");
    assert_eq!(cluster.status.unwrap().required_pods, [("database".to_owned(), 2), ("web".to_owned(), 1)].into());
}

#[test]
fn turning_sleep_off_wakes_an_idle_cluster() {
    let mut cluster = TestCluster::asleep();
    cluster.is_sleep_disabled = true;
    assert_eq!(cluster.reason_after(0), "Waking");
}

#[test]
fn a_wake_waits_for_one_stateless_pod_and_all_stateful_pods() {
    let mut cluster = TestCluster::waking();
    cluster.set_ready_pods(1, 1);
    assert_eq!([10, 10].map(|seconds| cluster.reason_after(seconds)), ["Waking", "Waking"]);
    cluster.set_ready_pods(1, 2);
    assert_eq!([0, 1].map(|seconds| cluster.reason_after(seconds)), ["Waking", "KeptAwake"]);
    assert_eq!(cluster.status, None);
}

#[test]
fn a_slow_wake_fails_at_the_timeout_and_can_still_finish() {
    let mut cluster = TestCluster::waking();
    assert_eq!([119, 1].map(|seconds| cluster.reason_after(seconds)), ["Waking", "WakeFailed"]);
    cluster.set_ready_pods(2, 2);
    assert_eq!([100, 1].map(|seconds| cluster.reason_after(seconds)), ["Waking", "Active"]);
}

#[test]
fn an_impossible_wake_fails_early_and_the_cluster_sleeps_again() {
    let mut cluster = TestCluster::waking();
    cluster.snapshot.workloads[0].delay = Some(Delay { message: "no such image".into(), is_permanent: true });
    assert_eq!(cluster.reason_after(10), "Waking", "the database can still start");
    cluster.set_ready_pods(0, 2);
    assert_eq!([0, 60].map(|seconds| cluster.reason_after(seconds)), ["WakeFailed", "Idle"]);
}

#[test]
fn the_public_reason_omits_provider_messages_and_a_policy_denial_is_permanent() {
    for (reason, outcome, expected) in [
        ("BackingOff", Some("PolicyDenied"), ("a policy does not allow renting a node", true)),
        ("Declined", Some("SignInRequired"), ("the cluster's owner must sign in again to rent a node", true)),
        ("BackingOff", Some("NoBids"), ("no host has offered a node", false)),
        ("BackingOff", None, ("a node failed to start", false)),
        ("MachineLost", Some("PolicyDenied"), ("its Pod has no node yet", false)),
    ] {
        let mut cluster = Cluster::default();
        crate::conditions::set(&mut cluster.status.conditions, "Scaling", true, reason, "did:plc:owner has no vouch");
        cluster.status.rentals.push(Rental { outcome: outcome.map(str::to_owned), ..Rental::default() });
        let delay = scaling_delay(&cluster);
        assert_eq!((delay.message.as_str(), delay.is_permanent), expected, "{reason} after {outcome:?}");
    }
}

#[test]
fn a_changed_pod_wakes_a_suspended_cluster_which_is_awake_as_soon_as_its_nodes_run() {
    let mut cluster = TestCluster::suspended();
    cluster.snapshot.pod_fingerprint += 1;
    assert_eq!([cluster.reason_after(0), cluster.reason_after(30)], ["Waking", "Waking"]);
    cluster.resumption = Resumption::Finished;
    assert_eq!(cluster.reason_after(0), "Active");
}

#[test]
fn a_blocked_resume_fails_the_wake_early_until_it_succeeds() {
    let mut cluster = TestCluster::suspended();
    cluster.snapshot.fingerprint = "changed".into();
    cluster.resumption = Resumption::Blocked { reason: "no room".into(), retry_after: Duration::ZERO };
    assert_eq!([cluster.reason_after(0), cluster.reason_after(5)], ["Waking", "WakeFailed"]);
    cluster.resumption = Resumption::Finished;
    assert_eq!(cluster.reason_after(0), "Active");
}

#[test]
fn work_wakes_a_cluster_once_and_keeps_it_awake_until_the_wake_timeout_if_no_pod_answers() {
    let mut cluster = TestCluster::asleep();
    cluster.write_custom_resource();
    assert_eq!(cluster.reason_after(0), "Waking");
    cluster.set_ready_pods(2, 2);
    let reasons = [30, 1, 119, 1, 1000].map(|seconds| cluster.reason_after(seconds));
    assert_eq!(reasons, ["Waking", "Active", "Active", "Idle", "Idle"]);
}

#[test]
fn an_answer_ends_the_wait_for_the_operator_and_each_response_restarts_the_idle_timer() {
    let mut cluster = TestCluster::awake();
    assert_eq!(cluster.reason_after(59), "Active");
    cluster.write_custom_resource().is_answered = true;
    assert_eq!(cluster.reason_after(59), "Active");
    cluster.work.as_mut().unwrap().last_response = Some(cluster.now);
    assert_eq!([59, 1].map(|seconds| cluster.reason_after(seconds)), ["Active", "Idle"]);
}

#[test]
fn ignored_work_wakes_a_cluster_when_the_setting_changes_and_work_without_pods_never_does() {
    let mut cluster = TestCluster::asleep();
    cluster.ignores_work = true;
    cluster.write_custom_resource();
    assert_eq!(cluster.reason_after(0), "Idle");
    cluster.ignores_work = false;
    let workloads = std::mem::take(&mut cluster.snapshot.workloads);
    assert_eq!(cluster.reason_after(0), "Idle");
    cluster.snapshot.workloads = workloads;
    assert_eq!(cluster.reason_after(0), "Waking");
}

#[test]
fn a_scheduled_time_wakes_a_cluster_or_restarts_its_idle_timer() {
    let mut cluster = TestCluster::asleep();
    cluster.schedule = Some("10 * * * *".parse().unwrap());
    assert_eq!([539, 1].map(|seconds| cluster.reason_after(seconds)), ["Idle", "Waking"]);

    let mut cluster = TestCluster::awake();
    cluster.schedule = Some("1 * * * *".parse().unwrap());
    assert_eq!([60, 59, 1, 60].map(|seconds| cluster.reason_after(seconds)), ["Active", "Active", "Idle", "Idle"]);

    // An interval counts from the sleep, so a short one does not prevent it.
    let mut cluster = TestCluster::awake();
    cluster.schedule = Some("@every 30s".parse().unwrap());
    assert_eq!([60, 29, 1].map(|seconds| cluster.reason_after(seconds)), ["Idle", "Idle", "Waking"]);
}

#[test]
fn requests_do_not_wait_for_an_exempt_workload_but_the_wake_does() {
    let mut cluster = TestCluster::waking();
    cluster.snapshot.workloads[1].is_exempt = true;
    assert_eq!(cluster.reason_after(1), "Waking");
    cluster.set_ready_pods(1, 0);
    let reasons = [1, 1, 116, 1, 0].map(|seconds| cluster.reason_after(seconds));
    assert_eq!(reasons, ["Waking", "PartlyAwake", "PartlyAwake", "WakeFailed", "WakeFailed"]);
    cluster.set_ready_pods(2, 2);
    assert_eq!(cluster.reason_after(0), "Active");
}
