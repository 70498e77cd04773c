//! The access log and the request counts of a cluster's Ingresses, Gateways and LoadBalancers.

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::net::IpAddr;

/// The Cluster subresource that returns a [`RequestReport`] on `get`. Its parameter `limit` shortens the log.
pub const SUBRESOURCE: &str = "requests";
/// The number of log entries that a cluster retains.
pub const MAX_LOG_ENTRIES: usize = 1000;
/// The number of log entries in a report, if the client sets no limit.
pub const DEFAULT_LOG_LIMIT: usize = 100;
/// The age at which log entries and counts are deleted.
pub const RETENTION: SignedDuration = SignedDuration::from_hours(7 * 24);
/// The upper bounds of [`HourlyCounts::latencies`]. A last bucket has the slower responses.
pub const LATENCY_BOUNDS_MS: [u64; 12] = [1, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 10_000, 30_000];
/// The status of a request whose client disconnected before the response, as in nginx.
pub const CLIENT_CLOSED: u16 = 499;

const SECONDS_PER_HOUR: i64 = 3600;
const MAX_METHOD_BYTES: usize = 16;
const MAX_HOST_BYTES: usize = 128;
const MAX_PATH_BYTES: usize = 128;

/// An HTTP request, or a connection to a LoadBalancer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LogEntry {
    /// The time of arrival.
    pub time: Timestamp,
    /// The client's address.
    pub client: IpAddr,
    /// The HTTP method, or `TCP`.
    pub method: String,
    /// The host name, or the `NAMESPACE/NAME:PORT` of a LoadBalancer Service.
    pub host: String,
    /// The path without its query, which can hold credentials. It is empty for a connection.
    pub path: String,
    /// The response's status. A connection has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// The time until the response's headers. A connection has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latency_ms: Option<u64>,
}

impl LogEntry {
    /// Returns an entry without a response. Long texts are cut off.
    pub fn new(time: Timestamp, client: IpAddr, method: &str, host: &str, path: &str) -> Self {
        Self {
            time,
            client,
            method: truncate(method, MAX_METHOD_BYTES),
            host: truncate(host, MAX_HOST_BYTES),
            path: truncate(path, MAX_PATH_BYTES),
            status: None,
            latency_ms: None,
        }
    }
}

fn truncate(text: &str, max_bytes: usize) -> String {
    let end = (0..=max_bytes.min(text.len())).rfind(|index| text.is_char_boundary(*index));
    text[..end.unwrap_or(0)].to_owned()
}

/// The traffic of a cluster in one hour.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HourlyCounts {
    /// The start of the hour.
    pub start: Timestamp,
    /// HTTP requests.
    pub requests: u64,
    /// The requests with a status from 400 to 499.
    pub client_errors: u64,
    /// The requests with a status of 500 or more.
    pub server_errors: u64,
    /// Connections to LoadBalancers.
    pub connections: u64,
    /// The number of requests in each bucket of [`LATENCY_BOUNDS_MS`].
    pub latencies: [u64; LATENCY_BOUNDS_MS.len() + 1],
}

impl HourlyCounts {
    /// Adds the counts of `other`.
    pub fn add(&mut self, other: &Self) {
        self.requests += other.requests;
        self.client_errors += other.client_errors;
        self.server_errors += other.server_errors;
        self.connections += other.connections;
        for (count, added) in self.latencies.iter_mut().zip(other.latencies) {
            *count += added;
        }
    }

    /// Returns the index of the latency bucket that holds a percentile, or `None` without requests.
    pub fn percentile_bucket(&self, percent: u64) -> Option<usize> {
        let rank = self.requests.saturating_mul(percent).div_ceil(100).max(1);
        let mut cumulative = 0;
        for (index, count) in self.latencies.iter().enumerate() {
            cumulative += count;
            if cumulative >= rank {
                return Some(index);
            }
        }
        None
    }
}

/// The recent traffic of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestReport {
    /// The hours with traffic, oldest first.
    pub hours: Vec<HourlyCounts>,
    /// The latest requests and connections, oldest first.
    pub log: VecDeque<LogEntry>,
}

impl RequestReport {
    /// Counts an entry, without logging it.
    pub fn count(&mut self, entry: &LogEntry) {
        let second = entry.time.as_second();
        let hour = self.hour_mut(Timestamp::from_second(second - second % SECONDS_PER_HOUR).unwrap_or_default());
        let Some(status) = entry.status else {
            hour.connections += 1;
            return;
        };
        hour.requests += 1;
        hour.client_errors += u64::from((400..500).contains(&status));
        hour.server_errors += u64::from(status >= 500);
        let latency_ms = entry.latency_ms.unwrap_or_default();
        hour.latencies[LATENCY_BOUNDS_MS.partition_point(|bound| *bound < latency_ms)] += 1;
    }

    /// Adds the counts and the log of `other`.
    pub fn merge(&mut self, other: Self) {
        for hour in &other.hours {
            self.hour_mut(hour.start).add(hour);
        }
        self.log.extend(other.log);
        self.log.make_contiguous().sort_by_key(|entry| entry.time);
    }

    /// Removes the data that is older than [`RETENTION`], and all but the latest `max_entries` of the log.
    pub fn trim(&mut self, now: Timestamp, max_entries: usize) {
        let is_retained = |time: Timestamp| now.duration_since(time) < RETENTION;
        self.hours.retain(|hour| is_retained(hour.start));
        self.log.retain(|entry| is_retained(entry.time));
        self.log.drain(..self.log.len().saturating_sub(max_entries));
    }

    fn hour_mut(&mut self, start: Timestamp) -> &mut HourlyCounts {
        let index = self.hours.partition_point(|hour| hour.start < start);
        if self.hours.get(index).is_none_or(|hour| hour.start != start) {
            self.hours.insert(index, HourlyCounts { start, ..HourlyCounts::default() });
        }
        &mut self.hours[index]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(entries: &[(i64, Option<u16>, u64)]) -> RequestReport {
        let mut report = RequestReport::default();
        for &(second, status, latency_ms) in entries {
            let time = Timestamp::from_second(second).unwrap();
            let mut entry = LogEntry::new(time, [192, 0, 2, 1].into(), "GET", "example.com", "/");
            entry.status = status;
            entry.latency_ms = Some(latency_ms);
            report.count(&entry);
            report.log.push_back(entry);
        }
        report
    }

    #[test]
    fn requests_are_counted_by_hour_status_and_latency() {
        let mut merged = report(&[(3600, Some(200), 1), (3601, Some(404), 5), (3602, None, 0)]);
        merged.merge(report(&[(7199, Some(502), 99_000), (0, Some(200), 6)]));
        let counts = |hour: &HourlyCounts| [hour.requests, hour.client_errors, hour.server_errors, hour.connections];
        assert_eq!(merged.hours.iter().map(counts).collect::<Vec<_>>(), [[1, 0, 0, 0], [3, 1, 1, 1]]);
        assert_eq!([1, 50, 99].map(|percent| merged.hours[1].percentile_bucket(percent)), [Some(0), Some(1), Some(12)]);
        assert_eq!(HourlyCounts::default().percentile_bucket(50), None);

        merged.trim(Timestamp::UNIX_EPOCH + RETENTION, 2);
        assert_eq!(merged.hours.len(), 1);
        assert_eq!(merged.log.iter().map(|entry| entry.time.as_second()).collect::<Vec<_>>(), [3602, 7199]);
    }

    #[test]
    fn long_texts_are_cut_between_characters() {
        let text = format!("/{}", "é".repeat(1000));
        let entry = LogEntry::new(Timestamp::UNIX_EPOCH, [192, 0, 2, 1].into(), &text, &text, &text);
        assert_eq!([entry.method.len(), entry.host.len(), entry.path.len()], [15, 127, 127]);
    }
}
