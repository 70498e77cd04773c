//! The results of a test run, and their closing summary.

use crate::step::{Reported, target_directory};
use anyhow::{Context, Result, ensure};
use std::cmp::Reverse;
use std::fmt::Write as _;
use std::fs;
use std::time::Duration;

/// The number of tests in the summary's list of the slowest.
const SLOWEST_COUNT: usize = 10;
/// The file in the target directory that has the duration of each test of the last run.
const DURATIONS_FILE: &str = "test-durations.tsv";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Passed,
    /// The test failed, crashed or timed out.
    Failed,
    /// The test cannot run on this host, for this reason.
    Skipped(String),
}

impl Outcome {
    pub(crate) fn label(&self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Failed => "failed",
            Self::Skipped(_) => "skipped",
        }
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
}

#[derive(Default)]
pub(crate) struct Report {
    pub(crate) results: Vec<TestResult>,
}

impl Report {
    pub(crate) fn append(&mut self, other: Self) {
        self.results.extend(other.results);
    }

    pub(crate) fn has_failures(&self) -> bool {
        self.results.iter().any(|result| result.outcome == Outcome::Failed)
    }

    /// A run in which every test was skipped has checked nothing, so it is no success.
    pub(crate) fn is_success(&self) -> bool {
        !self.has_failures() && self.results.iter().any(|result| result.outcome == Outcome::Passed)
    }

    /// Returns `N passed, N failed, N skipped`.
    pub(crate) fn totals(&self) -> String {
        let count = |label| self.results.iter().filter(|result| result.outcome.label() == label).count();
        format!("{} passed, {} failed, {} skipped", count("passed"), count("failed"), count("skipped"))
    }

    /// Records the durations, and prints the summary. `rerun_command` returns the command that runs a failed test.
    ///
    /// # Errors
    /// If a test has failed, or none has passed.
    pub(crate) fn finish(&self, rerun_command: &dyn Fn(&TestResult) -> String) -> Result<()> {
        ensure!(
            !self.results.is_empty(),
            "no test was selected. A filter is a part of `module::test_name`, and selects no test of a named suite"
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

    fn summary(&self, rerun_command: &dyn Fn(&TestResult) -> String) -> String {
        let mut slowest = Vec::new();
        for TestResult { binary, name, duration, .. } in self.slowest_first().into_iter().take(SLOWEST_COUNT) {
            slowest.push(format!("{:6.1} s  {binary} {name}", duration.as_secs_f64()));
        }
        let mut skipped_checks = Vec::new();
        let mut skipped = Vec::new();
        let mut failed = Vec::new();
        for result in &self.results {
            let TestResult { binary, name, .. } = result;
            skipped_checks.extend(result.skipped_checks.iter().map(|reason| format!("{binary} {name}: {reason}")));
            match &result.outcome {
                Outcome::Passed => {}
                Outcome::Failed => failed.push(rerun_command(result)),
                Outcome::Skipped(reason) => skipped.push(format!("{binary} {name}: {reason}")),
            }
        }
        let mut text = String::new();
        for (heading, lines) in [
            ("Slowest", slowest),
            ("Ran without one of their checks", skipped_checks),
            ("Skipped", skipped),
            ("Failed; the output is above. To run one again", failed),
        ] {
            if !lines.is_empty() {
                let _ = writeln!(text, "\n{heading}:\n  {}", lines.join("\n  "));
            }
        }
        format!("{text}\n{}\n", self.totals())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> Report {
        let result = |name: &str, outcome, seconds| TestResult {
            binary: "store::it".to_owned(),
            name: name.to_owned(),
            outcome,
            duration: Duration::from_secs(seconds),
            skipped_checks: Vec::new(),
        };
        let results = vec![
            TestResult { skipped_checks: vec!["needs promtool".to_owned()], ..result("reads", Outcome::Passed, 2) },
            result("fills", Outcome::Skipped("needs root".to_owned()), 0),
            result("writes", Outcome::Failed, 30),
        ];
        Report { results }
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

Failed; the output is above. To run one again:
  rerun writes

1 passed, 1 failed, 1 skipped
";
        assert_eq!(report().summary(&|result| format!("rerun {}", result.name)), expected);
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
