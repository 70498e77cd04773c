//! The results of a test run, and their closing summary.

use super::excerpt::excerpt;
use crate::step::{Reported, target_directory};
use anyhow::{Context, Result, ensure};
use std::cmp::Reverse;
use std::fmt::{self, Write as _};
use std::fs;
use std::time::Duration;

/// The number of tests in the summary's lists of the slowest and of those that never started.
const LISTED_COUNT: usize = 10;
/// The summary names each test of the short run that takes longer.
const SHORT_TEST_DURATION: Duration = Duration::from_secs(60);
/// The file in the target directory that has the duration of each test of the last run.
const DURATIONS_FILE: &str = "test-durations.tsv";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Passed,
    /// The test failed, crashed or timed out.
    Failed,
    /// The test failed, and then passed alone.
    Flaky,
    /// The test was selected, but the run ended without it.
    NotStarted,
    /// The test cannot run on this host, for this reason.
    Skipped(String),
}

impl Outcome {
    pub(crate) fn label(&self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Failed => "failed",
            Self::Flaky => "flaky",
            Self::NotStarted => "not started",
            Self::Skipped(_) => "skipped",
        }
    }

    fn is_pass(&self) -> bool {
        matches!(self, Self::Passed | Self::Flaky)
    }

    pub(super) fn is_failure(&self) -> bool {
        matches!(self, Self::Failed | Self::NotStarted)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TestResult {
    /// The package, followed by `::` and the target unless that is the library.
    pub(crate) binary: String,
    pub(crate) name: String,
    pub(crate) outcome: Outcome,
    pub(crate) duration: Duration,
    /// The reasons why the test left out some of its checks.
    pub(crate) skipped_checks: Vec<String>,
    /// The output of the first run, if that failed.
    pub(crate) output: String,
    /// How many runs of `--stress` have failed, such as `1 of 3`.
    pub(crate) failure_rate: Option<String>,
}

impl TestResult {
    pub(crate) fn new(binary: &str, name: &str, outcome: Outcome) -> Self {
        Self {
            binary: binary.to_owned(),
            name: name.to_owned(),
            outcome,
            duration: Duration::ZERO,
            skipped_checks: Vec::new(),
            output: String::new(),
            failure_rate: None,
        }
    }

    fn name_and_excerpt(&self) -> String {
        let mut lines = vec![self.to_string()];
        lines.extend(excerpt(&self.output));
        lines.join("\n    | ")
    }
}

impl fmt::Display for TestResult {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.binary, self.name)
    }
}

#[derive(Default)]
pub(crate) struct Report {
    pub(crate) results: Vec<TestResult>,
    /// The number of tests that were left for `--all`, if this is the short run.
    pub(crate) long_test_count: Option<usize>,
}

impl Report {
    pub(crate) fn append(&mut self, other: Self) {
        self.results.extend(other.results);
        self.long_test_count = self.long_test_count.or(other.long_test_count);
    }

    pub(crate) fn has_failures(&self) -> bool {
        self.results.iter().any(|result| result.outcome.is_failure())
    }

    /// A run in which every test was skipped has checked nothing, so it is no success.
    pub(crate) fn is_success(&self) -> bool {
        !self.has_failures() && self.results.iter().any(|result| result.outcome.is_pass())
    }

    /// Returns `N passed, N failed, N skipped`.
    pub(crate) fn totals(&self) -> String {
        let passed = self.results.iter().filter(|result| result.outcome.is_pass()).count();
        let failed = self.results.iter().filter(|result| result.outcome.is_failure()).count();
        format!("{passed} passed, {failed} failed, {} skipped", self.results.len() - passed - failed)
    }

    /// Records the durations, and prints the summary. `rerun_command` returns the command that runs a failed test.
    ///
    /// # Errors
    /// If a test has failed, or none has passed.
    pub(crate) fn finish(&self, rerun_command: &dyn Fn(&TestResult) -> String) -> Result<()> {
        ensure!(
            !self.results.is_empty(),
            "no test was selected. Check the filter: it must be a part of `module::test_name`, or for a long test of \
             `module::long::test_name`"
        );
        let path = target_directory().join(DURATIONS_FILE);
        fs::write(&path, self.durations()).with_context(|| format!("cannot write {}", path.display()))?;
        println!("\nThe duration of each test is in {}.", path.display());
        print!("{}", self.summary(rerun_command));
        if !self.is_success() {
            return Err(Reported.into());
        }
        Ok(())
    }

    fn slowest_first(&self) -> Vec<&TestResult> {
        let mut results: Vec<_> = self.results.iter().collect();
        results.sort_by_key(|result| Reverse(result.duration));
        results
    }

    /// Returns one line for each test: seconds, outcome, binary and name.
    fn durations(&self) -> String {
        let mut text = String::new();
        for TestResult { binary, name, outcome, duration, .. } in self.slowest_first() {
            let _ = writeln!(text, "{:.3}\t{}\t{binary}\t{name}", duration.as_secs_f64(), outcome.label());
        }
        text
    }

    /// Returns the heading and the lines of the summary's list of slow tests.
    fn slow_tests(&self) -> (&'static str, Vec<String>) {
        let mut results = self.slowest_first();
        let heading = if self.long_test_count.is_some() {
            results.retain(|result| result.duration > SHORT_TEST_DURATION);
            "Short tests that took more than a minute"
        } else {
            results.truncate(LISTED_COUNT);
            "Slowest"
        };
        (heading, results.iter().map(|result| format!("{:6.1} s  {result}", result.duration.as_secs_f64())).collect())
    }

    pub(super) fn summary(&self, rerun_command: &dyn Fn(&TestResult) -> String) -> String {
        let mut skipped_checks = Vec::new();
        let mut skipped = Vec::new();
        let mut flaky = Vec::new();
        let mut not_started = Vec::new();
        let mut failed = Vec::new();
        let mut failure_rates = Vec::new();
        let mut rerun_commands = Vec::new();
        for result in &self.results {
            skipped_checks.extend(result.skipped_checks.iter().map(|reason| format!("{result}: {reason}")));
            failure_rates.extend(result.failure_rate.iter().map(|rate| format!("{rate}  {result}")));
            match &result.outcome {
                Outcome::Passed => {}
                Outcome::Failed => {
                    failed.push(result.name_and_excerpt());
                    rerun_commands.push(rerun_command(result));
                }
                Outcome::Flaky => flaky.push(result.name_and_excerpt()),
                Outcome::NotStarted => not_started.push(result.to_string()),
                Outcome::Skipped(reason) => skipped.push(format!("{result}: {reason}")),
            }
        }
        let not_started_heading = format!("Never started ({}), and counted as failed", not_started.len());
        if not_started.len() > LISTED_COUNT {
            not_started.truncate(LISTED_COUNT);
            not_started.push("...".to_owned());
        }
        let mut text = String::new();
        for (heading, lines) in [
            self.slow_tests(),
            ("Ran without one of their checks", skipped_checks),
            ("Skipped", skipped),
            ("Flaky; these failed, and then passed alone", flaky),
            (not_started_heading.as_str(), not_started),
            ("Failed", failed),
            ("Failure rates", failure_rates),
            ("To run a failed test again", rerun_commands),
        ] {
            if !lines.is_empty() {
                let _ = writeln!(text, "\n{heading}:\n  {}", lines.join("\n  "));
            }
        }
        if let Some(count) = self.long_test_count {
            let _ = writeln!(text, "\n{count} long tests were left for `cargo xtask test --all`.");
        }
        format!("{text}\n{}\n", self.totals())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> Report {
        let result = |name: &str, outcome, seconds| TestResult {
            duration: Duration::from_secs(seconds),
            ..TestResult::new("store::it", name, outcome)
        };
        let results = vec![
            TestResult { skipped_checks: vec!["needs promtool".to_owned()], ..result("reads", Outcome::Passed, 2) },
            result("fills", Outcome::Skipped("needs root".to_owned()), 0),
            TestResult { output: "Error: no space".to_owned(), ..result("writes", Outcome::Failed, 30) },
        ];
        Report { results, long_test_count: None }
    }

    #[test]
    fn the_summary_names_each_skip_and_failure_and_ends_with_the_totals() {
        let expected = "
Slowest:
    30.0 s  store::it writes
     2.0 s  store::it reads
     0.0 s  store::it fills

Ran without one of their checks:
  store::it reads: needs promtool

Skipped:
  store::it fills: needs root

Failed:
  store::it writes
    | Error: no space

To run a failed test again:
  rerun writes

1 passed, 1 failed, 1 skipped
";
        assert_eq!(report().summary(&|result| format!("rerun {}", result.name)), expected);
    }

    #[test]
    fn the_short_run_names_its_slow_tests_and_counts_the_long_ones() {
        let mut report = Report { long_test_count: Some(7), ..report() };
        report.results[0].duration = Duration::from_secs(61);
        let summary = report.summary(&|_| String::new());
        assert!(summary.contains("more than a minute:\n    61.0 s  store::it reads\n\n"), "{summary}");
        assert!(summary.contains("\n7 long tests were left for `cargo xtask test --all`.\n"), "{summary}");
    }

    #[test]
    fn durations_are_listed_slowest_first() {
        assert_eq!(
            report().durations(),
            "30.000\tfailed\tstore::it\twrites\n2.000\tpassed\tstore::it\treads\n0.000\tskipped\tstore::it\tfills\n"
        );
    }

    #[test]
    fn a_run_without_tests_is_an_error() {
        let error = Report::default().finish(&|_| String::new()).unwrap_err();
        assert!(error.to_string().contains("no test was selected"), "{error}");
    }

    #[test]
    fn a_run_succeeds_only_if_a_test_passes_and_none_fails() {
        let mut report = report();
        assert!(!report.is_success());
        report.results.retain(|result| result.outcome != Outcome::Failed);
        assert!(report.is_success());
        report.results.retain(|result| result.outcome != Outcome::Passed);
        assert!(!report.is_success());
    }
}
