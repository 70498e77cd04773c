//! Runs tests with cargo-nextest, which gives each test its own process and a timeout. See `.config/nextest.toml`.

use super::report::{Outcome, Report, TestResult};
use super::{junit, listing};
use crate::conda;
use crate::step::{cache_directory, cargo_subcommand};
use anyhow::{Context, Result, ensure};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;
use test_artifacts::SHORT_RUN_VARIABLE;

const CARGO_NEXTEST: conda::Package = conda::Package {
    name: "cargo-nextest-0.9.132-hb17b654_0",
    sha256: "a77214b86490ccf69d3f3fe90cdd25fb537d9b55a717b9ba86cc1b7ade0e45a1",
    program: "cargo-nextest",
};
const MIN_VERSION: [u32; 3] = [0, 9, 132];
/// The number of tests that run concurrently on a host with few CPUs. Most tests spend most of their time waiting.
const MIN_THREADS: usize = 6;
/// The variable of nextest that sets the number of concurrent tests. The user's value overrides xtask's.
pub(super) const THREADS_VARIABLE: &str = "NEXTEST_TEST_THREADS";
const REPORT_FILE: &str = "junit.xml";

/// A profile of `.config/nextest.toml`.
#[derive(Clone, Copy)]
pub(crate) enum Profile {
    Default,
    /// Long timeouts, and the output of every test.
    Suite,
}

impl Profile {
    fn name(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::Suite => "suite",
        }
    }
}

/// The settings of a `cargo nextest run`.
#[derive(Clone)]
pub(crate) struct TestRun {
    program: PathBuf,
    profile: Profile,
    selection: Vec<OsString>,
    filterset: Option<String>,
    name_filter: Option<String>,
    variables: BTreeMap<String, OsString>,
    thread_count: usize,
}

impl TestRun {
    /// `selection` has cargo's flags for the packages and targets.
    pub(crate) fn new(profile: Profile, selection: &[impl AsRef<OsStr>]) -> Result<Self> {
        let cpu_count = std::thread::available_parallelism().map_or(1, NonZero::get);
        Ok(Self {
            program: find_or_fetch()?,
            profile,
            selection: selection.iter().map(|flag| flag.as_ref().to_owned()).collect(),
            filterset: None,
            name_filter: None,
            variables: BTreeMap::new(),
            thread_count: cpu_count.max(MIN_THREADS),
        })
    }

    /// Runs only the tests that match a [filterset](https://nexte.st/docs/filtersets/). It replaces an earlier one.
    pub(crate) fn filterset(&mut self, filterset: &str) -> &mut Self {
        self.filterset = Some(filterset.to_owned());
        self
    }

    /// Runs only the tests whose path contains `filter`.
    pub(crate) fn name_filter(&mut self, filter: &str) -> &mut Self {
        self.name_filter = Some(filter.to_owned());
        self
    }

    pub(crate) fn threads(&mut self, thread_count: usize) -> &mut Self {
        self.thread_count = thread_count;
        self
    }

    pub(crate) fn env(&mut self, name: &str, value: impl AsRef<OsStr>) -> &mut Self {
        self.variables.insert(name.to_owned(), value.as_ref().to_owned());
        self
    }

    /// Builds the tests, and returns the binary and the name of each.
    pub(super) fn list(&self) -> Result<BTreeSet<(String, String)>> {
        let mut command = self.command("list");
        command.arg("--message-format=json").stderr(Stdio::inherit());
        let output = command.output().context("cannot start cargo-nextest")?;
        ensure!(output.status.success(), "cannot build or list the tests ({}). Fix the errors above.", output.status);
        listing::parse(&output.stdout)
    }

    /// Builds and runs the tests.
    ///
    /// # Errors
    /// If they do not compile, or nextest writes no report. A test that fails or never starts is in the report.
    pub(crate) fn run(&self, name: &str) -> Result<Report> {
        eprintln!("==> {name}");
        let start_time = Instant::now();
        let mut not_started = self.list()?;
        // Each run has its own report, so that concurrent runs cannot read each other's results.
        let directory = tempfile::tempdir()?;
        let report_path = directory.path().join(REPORT_FILE);
        let config_path = directory.path().join("nextest.toml");
        fs::write(&config_path, report_config(self.profile.name(), &report_path)?)?;
        let mut command = self.command("run");
        // The report would count a test that nextest has retried as passed.
        command.args(["--no-tests=pass", "--retries=0"]);
        command.arg(format!("--tool-config-file=xtask:{}", config_path.display()));
        if self.name_filter.is_some() {
            command.arg("--status-level=pass");
        }
        let status = command.status().context("cannot start cargo-nextest")?;
        ensure!(report_path.exists(), "{name} did not start ({status}). Fix the errors above.");
        let xml = fs::read_to_string(&report_path)?;
        let mut report = junit::parse(&xml).with_context(|| format!("cannot parse {}", report_path.display()))?;
        for result in &report.results {
            not_started.remove(&(result.binary.clone(), result.name.clone()));
        }
        for (binary, name) in not_started {
            report.results.push(TestResult::new(&binary, &name, Outcome::NotStarted));
        }
        ensure!(status.success() || report.has_failures(), "{name} did not finish ({status}). The cause is above.");
        eprintln!("    {name}: {:.1} s", start_time.elapsed().as_secs_f32());
        Ok(report)
    }

    /// Runs one of the tests, with the same environment.
    pub(super) fn run_alone(&self, binary: &str, name: &str) -> Result<Report> {
        self.clone().filterset(&format!("binary_id(={binary}) & test(={name})")).run(&format!("{name} alone"))
    }

    fn command(&self, subcommand: &str) -> Command {
        let mut command = cargo_subcommand(&self.program);
        command.args(["nextest", subcommand, "--profile", self.profile.name()]);
        command.args(&self.selection).args(&self.name_filter);
        if let Some(filterset) = &self.filterset {
            command.args(["--filterset", filterset]);
        }
        if std::env::var_os(THREADS_VARIABLE).is_none() {
            command.env(THREADS_VARIABLE, self.thread_count.to_string());
        }
        // Errors of `anyhow` would otherwise capture a backtrace on every poll that fails.
        command.env("RUST_LIB_BACKTRACE", "0");
        command.env_remove(SHORT_RUN_VARIABLE).envs(&self.variables);
        command
    }
}

/// Returns the configuration that makes a profile write its JUnit report to `path`.
fn report_config(profile_name: &str, path: &Path) -> Result<String> {
    // A JSON string is also a TOML string.
    let path = serde_json::to_string(path)?;
    // The output of a test that passes has the reason why it was skipped.
    Ok(format!(
        "[profile.{profile_name}.junit]\npath = {path}\nstore-success-output = true\nstore-failure-output = true\n"
    ))
}

/// Returns the installed cargo-nextest if it is new enough, and otherwise downloads one.
pub(crate) fn find_or_fetch() -> Result<PathBuf> {
    let output = Command::new(CARGO_NEXTEST.program).arg("--version").output();
    if output.is_ok_and(|output| is_new_enough(&String::from_utf8_lossy(&output.stdout))) {
        return Ok(CARGO_NEXTEST.program.into());
    }
    CARGO_NEXTEST.fetch(&cache_directory()).context("cannot download cargo-nextest; install it with `cargo install`")
}

/// `version_text` has the form `cargo-nextest 0.9.132 (COMMIT DATE)`.
fn is_new_enough(version_text: &str) -> bool {
    let version = version_text.split_whitespace().nth(1).unwrap_or_default();
    version.split('.').map_while(|number| number.parse::<u32>().ok()).ge(MIN_VERSION)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_number() {
        for (version, expected) in [("0.9.132", true), ("0.10.0", true), ("0.9.99", false), ("", false)] {
            assert_eq!(is_new_enough(&format!("cargo-nextest {version} (60fa45f63)")), expected, "{version}");
        }
    }
}
