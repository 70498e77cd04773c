//! `cargo xtask test`: installs the prerequisites, and runs the checks and the short, all or the matching tests.

mod doctests;
mod excerpt;
mod history;
mod junit;
mod listing;
pub(crate) mod nextest;
pub(crate) mod report;
mod rerun;
mod select;
mod stress;
#[cfg(test)]
mod tests;

use crate::artifacts::BuildMode;
use crate::step::{cache_directory, cargo, compile_with_clippy, lints_while_compiling, run_step, workspace_root};
use crate::workspace::{self, Package, Target};
use crate::{artifacts, check, clients, cross, cultlib_peer, e2e, host, interop, suites};
use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use nextest::{Profile, TestRun};
use report::{Report, TestResult};
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::path::Path;
use std::time::Instant;
use test_artifacts::SHORT_RUN_VARIABLE;

/// The space for the images and state directories of the tests, and the reserve that Idunn leaves free.
const MIN_FREE_GIB: u64 = 6;
const CRASH_ROUNDS_VARIABLE: &str = "STORE_CRASH_ROUNDS";
const PROPTEST_SEED_VARIABLE: &str = "PROPTEST_RNG_SEED";
/// The filterset of the tests that the short run leaves for `--all`: those in a module named `long`.
const LONG_TESTS: &str = "test(/(^|::)long::/)";
/// Cargo's flags for every test. `--tests` would omit the end-to-end tests, which have `test = false`.
const EVERY_TARGET: [&str; 5] = ["--workspace", "--lib", "--bins", "--test", "*"];

#[derive(Args)]
pub(crate) struct Options {
    /// Run only the tests whose path contains this, such as `crash::`, short or long, and no checks
    filter: Option<String>,
    /// Run only the tests of this crate, short or long, and no checks. Can be repeated
    #[arg(long = "package", short, value_name = "CRATE")]
    packages: Vec<String>,
    /// Also run the long tests, and use full rounds
    #[arg(long)]
    all: bool,
    /// Do not run a failed test a second time
    #[arg(long)]
    no_rerun: bool,
    /// Run the tests N times beside one busy process for each CPU, without second runs, and print the failure rates
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    stress: Option<u32>,
    /// Number of rounds in the store's crash test [default: 24, or 200 with --all]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    crash_rounds: Option<u32>,
}

impl Options {
    fn is_complete_run(&self) -> bool {
        self.filter.is_none() && self.packages.is_empty()
    }

    /// The name of a complete run in `test-runs.tsv`.
    fn run_name(&self) -> &'static str {
        if self.stress.is_some() {
            "stress"
        } else if self.all {
            "all"
        } else {
            "short"
        }
    }
}

pub(crate) fn run(options: &Options) -> Result<()> {
    host::install_test_packages()?;
    if options.all {
        host::install_long_test_packages()?;
    }
    // This precedes every build. The workspace would otherwise be built again with the other compiler.
    if lints_while_compiling() {
        compile_with_clippy()?;
    }
    let report = if options.is_complete_run() { run_complete(options)? } else { run_selected(options)? };
    if options.all { report.finish(&full_rerun_command) } else { report.finish(&rerun_command) }
}

/// Returns the command that runs one test that belongs to no named suite.
fn rerun_command(result: &TestResult) -> String {
    let package = result.binary.split("::").next().unwrap_or_default();
    // The name of a doctest starts with its file.
    let name = result.name.split(' ').next().unwrap_or_default();
    format!("cargo xtask test -p {package} {name} --no-rerun")
}

/// Like [`rerun_command`], with full rounds.
pub(crate) fn full_rerun_command(result: &TestResult) -> String {
    format!("{} --all", rerun_command(result))
}

fn run_complete(options: &Options) -> Result<Report> {
    let commit = history::describe_commit(&workspace_root());
    check_and_build()?;
    require_free_space(&std::env::temp_dir())?;
    let mut tests = TestRun::new(Profile::Default, &EVERY_TARGET)?;
    e2e::prepare(&mut tests)?;
    if options.all {
        e2e::build_debian_images()?;
    }
    let start_time = Instant::now();
    let mut report = doctests::run(&workspace::packages()?, "")?;
    report.append(run_tests(&mut tests, "tests", &suites::default_filterset(), options)?);
    let entry = history::Entry { commit, run: options.run_name(), duration: start_time.elapsed(), report: &report };
    // The summary is more important than the record.
    if let Err(error) = entry.append(&cache_directory()) {
        eprintln!("warning: {error:#}");
    }
    println!("\n`cargo xtask suites` runs the named suites, which are not counted here.");
    Ok(report)
}

/// Builds everything before the first test starts, because a compiler would starve the VMs.
fn check_and_build() -> Result<()> {
    interop::find_node()?;
    // The agent's build ends on one core, so it starts first and runs beside the others.
    let agent_build = std::thread::spawn(artifacts::build_agent);
    let downloads = std::thread::spawn(|| {
        nextest::find_or_fetch()?;
        clients::fetch(&artifacts::fetch_kubectl()?)?;
        cultlib_peer::check()?;
        interop::check()
    });
    check::check_shell_scripts()?;
    check::check_sources()?;
    if !lints_while_compiling() {
        check::lint()?;
    }
    cross::check_agent()?;
    artifacts::build_program(BuildMode::Tests)?;
    // The other programs and examples are built only as tests, which checks them and generates no code for `main`.
    let mut build = cargo(&["test", "--no-run", "--quiet", "--examples"]);
    run_step("building the tests", build.args(EVERY_TARGET), "Fix the compiler errors.")?;
    check::check_documentation()?;
    downloads.join().map_err(|_| anyhow!("the thread that downloads the clients panicked"))??;
    agent_build.join().map_err(|_| anyhow!("the thread that builds the node agent panicked"))??;
    Ok(())
}

/// Runs the tests of `filterset` that `options` select, and then the failed ones again.
fn run_tests(tests: &mut TestRun, name: &str, filterset: &str, options: &Options) -> Result<Report> {
    if let Some(rounds) = options.crash_rounds {
        tests.env(CRASH_ROUNDS_VARIABLE, rounds.to_string());
    }
    if !options.all {
        tests.env(SHORT_RUN_VARIABLE, "1");
    }
    let seed = choose_seed(options)?;
    tests.env(PROPTEST_SEED_VARIABLE, seed.to_string());
    let mut report = Report::default();
    if options.is_complete_run() && !options.all {
        report.long_test_count = Some(tests.filterset(&format!("({filterset}) & {LONG_TESTS}")).list()?.len());
        tests.filterset(&format!("({filterset}) - {LONG_TESTS}"));
    } else {
        tests.filterset(filterset);
    }
    if let Some(run_count) = options.stress {
        report.append(stress::run(tests, name, run_count)?);
    } else {
        report.append(tests.run(name)?);
        if !options.no_rerun {
            rerun::rerun_failures(tests, &mut report);
        }
    }
    if options.all {
        println!("\n{PROPTEST_SEED_VARIABLE}={seed} repeats the random inputs of this run.");
    }
    Ok(report)
}

/// Returns the user's seed, a new one with `--all`, and otherwise a fixed one.
fn choose_seed(options: &Options) -> Result<u64> {
    match std::env::var(PROPTEST_SEED_VARIABLE) {
        Ok(text) => text.parse().with_context(|| format!("{PROPTEST_SEED_VARIABLE} must be a number, but is {text:?}")),
        Err(_) if options.all => Ok(RandomState::new().hash_one(()) >> 32),
        Err(_) => Ok(1),
    }
}

fn run_selected(options: &Options) -> Result<Report> {
    let filter = options.filter.as_deref().unwrap_or_default();
    let mut packages = workspace::packages()?;
    for name in &options.packages {
        let exists = packages.iter().any(|package| package.name == *name);
        ensure!(exists, "the workspace has no crate `{name}`; use the name of its directory, such as `durable-files`");
    }
    if !options.packages.is_empty() {
        packages.retain(|package| options.packages.contains(&package.name));
    }
    // Cargo applies the target flags to every selected package, so packages with other flags need another command.
    let mut packages_by_flags: BTreeMap<Vec<String>, Vec<&Package>> = BTreeMap::new();
    for package in &packages {
        let flags: Vec<_> = select::matching_targets(package, filter)?.into_iter().map(target_flag).collect();
        if !flags.is_empty() {
            packages_by_flags.entry(flags).or_default().push(package);
        }
    }
    if packages_by_flags.keys().any(|flags| has_e2e_target(flags)) {
        interop::find_node()?;
    }
    let mut report = doctests::run(&packages, filter)?;
    for (target_flags, packages) in packages_by_flags {
        let mut tests = prepare_targets(&packages, &target_flags)?;
        let names: Vec<_> = packages.iter().map(|package| package.name.as_str()).collect();
        let name = format!("tests of {}", names.join(", "));
        report.append(run_tests(tests.name_filter(filter), &name, &suites::default_filterset(), options)?);
    }
    if report.results.is_empty() {
        suites::reject_suite_filter(filter)?;
    }
    Ok(report)
}

/// Returns cargo's flag that selects `target`.
fn target_flag(target: &Target) -> String {
    if target.is_library() { "--lib".to_owned() } else { format!("--{}={}", target.kind(), target.name) }
}

fn has_e2e_target(target_flags: &[String]) -> bool {
    target_flags.contains(&format!("--test={}", e2e::TARGET))
}

/// Builds the programs that the tests of these targets start.
fn prepare_targets(packages: &[&Package], target_flags: &[String]) -> Result<TestRun> {
    let package_flags: Vec<_> = packages.iter().map(|package| format!("--package={}", package.name)).collect();
    let mut tests = TestRun::new(Profile::Default, &[&package_flags, target_flags].concat())?;
    let has_integration_tests = target_flags.iter().any(|flag| flag.starts_with("--test="));
    let has_examples = packages.iter().flat_map(|package| &package.targets).any(|target| target.kind() == "example");
    if packages.iter().any(|package| package.name == "socialweb") {
        tests.env("PATH", clients::path_with_compose()?);
    }
    if has_e2e_target(target_flags) {
        e2e::prepare(&mut tests)?;
    } else if has_integration_tests && has_examples {
        run_step(
            "building the examples",
            cargo(&["build", "--examples"]).args(package_flags),
            "Fix the compiler errors.",
        )?;
    }
    Ok(tests)
}

/// On a full disk, many tests would fail only after their timeouts, and without naming the cause.
fn require_free_space(directory: &Path) -> Result<()> {
    let disk = rustix::fs::statvfs(directory).with_context(|| format!("cannot examine {}", directory.display()))?;
    let free_gib = disk.f_bavail.saturating_mul(disk.f_frsize) >> 30;
    ensure!(
        free_gib >= MIN_FREE_GIB,
        "the tests need {MIN_FREE_GIB} GiB in {}, which has {free_gib} GiB free; delete files, or set TMPDIR",
        directory.display()
    );
    Ok(())
}
