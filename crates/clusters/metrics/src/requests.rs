//! Counts and times API requests.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use std::sync::Arc;
use std::time::Instant;

const BUCKETS_SECONDS: [f64; 13] = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0];

/// The code of a request that was cancelled before it had a response, as in nginx.
pub(crate) const CANCELLED: u16 = 499;

/// The status codes that have their own series. A proxied Pod can return any code, so the others are rounded down to a
/// multiple of 100.
const DISTINCT_CODES: [u16; 19] =
    [101, 201, 202, 304, 401, 403, 404, 405, 406, 409, 410, 413, 415, 422, 429, CANCELLED, 503, 504, 507];

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CountLabels {
    origin: &'static str,
    verb: &'static str,
    resource: Arc<str>,
    code: u16,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DurationLabels {
    origin: &'static str,
    verb: &'static str,
}

/// The metrics of API requests.
#[derive(Debug)]
pub struct Requests {
    count: Family<CountLabels, Counter>,
    duration: Family<DurationLabels, Histogram>,
    in_flight: Gauge,
}

impl Requests {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let new_histogram: fn() -> Histogram = || Histogram::new(BUCKETS_SECONDS);
        let requests = Self {
            count: Family::default(),
            duration: Family::new_with_constructor(new_histogram),
            in_flight: Gauge::default(),
        };
        registry.register("api_requests", "API requests", requests.count.clone());
        registry.register(
            "api_request_duration_seconds",
            "Time until the response headers, including queueing",
            requests.duration.clone(),
        );
        registry.register("api_requests_in_flight", "Requests without a response yet", requests.in_flight.clone());
        requests
    }

    /// Starts to time a request. `resource` must come from a set that clients cannot extend.
    pub fn start<'a>(&'a self, origin: &'static str, verb: &'static str, resource: &'a Arc<str>) -> RequestTimer<'a> {
        self.in_flight.inc();
        RequestTimer { requests: self, origin, verb, resource, code: CANCELLED, started: Instant::now() }
    }
}

/// A request in flight. If it is dropped before [`Self::finish`], it is recorded with the code 499.
#[derive(Debug)]
pub struct RequestTimer<'a> {
    requests: &'a Requests,
    origin: &'static str,
    verb: &'static str,
    resource: &'a Arc<str>,
    code: u16,
    started: Instant,
}

impl RequestTimer<'_> {
    /// Records the request with its HTTP status code.
    pub fn finish(mut self, code: u16) {
        self.code = code_label(code);
    }
}

/// Returns the value of the `code` label for an HTTP status code.
pub(crate) fn code_label(code: u16) -> u16 {
    if DISTINCT_CODES.contains(&code) { code } else { code.min(500) / 100 * 100 }
}

impl Drop for RequestTimer<'_> {
    fn drop(&mut self) {
        let Self { requests, origin, verb, resource, code, started } = *self;
        requests.in_flight.dec();
        requests.count.get_or_create(&CountLabels { origin, verb, resource: Arc::clone(resource), code }).inc();
        requests.duration.get_or_create(&DurationLabels { origin, verb }).observe(started.elapsed().as_secs_f64());
    }
}
