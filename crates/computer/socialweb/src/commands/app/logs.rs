//! `app logs`: prints the merged log of an app's Pods, and follows it by polling.

use crate::commands::deploy::Target;
use crate::output::Format;
use crate::remote::printable;
use anyhow::Result;
use deploy::{LogLine, LogQuery};
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;
use std::io::{ErrorKind, Write};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Each poll repeats this period, because the Pods are read one after another, and the clocks of nodes differ.
const OVERLAP: SignedDuration = SignedDuration::from_secs(2);

pub(super) async fn run(target: &Target, output: Format, name: &str, lines: u32, follow: bool) -> Result<()> {
    let mut query = LogQuery { lines: Some(lines), ..LogQuery::default() };
    let mut cursor = Cursor::default();
    let mut previous_warnings = Vec::new();
    loop {
        let logs = target.logs(name, query).await?;
        for warning in logs.warnings.iter().filter(|warning| !previous_warnings.contains(*warning)) {
            eprintln!("warning: {}", printable(warning));
        }
        previous_warnings = logs.warnings;
        for line in cursor.advance(logs.lines) {
            let text = match output {
                Format::Human => {
                    printable(&format!("{:.0} {} {}", line.time, line.pod, line.text.replace('\t', "    ")))
                }
                Format::Json => serde_json::to_string(&line)?,
            };
            match writeln!(std::io::stdout().lock(), "{text}") {
                Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
                result => result?,
            }
        }
        if !follow {
            return Ok(());
        }
        if let Some(since) = cursor.next_start() {
            query.lines = None;
            query.since = Some(since);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The time of the last printed line of each Pod.
#[derive(Default)]
struct Cursor(BTreeMap<String, Timestamp>);

impl Cursor {
    /// Returns the lines that have not been printed yet.
    fn advance(&mut self, mut lines: Vec<LogLine>) -> Vec<LogLine> {
        lines.retain(|line| self.0.get(&line.pod).is_none_or(|last| line.time > *last));
        self.0.extend(lines.iter().map(|line| (line.pod.clone(), line.time)));
        lines
    }

    fn next_start(&self) -> Option<Timestamp> {
        self.0.values().max()?.checked_sub(OVERLAP).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn line(pod: &str, second: i64) -> LogLine {
        serde_json::from_value(json!({"pod": pod, "time": Timestamp::from_second(second).unwrap(), "text": ""}))
            .unwrap()
    }

    #[test]
    fn a_repeated_line_is_dropped_and_a_late_one_of_another_pod_is_not() {
        let mut cursor = Cursor::default();
        assert_eq!(cursor.advance(vec![line("a", 10), line("a", 10)]).len(), 2);
        assert_eq!(cursor.next_start(), Timestamp::from_second(8).ok());
        assert_eq!(cursor.advance(vec![line("b", 9), line("a", 10), line("a", 11)]), [line("b", 9), line("a", 11)]);
    }
}
