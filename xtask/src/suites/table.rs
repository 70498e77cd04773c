//! The table that closes `cargo xtask suites`.

use crate::test::report::{Outcome, Report};
use anyhow::Result;
use std::fmt::Write as _;
use std::time::Duration;

pub(super) struct Row {
    suite: String,
    outcome: Outcome,
    duration: Duration,
    /// The totals of the suite's tests, or the reason why it did not run.
    details: String,
}

impl Row {
    pub(super) fn skipped(suite: String, reason: String) -> Self {
        Self { suite, outcome: Outcome::Skipped(reason.clone()), duration: Duration::ZERO, details: reason }
    }

    /// A suite passes if one of its tests passes and none fails.
    pub(super) fn finished(suite: String, result: &Result<Report>, duration: Duration) -> Self {
        let report = match result {
            Ok(report) => report,
            Err(error) => {
                let details = error.to_string().lines().next().unwrap_or_default().to_owned();
                return Self { suite, outcome: Outcome::Failed, duration, details };
            }
        };
        let outcome = if report.has_failures() {
            Outcome::Failed
        } else if report.is_success() {
            Outcome::Passed
        } else {
            report.results.first().map_or(Outcome::Failed, |result| result.outcome.clone())
        };
        let details = match &outcome {
            Outcome::Skipped(reason) => reason.clone(),
            _ => report.totals(),
        };
        Self { suite, outcome, duration, details }
    }

    /// A suite that the user has named must run.
    pub(super) fn is_success(&self, is_named: bool) -> bool {
        match self.outcome {
            Outcome::Passed | Outcome::Flaky => true,
            Outcome::Failed | Outcome::NotStarted => false,
            Outcome::Skipped(_) => !is_named,
        }
    }
}

pub(super) fn render(rows: &[Row]) -> String {
    let mut text = format!("{:16}{:9}{:>9}  DETAILS\n", "SUITE", "RESULT", "DURATION");
    for Row { suite, outcome, duration, details } in rows {
        let time = format!("{}m {:02}s", duration.as_secs() / 60, duration.as_secs() % 60);
        let _ = writeln!(text, "{suite:16}{:9}{time:>9}  {details}", outcome.label());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test::report::TestResult;
    use anyhow::anyhow;

    fn row(suite: &str, outcomes: &[Outcome]) -> Row {
        let results = outcomes.iter().map(|outcome| TestResult::new("", "", outcome.clone())).collect();
        let report = Report { results, ..Report::default() };
        Row::finished(suite.to_owned(), &Ok(report), Duration::from_secs(65))
    }

    #[test]
    fn each_suite_has_its_result_and_the_reason() {
        let skipped = Outcome::Skipped("needs root".to_owned());
        let rows = [
            row("a", &[skipped.clone(), Outcome::Passed]),
            row("b", &[Outcome::Passed, Outcome::Failed]),
            row("c", &[skipped]),
            Row::finished("d".to_owned(), &Err(anyhow!("the build failed\nline 2")), Duration::from_secs(3)),
            Row::skipped("e".to_owned(), "needs KVM".to_owned()),
        ];
        let expected = "\
SUITE           RESULT    DURATION  DETAILS
a               passed      1m 05s  1 passed, 0 failed, 1 skipped
b               failed      1m 05s  1 passed, 1 failed, 0 skipped
c               skipped     1m 05s  needs root
d               failed      0m 03s  the build failed
e               skipped     0m 00s  needs KVM
";
        assert_eq!(render(&rows), expected);
        assert_eq!(rows.each_ref().map(|row| row.is_success(false)), [true, false, true, false, true]);
        assert_eq!(rows.each_ref().map(|row| row.is_success(true)), [true, false, false, false, false]);
    }
}
