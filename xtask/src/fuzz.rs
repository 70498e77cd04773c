//! `cargo xtask fuzz`: runs the targets of `crates/tooling/fuzz` under libFuzzer.

use crate::step::{cargo, run_step, target_directory, workspace_root};
use crate::test::report::{Outcome, Report, TestResult};
use anyhow::{Context, Result, ensure};
use clap::Args;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Instant, UNIX_EPOCH};

/// The time after which one input counts as a hang. Instrumented code is many times slower than a release build.
const INPUT_TIMEOUT_SECONDS: u32 = 20;
/// The maximum size of an input. It is large enough to exceed every nesting limit.
const MAX_INPUT_BYTES: usize = 16 << 10;
/// The number of lines that are printed from the log of a failed run.
const FAILURE_LINES: usize = 30;

#[derive(Args)]
pub(crate) struct Options {
    /// The target to run, such as `cel` [default: all, one after another]
    target: Option<String>,
    /// How long to run each target
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Run the target once on this file, to reproduce a failure
    #[arg(long, value_name = "FILE", requires = "target", conflicts_with = "seconds")]
    input: Option<PathBuf>,
}

/// Builds the fuzzer, and runs the selected targets. Each has a directory in `target/fuzz`, which keeps its corpus.
pub(crate) fn run(options: &Options) -> Result<()> {
    let program = build()?;
    let directory = target_directory().join("fuzz");
    let mut targets = export_seeds(&program, &directory)?;
    if let Some(target) = &options.target {
        ensure!(targets.contains(target), "there is no target `{target}`; choose one of: {}", targets.join(", "));
        if let Some(input) = &options.input {
            // libFuzzer would start to fuzz if the path were a directory.
            ensure!(input.is_file(), "{} is not a file", input.display());
            let mut command = fuzzer(&program, target, &directory.join(target));
            return run_step(target, command.arg(std::path::absolute(input)?), "The cause is above.");
        }
        targets = vec![target.clone()];
    }
    let mut failed = Vec::new();
    for target in targets {
        if !fuzz(&program, &target, &directory.join(&target), options.seconds)? {
            failed.push(target);
        }
    }
    ensure!(failed.is_empty(), "{} failed. Fix each cause, and add a regression test for it.", failed.join(", "));
    Ok(())
}

/// Runs every target for `seconds`, as one test each.
pub(crate) fn run_suite(seconds: u32) -> Result<Report> {
    let program = build()?;
    let directory = target_directory().join("fuzz");
    let mut report = Report::default();
    for name in export_seeds(&program, &directory)? {
        let start_time = Instant::now();
        let has_passed = fuzz(&program, &name, &directory.join(&name), seconds)?;
        report.results.push(TestResult {
            failure_rate: None,
            binary: "fuzz".to_owned(),
            name,
            outcome: if has_passed { Outcome::Passed } else { Outcome::Failed },
            duration: start_time.elapsed(),
            skipped_checks: Vec::new(),
            output: String::new(),
        });
    }
    Ok(report)
}

/// Builds the instrumented program, and returns its path.
fn build() -> Result<PathBuf> {
    crate::host::install_build_packages()?;
    let mut command = cargo(&["build", "--workspace", "--example", "libfuzzer", "--features", "fuzz/libfuzzer"]);
    command.args(["--config", "profile.dev.package.libfuzzer-sys.opt-level=2"]);
    command.env("RUSTC_WORKSPACE_WRAPPER", workspace_root().join("crates/tooling/fuzz/instrument.sh"));
    run_step("building the fuzzer", &mut command, "libFuzzer needs a C++ compiler, such as Debian's `g++`.")?;
    Ok(target_directory().join("debug/examples/libfuzzer"))
}

/// Writes the seeds and the dictionary of every target, and returns the names of the targets.
fn export_seeds(program: &Path, directory: &Path) -> Result<Vec<String>> {
    fs::create_dir_all(directory)?;
    let output = Command::new(program).arg("-runs=0").env("FUZZ_EXPORT", directory).current_dir(directory).output()?;
    ensure!(output.status.success(), "cannot write the seeds:\n{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.lines().map(str::to_owned).collect())
}

/// Returns the command that runs a target in its directory. The program limits its own memory and stack.
fn fuzzer(program: &Path, target: &str, directory: &Path) -> Command {
    let mut command = Command::new(program);
    command.current_dir(directory).env("FUZZ_TARGET", target).arg(format!("-timeout={INPUT_TIMEOUT_SECONDS}"));
    command
}

/// Runs a target, prints the result, and returns whether all inputs passed.
fn fuzz(program: &Path, target: &str, directory: &Path, seconds: u32) -> Result<bool> {
    let (log_path, last_input) = (directory.join("log"), directory.join("last-input"));
    eprintln!("==> {target}: {seconds} s, logging to {}", log_path.display());
    let status = fuzzer(program, target, directory)
        .args([format!("-max_total_time={seconds}"), format!("-max_len={MAX_INPUT_BYTES}")])
        // Without `len_control`, a short run never tries a long input.
        .args(["-len_control=0", "-print_funcs=0", "-dict=dictionary", "corpus"])
        .env("FUZZ_LAST_INPUT", &last_input)
        .stderr(File::create(&log_path)?)
        .status()
        .with_context(|| format!("cannot start {}", program.display()))?;
    let log = fs::read(&log_path)?;
    let log = String::from_utf8_lossy(&log);
    if status.success() {
        eprintln!("    {target}: ok, {}", summarize(&log).context("libFuzzer printed no statistics")?);
        return Ok(true);
    }
    let lines: Vec<_> = log.lines().collect();
    eprintln!("{}", lines[lines.len().saturating_sub(FAILURE_LINES)..].join("\n"));
    let saved_input = directory.join(format!("failure-{}", UNIX_EPOCH.elapsed()?.as_secs()));
    fs::rename(&last_input, &saved_input).with_context(|| format!("{target} ended before its first input"))?;
    eprintln!("    {target}: failed ({status}). Run `cargo xtask fuzz {target} --input {}`.", saved_input.display());
    Ok(false)
}

/// Describes the last status line of libFuzzer's log.
fn summarize(log: &str) -> Option<String> {
    let line = log.lines().rfind(|line| line.starts_with('#') && line.contains(" cov: "))?;
    let inputs = line.split_whitespace().next()?.trim_start_matches('#');
    let field = |name| line.split_whitespace().skip_while(|word| *word != name).nth(1);
    Some(format!("{inputs} inputs, {} edges covered, {} resident", field("cov:")?, field("rss:")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_comes_from_the_last_status_line() {
        let log = "#9\tINITED cov: 3 ft: 3 corp: 1/1b exec/s: 0 rss: 30Mb\n\
                   #812\tDONE   cov: 41 ft: 77 corp: 9/80b lim: 4096 exec/s: 406 rss: 32Mb\n\
                   ###### Recommended dictionary. ######\n";
        assert_eq!(summarize(log).as_deref(), Some("812 inputs, 41 edges covered, 32Mb resident"));
        assert_eq!(summarize("INFO: Seed: 1\n"), None);
    }
}
