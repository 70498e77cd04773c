//! Checks the rendered series.

use super::*;
use std::sync::Arc;

fn series(metrics: &Metrics, prefix: &str) -> Vec<String> {
    let text = metrics.render(&Snapshot::default());
    let mut lines: Vec<_> = text.lines().filter_map(|line| line.strip_prefix(prefix)).map(str::to_owned).collect();
    lines.sort();
    lines
}

#[test]
fn arbitrary_status_codes_create_a_bounded_number_of_series() {
    let (metrics, resource) = (Metrics::default(), Arc::from("pods"));
    for code in 100..1000 {
        metrics.requests.start("network", "connect", &resource).finish(code);
    }
    assert_eq!(series(&metrics, "socialweb_api_requests_total").len(), 24);
}

#[test]
fn a_cancelled_request_is_counted_and_leaves_the_requests_in_flight() {
    let (metrics, resource) = (Metrics::default(), Arc::from("pods"));
    let timer = metrics.requests.start("network", "get", &resource);
    assert_eq!(series(&metrics, "socialweb_api_requests_in_flight "), ["1"]);
    drop(timer);
    assert_eq!(series(&metrics, "socialweb_api_requests_in_flight "), ["0"]);
    let expected = r#"{origin="network",verb="get",resource="pods",code="499"} 1"#;
    assert_eq!(series(&metrics, "socialweb_api_requests_total"), [expected]);
}

#[test]
fn only_a_change_of_phase_is_a_transition() {
    let metrics = Metrics::default();
    let tracker = metrics.clusters.tracker(&[]);
    let (ready, asleep) = (Some("Ready"), Some("Asleep"));
    for (before, after) in [(None, ready), (None, ready), (ready, ready), (ready, asleep), (asleep, None)] {
        tracker.record(before, after);
    }
    assert_eq!(series(&metrics, "socialweb_clusters"), [r#"{phase="Asleep"} 0"#, r#"{phase="Ready"} 1"#]);
    assert_eq!(series(&metrics, "socialweb_cluster_transitions_total"), [r#"{phase="Asleep"} 1"#]);
    drop(tracker);
    assert_eq!(series(&metrics, "socialweb_clusters"), [r#"{phase="Asleep"} 0"#, r#"{phase="Ready"} 0"#]);
}

#[test]
fn a_measurement_is_recorded_once_unless_it_is_cancelled() {
    let metrics = Metrics::default();
    metrics.wakes.start("finished");
    metrics.wakes.start("cancelled");
    metrics.wakes.cancel("cancelled");
    for id in ["finished", "finished", "cancelled", "unknown"] {
        metrics.wakes.finish(id);
    }
    assert_eq!(series(&metrics, "socialweb_wake_duration_seconds_count "), ["1"]);
}
