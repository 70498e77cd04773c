//! `cargo xtask test` and `cargo xtask e2e`: install prerequisites and run the tests.

use crate::artifacts::BuildMode;
use crate::step::{cache_directory, cargo, disable_incremental, run_step, target_directory};
use crate::{artifacts, check, clients, debian, dist, host, interop};
use anyhow::{Result, ensure};
use clap::Args;
use std::process::Command;

/// The number of end-to-end tests that run in parallel. It is low, because each test runs its own server and VMs.
const E2E_THREADS: u32 = 3;

#[derive(Args)]
pub(crate) struct Options {
    /// Number of rounds in the store's crash test
    #[arg(long, default_value_t = 200)]
    crash_rounds: u32,
}

#[derive(Args)]
pub(crate) struct EndToEndOptions {
    /// Only the tests whose path contains this, such as `crashes` [default: all but `systemd` and `cloud-init`]
    ///
    /// `systemd` tests Idunn and the installed services in Debian VMs. It takes several minutes without KVM.
    ///
    /// `cloud-init` rents a node that boots a Debian cloud image. It also takes several minutes.
    ///
    /// `rental` builds the Debian guest image, and runs the tests of VM rentals on it instead of the minimal image.
    ///
    /// `install` runs `cargo install --git` and `cargo xtask dist`, then a Pod from each result. It needs a release build.
    filter: Option<String>,
    /// The Debian release for the `systemd` test [default: this host's]
    #[arg(long, value_name = "CODENAME")]
    debian: Option<String>,
    /// Run only this scenario of the `systemd` test
    #[arg(long, value_name = "SCENARIO")]
    only: Option<debian::Scenario>,
}

/// Runs all checks and tests.
pub(crate) fn run(options: &Options) -> Result<()> {
    disable_incremental();
    host::install_test_packages()?;
    // Only the last step needs the clients and the node agent. Preparing them in the background uses idle CPU time.
    let e2e_preparation = std::thread::spawn(|| {
        clients::fetch(&artifacts::fetch_kubectl()?)?;
        interop::check()?;
        artifacts::build_agent(&["--quiet"])
    });
    check::check_shell_scripts()?;
    check::run()?;
    // More threads than CPUs, because the slowest tests mostly wait for child processes.
    let thread_count = 2 * std::thread::available_parallelism()?.get();
    let test_command = |arguments: &[&str]| {
        let mut command = cargo(&["test", "--workspace", "--quiet"]);
        command.args(arguments).env("STORE_CRASH_ROUNDS", options.crash_rounds.to_string());
        command.env("RUST_TEST_THREADS", thread_count.to_string());
        command
    };
    run_step("building the tests", &mut test_command(&["--no-run"]), "Fix the compiler errors.")?;
    run_step(
        "tests",
        &mut test_command(&[]),
        "The failing test is named above; run it alone with `cargo test -p <crate> <name>`.",
    )?;
    e2e_preparation.join().map_err(|_| anyhow::anyhow!("the thread that prepares the end-to-end tests panicked"))??;
    run_e2e_suite(None)?;
    eprintln!("\nEverything passed. Next: `cargo xtask demo` shows the product at work.");
    Ok(())
}

/// Runs the end-to-end tests.
pub(crate) fn run_end_to_end(options: &EndToEndOptions) -> Result<()> {
    if options.filter.as_deref() == Some("systemd") {
        return debian::run(options.debian.as_deref(), options.only);
    }
    ensure!(
        options.debian.is_none() && options.only.is_none(),
        "`--debian` and `--only` apply only to the `systemd` test"
    );
    host::install_test_packages()?;
    if options.filter.as_deref() == Some("install") {
        return dist::test_installations();
    }
    if matches!(options.filter.as_deref(), Some("cloud-init" | "cloud_init")) {
        return run_cloud_init_test();
    }
    if options.filter.as_deref() == Some("rental") {
        return run_rental_tests_on_debian();
    }
    run_e2e_suite(options.filter.as_deref())
}

/// Runs the rental tests on a new Debian image, or on the one that the environment names.
fn run_rental_tests_on_debian() -> Result<()> {
    interop::install()?;
    // One test at a time, because one of them measures the boot.
    let mut tests = prepare_e2e_command_with(Some("rental::"), 1)?;
    tests.args(["--include-ignored", "--nocapture"]);
    if !e2e::rental::is_debian() {
        let dir = target_directory().join("guest-image");
        run_step(
            "building the Debian guest image",
            Command::new(artifacts::build_all(BuildMode::Tests)?.program)
                .args(["guest-image", "build", "--replace"])
                .arg(&dir),
            "See mmdebstrap's output above.",
        )?;
        tests.env(e2e::rental::IMAGE_VARIABLE, dir);
    }
    run_step("VM rentals on Debian", &mut tests, "The guests' console output is above.")
}

fn run_cloud_init_test() -> Result<()> {
    let (artifacts_variable, artifacts_json) = artifacts::build_all(BuildMode::Tests)?.to_variable()?;
    run_step(
        "a rented node on Debian",
        cargo(&["test", "--workspace", "--test", "e2e", "--quiet", "--", "--nocapture", "cloud_init::"])
            .env(artifacts_variable, artifacts_json)
            .env("E2E_CACHE", cache_directory())
            .env("RUST_LIB_BACKTRACE", "0"),
        "The VM's console output is above.",
    )
}

fn run_e2e_suite(filter: Option<&str>) -> Result<()> {
    interop::install()?;
    run_step(
        "end-to-end tests",
        &mut prepare_e2e_command(filter)?,
        "The failing test is named above; run it alone with `cargo xtask e2e <name>`.",
    )
}

/// Builds the artifacts, and returns the command that runs the end-to-end tests.
pub(crate) fn prepare_e2e_command(filter: Option<&str>) -> Result<Command> {
    prepare_e2e_command_with(filter, E2E_THREADS)
}

fn prepare_e2e_command_with(filter: Option<&str>, thread_count: u32) -> Result<Command> {
    let artifacts = artifacts::build_all(BuildMode::Tests)?;
    let clients_dir = clients::fetch(&artifacts.kubectl)?;
    let (artifacts_variable, artifacts_json) = artifacts.to_variable()?;
    let idunn = artifacts::build_idunn(BuildMode::Tests)?;
    let (idunn_variable, idunn_dir) = idunn.to_variable();
    let mut command = cargo(&["test", "--workspace", "--test", "e2e", "--quiet", "--"]);
    command
        .arg(format!("--test-threads={thread_count}"))
        .args(["--skip", "systemd::", "--skip", "cloud_init::"])
        .args(filter)
        .env("PATH", interop::search_path())
        .env(artifacts_variable, artifacts_json)
        .env(e2e::Tools::variable(), clients_dir)
        .env(idunn_variable, idunn_dir)
        .env("RUST_LIB_BACKTRACE", "0");
    Ok(command)
}
