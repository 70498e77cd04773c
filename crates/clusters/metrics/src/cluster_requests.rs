//! The API requests of one cluster, with the series and labels of kube-apiserver.
//!
//! These series have their own registry, which holds nothing of the server or of another cluster.

use parking_lot::Mutex;
use prometheus_client::encoding::{EncodeLabelSet, prometheus_text};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Instant;

/// A subset of kube-apiserver's buckets, with those that the common recording rules select.
const BUCKETS_SECONDS: [f64; 10] = [0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 1.0, 5.0, 30.0, 60.0];
/// The number of distinct request labels in a cluster. Further requests are counted under [`OTHER`].
const MAX_LABEL_SETS: usize = 384;
const MAX_LABEL_BYTES: usize = 63;
/// The memory of one label set, with its histogram and the counters of a few status codes.
const LABEL_SET_BYTES: u64 = 2 << 10;
const OTHER: &str = "other";

/// The labels that describe an API request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ClusterRequestLabels {
    component: &'static str,
    group: String,
    resource: String,
    scope: &'static str,
    subresource: String,
    verb: &'static str,
    version: String,
}

impl ClusterRequestLabels {
    /// Creates the labels. The client chooses `group`, `version`, `resource` and `subresource`, so a value that is long
    /// or would need escaping becomes `other`.
    pub fn new(verb: &'static str, scope: &'static str, [group, version, resource, subresource]: [&str; 4]) -> Self {
        let label = |value: &str| {
            let is_plain = value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-./".contains(&byte));
            if is_plain && value.len() <= MAX_LABEL_BYTES { value } else { OTHER }.to_owned()
        };
        Self {
            component: "apiserver",
            group: label(group),
            resource: label(resource),
            scope,
            subresource: label(subresource),
            verb,
            version: label(version),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CountLabels {
    code: u16,
    #[prometheus(flatten)]
    request: SharedLabels,
}

/// Request labels that are stored once for all series.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct SharedLabels(Arc<ClusterRequestLabels>);

impl EncodeLabelSet for SharedLabels {
    fn encode(&self, encoder: &mut prometheus_client::encoding::LabelSetEncoder<'_>) -> std::fmt::Result {
        self.0.encode(encoder)
    }
}

/// The metrics of one cluster's API requests.
#[derive(Debug)]
pub struct ClusterRequests {
    label_sets: Mutex<HashSet<Arc<ClusterRequestLabels>>>,
    count: Family<CountLabels, Counter>,
    duration: Family<SharedLabels, Histogram>,
    watches: Family<SharedLabels, Gauge>,
    in_flight: Family<crate::Label, Gauge>,
}

impl Default for ClusterRequests {
    fn default() -> Self {
        let new_histogram: fn() -> Histogram = || Histogram::new(BUCKETS_SECONDS);
        Self {
            label_sets: Mutex::default(),
            count: Family::default(),
            duration: Family::new_with_constructor(new_histogram),
            watches: Family::default(),
            in_flight: Family::default(),
        }
    }
}

impl ClusterRequests {
    /// Starts to time a request.
    pub fn start(self: &Arc<Self>, labels: ClusterRequestLabels) -> ClusterRequestTimer {
        let labels = self.intern(labels);
        self.in_flight_gauge(&labels).inc();
        ClusterRequestTimer {
            requests: Arc::clone(self),
            labels,
            code: crate::requests::CANCELLED,
            started: Instant::now(),
        }
    }

    /// An estimate of the memory that the series take.
    pub fn memory_bytes(&self) -> u64 {
        self.label_sets.lock().len() as u64 * LABEL_SET_BYTES
    }

    /// Encodes the metrics in the Prometheus text format. `build` has the labels of `kubernetes_build_info`.
    pub fn render(&self, build: [(&'static str, &'static str); 3]) -> String {
        let build_info = Family::<[(&'static str, &'static str); 3], Gauge>::default();
        build_info.get_or_create(&build).set(1);
        let mut registry = Registry::default();
        registry.register("kubernetes_build_info", "The version of the Kubernetes API", build_info);
        registry.register("apiserver_request", "API requests", self.count.clone());
        let help = "Time until the response headers, including queueing";
        registry.register("apiserver_request_duration_seconds", help, self.duration.clone());
        registry.register("apiserver_longrunning_requests", "Open watches", self.watches.clone());
        let help = "Requests without a response yet";
        registry.register("apiserver_current_inflight_requests", help, self.in_flight.clone());
        let mut text = String::new();
        prometheus_text::encode(&mut text, &registry).expect("writing to a string does not fail");
        text
    }

    fn intern(&self, mut labels: ClusterRequestLabels) -> SharedLabels {
        let mut label_sets = self.label_sets.lock();
        if label_sets.len() >= MAX_LABEL_SETS && !label_sets.contains(&labels) {
            labels = ClusterRequestLabels::new(labels.verb, "", [OTHER, "", OTHER, ""]);
        }
        if let Some(known) = label_sets.get(&labels) {
            return SharedLabels(Arc::clone(known));
        }
        let labels = Arc::new(labels);
        label_sets.insert(Arc::clone(&labels));
        SharedLabels(labels)
    }

    fn in_flight_gauge(&self, labels: &SharedLabels) -> Gauge {
        let kind = if matches!(labels.0.verb, "GET" | "LIST" | "WATCH") { "readOnly" } else { "mutating" };
        self.in_flight.get_or_create(&[("request_kind", kind)]).clone()
    }
}

/// A cluster's request in flight. If it is dropped before [`Self::finish`], it is recorded with the code 499.
#[derive(Debug)]
pub struct ClusterRequestTimer {
    requests: Arc<ClusterRequests>,
    labels: SharedLabels,
    code: u16,
    started: Instant,
}

impl ClusterRequestTimer {
    /// Records the request with its HTTP status code. For a watch that has started, returns a guard to hold while it
    /// is open.
    pub fn finish(mut self, code: u16) -> Option<OpenWatch> {
        self.code = crate::requests::code_label(code);
        (self.labels.0.verb == "WATCH" && code == 200).then(|| {
            self.requests.watches.get_or_create(&self.labels).inc();
            OpenWatch { requests: Arc::clone(&self.requests), labels: self.labels.clone() }
        })
    }
}

impl Drop for ClusterRequestTimer {
    fn drop(&mut self) {
        let Self { requests, labels, code, started } = &*self;
        requests.in_flight_gauge(labels).dec();
        requests.count.get_or_create(&CountLabels { code: *code, request: labels.clone() }).inc();
        requests.duration.get_or_create(labels).observe(started.elapsed().as_secs_f64());
    }
}

/// Counts a watch as open until it is dropped.
#[derive(Debug)]
pub struct OpenWatch {
    requests: Arc<ClusterRequests>,
    labels: SharedLabels,
}

impl Drop for OpenWatch {
    fn drop(&mut self) {
        self.requests.watches.get_or_create(&self.labels).dec();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_can_neither_add_unlimited_series_nor_inject_text() {
        let requests = Arc::<ClusterRequests>::default();
        let record = |resource: &str| {
            requests.start(ClusterRequestLabels::new("GET", "cluster", ["", "v1", resource, ""])).finish(404);
        };
        record("a\"} 1\nforged{a=\"");
        (0..2 * MAX_LABEL_SETS).for_each(|index| record(&format!("kind{index}")));
        let text = requests.render([("major", "1"), ("minor", "0"), ("git_version", "v1")]);
        assert!(!text.contains("forged"), "{text}");
        let counts = text.lines().filter_map(|line| line.strip_prefix("apiserver_request_total{")?.rsplit_once(' '));
        let counts: Vec<usize> = counts.filter_map(|(_, count)| count.parse().ok()).collect();
        assert_eq!((counts.len(), counts.iter().sum()), (MAX_LABEL_SETS + 1, 2 * MAX_LABEL_SETS + 1));
    }
}
