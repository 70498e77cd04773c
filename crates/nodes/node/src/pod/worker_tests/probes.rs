//! Tests the probes of containers.

use super::*;

#[tokio::test]
async fn a_failed_probe_uses_its_own_grace_period() {
    let probe = json!({"tcpSocket": {"port": "undefined"}, "failureThreshold": 1, "terminationGracePeriodSeconds": 1});
    let container = json!({"name": "c", "image": "i", "livenessProbe": probe});
    let harness = start_worker(json!({"terminationGracePeriodSeconds": 600, "containers": [container]}), false);
    harness.engine.ignores_stop.store(true, Ordering::Relaxed);
    harness.wait_for_starts(2).await;
    harness.task.abort();
}

/// Runs a probe with the default period. Returns the second and the verdict of its first reports, and the number of probes.
async fn probe_reports(kind: ProbeKind, failing_execs: u32, count: usize) -> (Vec<(u64, Option<bool>)>, u32) {
    let engine = Arc::new(FakeEngine { failing_execs, ..FakeEngine::default() });
    let probe = test_support::from_value(json!({"exec": {"command": ["check"]}})).unwrap();
    let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
    let started_at = tokio::time::Instant::now();
    let task = tokio::spawn(run_periodically(
        engine.clone(),
        kind,
        probe,
        false,
        "c".into(),
        "1".into(),
        String::new(),
        None,
        sender,
    ));
    let mut reports = Vec::new();
    for _ in 0..count {
        let Some(Report::Probe { verdict, .. }) = receiver.recv().await else { panic!("the probe has ended") };
        reports.push((started_at.elapsed().as_secs(), verdict));
    }
    task.abort();
    (reports, engine.exec_count.load(Ordering::Relaxed))
}

#[tokio::test(start_paused = true)]
async fn only_a_readiness_probe_runs_between_its_periods_and_only_until_it_succeeds() {
    let ready = vec![(0, None), (0, Some(true)), (10, Some(true))];
    assert_eq!(probe_reports(ProbeKind::Readiness, 5, 3).await, (ready, 7));
    let failed = vec![(0, None), (10, None), (20, Some(false))];
    assert_eq!(probe_reports(ProbeKind::Liveness, 5, 3).await, (failed, 3));
}

#[tokio::test(start_paused = true)]
async fn a_container_that_stays_unready_gets_a_bounded_number_of_extra_probes() {
    let (reports, probe_count) = probe_reports(ProbeKind::Readiness, u32::MAX, 100).await;
    assert_eq!(reports.last(), Some(&(990, Some(false))));
    assert!((101..=130).contains(&probe_count), "{probe_count}");
}
