//! Prints the latest Events of a cluster and the logs of its failed containers, before the cluster is deleted.

use crate::output::table;
use crate::remote::printable;
use anyhow::{Context, Result};
use controller_runtime::{Client, encode};
use jiff::Timestamp;
use serde_json::Value;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(20);
/// An unreachable node must not use up the time for the other logs.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);
const OBJECTS_PER_PAGE: usize = 500;
const MAX_PAGES: usize = 10;
const MAX_EVENTS: usize = 40;
const MAX_CONTAINERS: usize = 10;
const MAX_LOG_LINES: usize = 50;
const MAX_LOG_BYTES: usize = 256 << 10;
const MAX_LINE_CHARS: usize = 500;

/// A container that has failed, cannot start or is not ready.
struct Failure {
    description: String,
    /// The request for the log of the failed run, if the container has run.
    log_path: Option<String>,
}

pub(super) async fn print(client: &Client) {
    let result = tokio::time::timeout(TIMEOUT, print_events_and_logs(client)).await;
    if let Err(error) = result.context("the cluster responds too slowly").and_then(|printed| printed) {
        eprintln!("warning: cannot read all Events and logs: {}", printable(&format!("{error:#}")));
    }
}

async fn print_events_and_logs(client: &Client) -> Result<()> {
    let events = list(client, "events").await?;
    if !events.is_empty() {
        eprint!("--- the last {} of {} Events\n{}", events.len().min(MAX_EVENTS), events.len(), render_events(&events));
    }
    let mut failures: Vec<Failure> = list(client, "pods").await?.iter().flat_map(failures_of).collect();
    failures.sort_by_key(|failure| failure.log_path.is_none());
    for Failure { description, log_path } in failures.iter().take(MAX_CONTAINERS) {
        eprintln!("--- {}", single_line(description));
        let Some(path) = log_path else { continue };
        match tokio::time::timeout(LOG_TIMEOUT, client.get_text(path)).await {
            // The prefix keeps a CI runner from reading a line as one of its commands.
            Ok(Ok(log)) => log.lines().take(MAX_LOG_LINES).for_each(|line| eprintln!("| {}", single_line(line))),
            Ok(Err(error)) => eprintln!("cannot read its log: {}", single_line(&error.to_string())),
            Err(_) => eprintln!("cannot read its log within {LOG_TIMEOUT:?}"),
        }
    }
    if failures.len() > MAX_CONTAINERS {
        eprintln!("--- and {} more containers", failures.len() - MAX_CONTAINERS);
    }
    Ok(())
}

async fn list(client: &Client, resource: &str) -> Result<Vec<Value>> {
    let mut objects = Vec::new();
    let first_page = format!("/api/v1/{resource}?limit={OBJECTS_PER_PAGE}");
    let mut path = first_page.clone();
    for _ in 0..MAX_PAGES {
        let page: Value = client.get_json(&path).await?;
        objects.extend_from_slice(elements(&page["items"]));
        let token = text(&page["metadata"]["continue"]);
        if token.is_empty() {
            break;
        }
        path = format!("{first_page}&continue={}", encode(token));
    }
    Ok(objects)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn elements(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

fn single_line(text: &str) -> String {
    text.chars().map(|character| if character.is_control() { ' ' } else { character }).take(MAX_LINE_CHARS).collect()
}

fn time_of(event: &Value) -> Timestamp {
    let times = [&event["lastTimestamp"], &event["eventTime"], &event["metadata"]["creationTimestamp"]];
    times.into_iter().find_map(|time| text(time).parse().ok()).unwrap_or_default()
}

fn render_events(events: &[Value]) -> String {
    let mut sorted: Vec<&Value> = events.iter().collect();
    sorted.sort_by_key(|event| time_of(event));
    let row = |event: &Value| {
        let object = &event["involvedObject"];
        vec![
            time_of(event).strftime("%H:%M:%S").to_string(),
            single_line(text(&event["type"])),
            single_line(text(&event["metadata"]["namespace"])),
            single_line(&format!("{}/{}", text(&object["kind"]), text(&object["name"]))),
            single_line(&format!("{}: {}", text(&event["reason"]), text(&event["message"]))),
        ]
    };
    let rows: Vec<_> = sorted.into_iter().skip(events.len().saturating_sub(MAX_EVENTS)).map(row).collect();
    table(&["UTC", "TYPE", "NAMESPACE", "OBJECT", "MESSAGE"], &rows)
}

fn failures_of(pod: &Value) -> Vec<Failure> {
    let namespace = text(&pod["metadata"]["namespace"]);
    let name = text(&pod["metadata"]["name"]);
    let has_failed = |run: &Value| run["exitCode"].as_i64().is_some_and(|code| code != 0);
    let mut failures = Vec::new();
    let status = &pod["status"];
    for container in elements(&status["initContainerStatuses"]).iter().chain(elements(&status["containerStatuses"])) {
        let container_name = text(&container["name"]);
        let log_path = |is_previous: bool| {
            Some(format!(
                "/api/v1/namespaces/{}/pods/{}/log?container={}&previous={is_previous}&tailLines={MAX_LOG_LINES}\
                 &limitBytes={MAX_LOG_BYTES}",
                encode(namespace),
                encode(name),
                encode(container_name)
            ))
        };
        let state = &container["state"];
        let previous = &container["lastState"]["terminated"];
        let (problem, log_path) = if has_failed(&state["terminated"]) {
            (describe_exit(&state["terminated"]), log_path(false))
        } else if has_failed(previous) {
            // Until a container runs again, its current log is that of the last run.
            (describe_exit(previous), log_path(state["waiting"].is_null()))
        } else if state["running"].is_object() && container["ready"] != true {
            ("is not ready".to_owned(), log_path(false))
        } else if state["waiting"].is_object() && state["waiting"]["reason"] != "PodInitializing" {
            (format!("is waiting: {} {}", text(&state["waiting"]["reason"]), text(&state["waiting"]["message"])), None)
        } else {
            continue;
        };
        let description = format!("container {container_name} of Pod {namespace}/{name} {}", problem.trim_end());
        failures.push(Failure { description, log_path });
    }
    failures
}

fn describe_exit(terminated: &Value) -> String {
    format!("exited with {} ({})", terminated["exitCode"], terminated["reason"].as_str().unwrap_or("Error"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_container_with_a_problem_is_reported_with_the_log_of_its_failed_run() {
        let exit = |code: i64| json!({"terminated": {"exitCode": code, "reason": "Error"}});
        let waiting = |reason: &str| json!({"waiting": {"reason": reason}});
        for (container, problem, log) in [
            (json!({"state": exit(0)}), "", ""),
            (json!({"state": {"running": {}}, "ready": true}), "", ""),
            (json!({"state": waiting("PodInitializing")}), "", ""),
            (json!({"state": exit(3)}), "exited with 3 (Error)", "previous=false"),
            (json!({"state": {"running": {}}, "lastState": exit(1)}), "exited with 1 (Error)", "previous=true"),
            (
                json!({"state": waiting("CrashLoopBackOff"), "lastState": exit(1)}),
                "exited with 1 (Error)",
                "previous=false",
            ),
            (json!({"state": {"running": {}}, "ready": false}), "is not ready", "previous=false"),
            (json!({"state": waiting("ErrImagePull")}), "is waiting: ErrImagePull", ""),
        ] {
            let failures = failures_of(&json!({"status": {"containerStatuses": [container]}}));
            assert_eq!(failures.len(), usize::from(!problem.is_empty()), "{container}");
            for failure in failures {
                assert!(failure.description.ends_with(problem), "{}", failure.description);
                assert_eq!(failure.log_path.is_some(), !log.is_empty(), "{container}");
                assert!(failure.log_path.unwrap_or_default().contains(log), "{container}");
            }
        }
    }

    #[test]
    fn the_latest_events_are_shown_in_order_on_one_line_each() {
        let event = |second: usize| json!({"lastTimestamp": format!("2026-01-01T00:00:{second:02}Z"), "message": format!("a\n\u{1b}b{second}")});
        let events: Vec<Value> = (0..50).rev().map(event).collect();
        let rendered = render_events(&events);
        let lines: Vec<&str> = rendered.lines().collect();
        assert_eq!(lines.len(), 1 + MAX_EVENTS);
        assert!(lines[1].starts_with("00:00:10") && lines[MAX_EVENTS].ends_with("a  b49"), "{rendered}");
    }
}
