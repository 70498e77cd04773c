//! Reads and prints the request counts and the access log of a cluster, for `cluster requests` and `admin abuse`.

use super::cluster::Backend;
use crate::output::{Format, table};
use crate::remote::{gateway_nsid, printable};
use anyhow::Result;
use api::requests::{HourlyCounts, LATENCY_BOUNDS_MS, LogEntry, RequestReport};
use atproto::xrpc::Call;
use jiff::{SignedDuration, Timestamp};
use serde_json::json;

/// The rows of the summary, and the number of calendar hours in each.
const PERIODS: [(&str, i64); 3] = [("this hour", 1), ("24 hours", 24), ("7 days", 7 * 24)];

/// Runs `cluster requests`.
pub(super) async fn run(backend: &Backend, output: Format, name: &str, limit: usize) -> Result<()> {
    backend.get(name).await?;
    let call = Call::query(&gateway_nsid("getRequests")).param("name", name).param("limit", limit);
    print(output, &backend.session.call(&call).await?)
}

pub fn print(output: Format, report: &RequestReport) -> Result<()> {
    let value = json!({"hours": report.hours, "log": report.log, "latencyBoundsMs": LATENCY_BOUNDS_MS});
    output.print(&value, || printable(&describe(report, Timestamp::now())))
}

fn describe(report: &RequestReport, now: Timestamp) -> String {
    if report.hours.is_empty() {
        return "no requests in the last 7 days".to_owned();
    }
    let summary = PERIODS.map(|(label, hours)| {
        let mut total = HourlyCounts::default();
        for hour in
            report.hours.iter().filter(|hour| now.duration_since(hour.start) < SignedDuration::from_hours(hours))
        {
            total.add(hour);
        }
        let mut row = vec![label.to_owned()];
        row.extend([total.requests, total.client_errors, total.server_errors].map(|count| count.to_string()));
        row.extend([50, 99].map(|percent| describe_bucket(total.percentile_bucket(percent))));
        row.push(total.connections.to_string());
        row
    });
    let summary = table(&["PERIOD", "REQUESTS", "4XX", "5XX", "P50", "P99", "TCP CONNECTIONS"], &summary);
    if report.log.is_empty() {
        return summary;
    }
    let rows: Vec<_> = report.log.iter().map(log_row).collect();
    format!("{summary}\n{}", table(&["TIME", "CLIENT", "STATUS", "LATENCY", "METHOD", "TARGET"], &rows))
}

fn describe_bucket(bucket: Option<usize>) -> String {
    match bucket.map(|index| LATENCY_BOUNDS_MS.get(index)) {
        None => "-".to_owned(),
        Some(Some(bound)) => format!("<={bound}ms"),
        Some(None) => format!(">{}ms", LATENCY_BOUNDS_MS[LATENCY_BOUNDS_MS.len() - 1]),
    }
}

fn log_row(entry: &LogEntry) -> Vec<String> {
    vec![
        format!("{:.0}", entry.time),
        entry.client.to_string(),
        entry.status.map_or_else(|| "-".to_owned(), |status| status.to_string()),
        entry.latency_ms.map_or_else(|| "-".to_owned(), |latency| format!("{latency}ms")),
        entry.method.clone(),
        format!("{}{}", entry.host, entry.path),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_period_sums_its_hours() {
        let now: Timestamp = "2026-01-08T12:30:00Z".parse().unwrap();
        let mut report = RequestReport::default();
        for (age_hours, status, latency_ms) in [(0, 200, 3), (1, 404, 3), (24, 502, 31_000)] {
            let time = now - SignedDuration::from_hours(age_hours);
            let mut entry = LogEntry::new(time, [192, 0, 2, 1].into(), "GET", "example.com", "/");
            entry.status = Some(status);
            entry.latency_ms = Some(latency_ms);
            report.count(&entry);
        }
        let expected = "\
PERIOD      REQUESTS   4XX   5XX   P50     P99        TCP CONNECTIONS
this hour   1          0     0     <=5ms   <=5ms      0
24 hours    2          1     0     <=5ms   <=5ms      0
7 days      3          1     1     <=5ms   >30000ms   0
";
        assert_eq!(describe(&report, now), expected);
    }
}
