//! Runs the examples in doc comments, which nextest does not.

use super::report::{Outcome, Report, TestResult};
use crate::step::{cargo, wrap};
use crate::workspace::{Package, read_sources};
use anyhow::{Context, Result, ensure};
use std::process::Stdio;
use std::time::Instant;

/// The time limit for the doctests of one package, in the format of `timeout`.
const TIMEOUT: &str = "600s";
/// The attributes of a code block that rustdoc compiles.
const RUST_FENCES: [&str; 5] = ["", "rust", "no_run", "should_panic", "compile_fail"];

/// Runs the doctests in the files whose path contains `filter`. rustdoc starts only for packages that have some.
pub(super) fn run(packages: &[Package], filter: &str) -> Result<Report> {
    let mut report = Report::default();
    for package in packages {
        let Some(library) = package.targets.iter().find(|target| target.is_library()) else { continue };
        let sources = read_sources(library.source_directory())?;
        if sources.iter().any(|source| source.path.contains(filter) && has_doctest(&source.text)) {
            report.append(run_package(&package.name, filter)?);
        }
    }
    Ok(report)
}

fn run_package(package: &str, filter: &str) -> Result<Report> {
    eprintln!("==> doctests of {package}");
    // The first command builds the library, so that the timeout does not include that.
    let mut build = cargo(&["test", "--quiet", "--package", package, "--doc", "--", "--list"]);
    let status = build.stdout(Stdio::null()).status().context("cannot start cargo")?;
    ensure!(status.success(), "building {package} failed ({status}). Fix the compiler errors.");
    let tests = cargo(&["test", "--package", package, "--doc", "--", "--format=pretty", filter]);
    let mut command = wrap(&["timeout", TIMEOUT], &tests);
    let start_time = Instant::now();
    let output = command.output().context("cannot start cargo")?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let outcomes = parse_outcomes(&stdout);
    // libtest prints no times on stable Rust, so each doctest is recorded with an equal share.
    let duration = start_time.elapsed() / u32::try_from(outcomes.len().max(1))?;
    let mut report = Report::default();
    for (name, outcome) in outcomes {
        let output = if outcome.is_failure() { stdout.to_string() } else { String::new() };
        report.results.push(TestResult {
            duration,
            output,
            ..TestResult::new(&format!("{package}::doc"), &name, outcome)
        });
    }
    if !output.status.success() {
        eprintln!("{}{stdout}", String::from_utf8_lossy(&output.stderr));
        ensure!(report.has_failures(), "the doctests of {package} did not finish ({})", output.status);
    }
    Ok(report)
}

fn has_doctest(source: &str) -> bool {
    let mut is_in_block = false;
    for line in source.lines().map(str::trim) {
        let Some(comment) = line.strip_prefix("///").or_else(|| line.strip_prefix("//!")) else { continue };
        let Some(attributes) = comment.trim().strip_prefix("```") else { continue };
        if !is_in_block && attributes.split(',').any(|attribute| RUST_FENCES.contains(&attribute)) {
            return true;
        }
        is_in_block = !is_in_block;
    }
    false
}

/// Reads libtest's lines of the form `test FILE - ITEM (line N) ... ok`.
fn parse_outcomes(stdout: &str) -> Vec<(String, Outcome)> {
    let parse_line = |line: &str| {
        let (name, word) = line.strip_prefix("test ")?.rsplit_once(" ... ")?;
        let outcome = match word {
            "ok" => Outcome::Passed,
            "ignored" => Outcome::Skipped("the code block is marked `ignore`".to_owned()),
            _ => Outcome::Failed,
        };
        Some((name.to_owned(), outcome))
    };
    stdout.lines().filter_map(parse_line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_blocks_of_rust_are_doctests() {
        assert!(has_doctest("//! ```text\n//! a\n//! ```\n    /// ```\n    /// f();\n    /// ```"));
        assert!(has_doctest("//! ```rust,no_run\n//! f();\n//! ```"));
        assert!(!has_doctest("//! ```text\n//! a\n//! ```\n// ```"));
    }

    #[test]
    fn outcomes_are_read_from_the_output() {
        let stdout = "running 2 tests\ntest a.rs - (line 3) ... ok\ntest a.rs - f (line 9) ... FAILED\n\n\
                      test result: FAILED. 1 passed; 1 failed";
        assert_eq!(
            parse_outcomes(stdout),
            [("a.rs - (line 3)".to_owned(), Outcome::Passed), ("a.rs - f (line 9)".to_owned(), Outcome::Failed)]
        );
    }
}
