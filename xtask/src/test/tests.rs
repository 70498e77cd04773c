//! The verdicts of `cargo xtask test`, with cargo-nextest on a small crate.

use super::*;
use clap::Parser;
use report::Outcome;
use std::fs;

/// Each call of `attempt` returns the number of times that the test has started.
const PRELUDE: &str = r#"
    pub fn attempt() -> usize {
        let path = std::thread::current().name().unwrap().to_owned();
        let marks = std::fs::read_to_string(&path).unwrap_or_default() + "x";
        std::fs::write(path, &marks).unwrap();
        eprintln!("attempt {}", marks.len());
        marks.len()
    }
    #[test] fn passes() {}
"#;
const FAILS_ONCE: &str = "#[test] fn fails_once() { assert!(crate::attempt() > 1); }";
/// The project's configuration also has this setting.
const CONFIG: &str = "profile.default.fail-fast = false";

#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    options: Options,
}

fn run_crate(source: &str, config: &str, flags: &[&str]) -> Report {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let manifest = "[package]\nname = 'sample'\nedition = '2024'\n[lib]\npath = 'lib.rs'\n[workspace]";
    fs::write(root.join("Cargo.toml"), manifest).unwrap();
    fs::write(root.join("lib.rs"), format!("{PRELUDE}{source}")).unwrap();
    fs::create_dir(root.join(".config")).unwrap();
    fs::write(root.join(".config/nextest.toml"), config).unwrap();
    let selection = [format!("--manifest-path={}", root.join("Cargo.toml").display())];
    let mut tests = TestRun::new(Profile::Default, &selection).unwrap();
    tests.env("CARGO_TARGET_DIR", root.join("target")).env("RUSTC_WORKSPACE_WRAPPER", "");
    tests.env(nextest::THREADS_VARIABLE, "1");
    let options = Arguments::parse_from([&["test"], flags].concat()).options;
    run_tests(&mut tests, "tests", "all()", &options).unwrap()
}

fn outcome<'a>(report: &'a Report, name: &str) -> &'a Outcome {
    &report.results.iter().find(|result| result.name == name).unwrap().outcome
}

#[test]
fn a_test_that_fails_twice_fails_the_run() {
    let report = run_crate("#[test] fn fails() { assert!(attempt() > 2, \"1 < 2\"); }", CONFIG, &[]);
    assert!(!report.is_success());
    assert_eq!(outcome(&report, "fails"), &Outcome::Failed);
    let summary = report.summary(&rerun_command);
    for expected in
        ["1 < 2", "did not pass either", "cargo xtask test -p sample fails", "1 passed, 1 failed, 0 skipped"]
    {
        assert!(summary.contains(expected), "{summary}");
    }
}

#[test]
fn a_test_that_fails_once_is_flaky_with_its_first_output() {
    let report = run_crate(FAILS_ONCE, CONFIG, &[]);
    assert!(report.is_success());
    assert_eq!(outcome(&report, "fails_once"), &Outcome::Flaky);
    let summary = report.summary(&rerun_command);
    let (_, flaky) = summary.split_once("Flaky").unwrap();
    assert!(flaky.contains("sample fails_once") && flaky.contains("attempt 1"), "{summary}");
}

#[test]
fn a_crash_test_that_fails_once_fails_the_run() {
    let report = run_crate(&format!("{FAILS_ONCE} mod crash {{ {FAILS_ONCE} }}"), CONFIG, &[]);
    assert!(!report.is_success());
    assert_eq!(outcome(&report, "crash::fails_once"), &Outcome::Failed);
    assert_eq!(outcome(&report, "fails_once"), &Outcome::Flaky);
}

#[test]
fn a_test_that_aborts_once_fails_the_run() {
    let report = run_crate("#[test] fn ends() { if attempt() == 1 { std::process::abort() } }", CONFIG, &[]);
    assert_eq!(outcome(&report, "ends"), &Outcome::Failed);
    assert!(report.summary(&rerun_command).contains("no second run"));
}

#[test]
fn no_rerun_makes_one_failure_final() {
    let report = run_crate(FAILS_ONCE, CONFIG, &["--no-rerun"]);
    assert_eq!(outcome(&report, "fails_once"), &Outcome::Failed);
}

#[test]
fn stress_counts_each_failure_and_has_no_second_run() {
    let report = run_crate("#[test] fn second_fails() { assert_ne!(attempt(), 2); }", CONFIG, &["--stress=3"]);
    assert_eq!(report.totals(), "1 passed, 1 failed, 0 skipped");
    let summary = report.summary(&rerun_command);
    assert!(summary.contains("Failure rates:\n  1 of 3  sample second_fails\n\n"), "{summary}");
    assert!(summary.contains("attempt 2"), "{summary}");
}

#[test]
fn a_skip_in_the_second_run_is_no_pass() {
    let source = "#[test] fn skips() { assert!(attempt() > 1); eprintln!(\"skipped: needs root\"); }";
    assert_eq!(outcome(&run_crate(source, CONFIG, &[]), "skips"), &Outcome::Failed);
}

#[test]
fn a_test_that_never_starts_fails_the_run() {
    let report = run_crate(FAILS_ONCE, "profile.default.fail-fast = true", &[]);
    assert_eq!(outcome(&report, "fails_once"), &Outcome::Flaky);
    assert_eq!(outcome(&report, "passes"), &Outcome::NotStarted);
    assert!(!report.is_success());
    assert!(report.summary(&rerun_command).contains("Never started (1)"));
}

#[test]
fn only_all_has_the_long_tests_and_full_rounds() {
    let source = format!(
        "mod long {{ #[test] fn a() {{}} }} mod b {{ mod long {{ #[test] fn c() {{}} }} }}
         mod too_long {{ #[test] fn long() {{}} }}
         #[test] fn few_rounds() {{ std::env::var({SHORT_RUN_VARIABLE:?}).unwrap(); }}"
    );
    let short = run_crate(&source, CONFIG, &[]);
    assert_eq!((short.totals().as_str(), short.long_test_count), ("3 passed, 0 failed, 0 skipped", Some(2)));
    let all = run_crate(&source, CONFIG, &["--all"]);
    assert_eq!((all.totals().as_str(), all.long_test_count), ("4 passed, 1 failed, 0 skipped", None));
    assert_eq!(outcome(&all, "few_rounds"), &Outcome::Failed);
}
