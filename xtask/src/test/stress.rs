//! Repeats tests beside busy processes, to find those that fail on a slow host.

use super::nextest::TestRun;
use super::report::{Report, TestResult};
use anyhow::{Context, Result};
use os_linux::child::{ChildLimits, confine};
use std::collections::BTreeMap;
use std::num::NonZero;
use std::process::{Child, Command};

/// Runs the tests `run_count` times. The report has each test once, with its first failure if it has one.
pub(super) fn run(tests: &TestRun, name: &str, run_count: u32) -> Result<Report> {
    // This builds the tests before the busy processes can slow the compiler.
    if tests.list()?.is_empty() {
        return Ok(Report::default());
    }
    let cpu_count = std::thread::available_parallelism().map_or(1, NonZero::get);
    let _processes = (0..cpu_count).map(|_| BusyProcess::start()).collect::<Result<Vec<_>>>()?;
    let mut results_by_test: BTreeMap<String, Vec<TestResult>> = BTreeMap::new();
    for number in 1..=run_count {
        let report = tests.run(&format!("{name}, run {number} of {run_count} beside {cpu_count} busy processes"))?;
        for result in report.results {
            results_by_test.entry(result.to_string()).or_default().push(result);
        }
    }
    Ok(Report { results: results_by_test.into_values().map(combine).collect(), long_test_count: None })
}

/// Returns one result for all runs of a test.
fn combine(mut results: Vec<TestResult>) -> TestResult {
    let run_count = results.len();
    let failure_count = results.iter().filter(|result| result.outcome.is_failure()).count();
    let Some(first_failure) = results.iter().position(|result| result.outcome.is_failure()) else {
        return results.swap_remove(0);
    };
    let mut result = results.swap_remove(first_failure);
    result.failure_rate = Some(format!("{failure_count} of {run_count}"));
    result
}

/// A process that uses one CPU. It ends on drop, or when xtask does.
struct BusyProcess(Child);

impl BusyProcess {
    fn start() -> Result<Self> {
        let mut command = Command::new("sh");
        command.args(["-c", "while true; do true; done"]);
        confine(&mut command, ChildLimits::default());
        command.spawn().map(Self).context("cannot start a busy process")
    }
}

impl Drop for BusyProcess {
    fn drop(&mut self) {
        // Ctrl-C may have ended the process.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
