//! `cargo xtask test`: installs the prerequisites, and runs the checks and all tests, or only the matching tests.

mod doctests;
mod junit;
pub(crate) mod nextest;
pub(crate) mod report;
mod select;

use crate::step::{cargo, compile_with_clippy, is_ci, run_step};
use crate::workspace::{self, Package, Target};
use crate::{artifacts, check, clients, cross, e2e, host, interop, suites};
use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use nextest::{Profile, TestRun};
use report::{Report, TestResult};
use std::collections::BTreeMap;
use std::path::Path;

/// The space for the images and state directories of the tests, and the reserve that Idunn leaves free.
const MIN_FREE_GIB: u64 = 6;
const CRASH_ROUNDS_VARIABLE: &str = "STORE_CRASH_ROUNDS";

#[derive(Args)]
pub(crate) struct Options {
    /// Run only the tests whose path contains this, such as `crash::`, and no checks
    filter: Option<String>,
    /// Run only the tests of this crate, and no checks. Can be repeated
    #[arg(long = "package", short, value_name = "CRATE")]
    packages: Vec<String>,
    /// Number of rounds in the store's crash test
    #[arg(long, default_value_t = 200)]
    crash_rounds: u32,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    host::install_test_packages()?;
    let is_everything = options.filter.is_none() && options.packages.is_empty();
    let report = if is_everything { run_everything(options)? } else { run_selected(options)? };
    report.finish(&rerun_command)
}

/// Returns the command that runs one test of the default set.
pub(crate) fn rerun_command(result: &TestResult) -> String {
    let package = result.binary.split("::").next().unwrap_or_default();
    // The name of a doctest starts with its file.
    let name = result.name.split(' ').next().unwrap_or_default();
    format!("cargo xtask test -p {package} {name}")
}

fn run_everything(options: &Options) -> Result<Report> {
    // Only the last step needs the clients and the node agent. Preparing them in the background uses idle CPU time.
    let preparation = std::thread::spawn(|| {
        nextest::find_or_fetch()?;
        clients::fetch(&artifacts::fetch_kubectl()?)?;
        interop::check()?;
        artifacts::build_agent()
    });
    check::check_shell_scripts()?;
    check::check_sources()?;
    if is_ci() {
        compile_with_clippy()?;
    } else {
        check::lint()?;
    }
    cross::check_agent()?;
    // Everything is built before the first test starts, because a compiler would starve the VMs.
    let mut build = cargo(&["build", "--workspace", "--lib", "--bins", "--examples", "--test", e2e::TARGET]);
    run_step("building the programs", &mut build, "Fix the compiler errors.")?;
    // `--tests` would omit the end-to-end tests, which have `test = false`.
    let selection = ["--workspace", "--lib", "--bins", "--test", "*"];
    run_step(
        "building the tests",
        cargo(&["test", "--no-run", "--quiet"]).args(selection),
        "Fix the compiler errors.",
    )?;
    preparation.join().map_err(|_| anyhow!("the thread that prepares the end-to-end tests panicked"))??;
    check::check_documentation()?;
    let mut report = doctests::run(&workspace::packages()?, "")?;
    require_free_space(&std::env::temp_dir())?;
    let mut tests = TestRun::new(Profile::Default, &selection)?;
    e2e::prepare(&mut tests)?;
    tests.filterset(&suites::default_filterset()).env(CRASH_ROUNDS_VARIABLE, options.crash_rounds.to_string());
    report.append(tests.run("tests")?);
    println!("\n`cargo xtask suites` runs the named suites, which are not counted here.");
    Ok(report)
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
    let mut report = doctests::run(&packages, filter)?;
    for (target_flags, packages) in packages_by_flags {
        let mut tests = prepare_targets(&packages, &target_flags)?;
        tests.filterset(&suites::default_filterset()).name_filter(filter);
        tests.env(CRASH_ROUNDS_VARIABLE, options.crash_rounds.to_string());
        let names: Vec<_> = packages.iter().map(|package| package.name.as_str()).collect();
        report.append(tests.run(&format!("tests of {}", names.join(", ")))?);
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

/// Builds the programs that the tests of these targets start.
fn prepare_targets(packages: &[&Package], target_flags: &[String]) -> Result<TestRun> {
    let package_flags: Vec<_> = packages.iter().map(|package| format!("--package={}", package.name)).collect();
    let mut tests = TestRun::new(Profile::Default, &[&package_flags, target_flags].concat())?;
    let has_integration_tests = target_flags.iter().any(|flag| flag.starts_with("--test="));
    let has_examples = packages.iter().flat_map(|package| &package.targets).any(|target| target.kind() == "example");
    if target_flags.contains(&format!("--test={}", e2e::TARGET)) {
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
