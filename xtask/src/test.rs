//! `cargo xtask test` and `cargo xtask e2e`: install prerequisites and run the tests.

use crate::artifacts::BuildMode;
use crate::step::{cargo, disable_incremental, step};
use crate::{artifacts, check, clients, debian, dist, host, interop};
use anyhow::{Result, ensure};
use clap::Args;
use std::process::Command;

/// Kept low, because each end-to-end test runs its own server and VMs.
const E2E_THREADS: u32 = 3;

#[derive(Args)]
pub(crate) struct Options {
    /// Rounds of the store's crash test
    #[arg(long, default_value_t = 200)]
    crash_rounds: u32,
}

#[derive(Args)]
pub(crate) struct EndToEndOptions {
    /// Only the tests whose path contains this, such as `crashes` [default: all but `systemd`]
    ///
    /// `systemd` tests Idunn in a Debian VM. It takes several minutes without KVM, so it runs only when named.
    ///
    /// `install` runs `cargo install --git` and `cargo xtask dist`, then a Pod from each result. It needs a release build.
    filter: Option<String>,
    /// The Debian release for the `systemd` test [default: this host's]
    #[arg(long, value_name = "CODENAME")]
    debian: Option<String>,
}

/// Runs all checks and tests.
pub(crate) fn run(options: &Options) -> Result<()> {
    disable_incremental();
    host::packages()?;
    // Only the last step needs the clients and the node agent. Preparing them in the background uses idle CPU time.
    let prepared = std::thread::spawn(|| {
        clients::fetch(&artifacts::kubectl()?)?;
        interop::check()?;
        artifacts::agent(&["--quiet"])
    });
    check::run()?;
    // More threads than CPUs, because the slowest tests mostly wait for child processes.
    let threads = 2 * std::thread::available_parallelism()?.get();
    let tests = |arguments: &[&str]| {
        let mut command = cargo(&["test", "--workspace", "--quiet"]);
        command.args(arguments).env("STORE_CRASH_ROUNDS", options.crash_rounds.to_string());
        command.env("RUST_TEST_THREADS", threads.to_string());
        command
    };
    step("building the tests", &mut tests(&["--no-run"]), "Fix the compiler errors.")?;
    step(
        "tests",
        &mut tests(&[]),
        "The failing test is named above; run it alone with `cargo test -p <crate> <name>`.",
    )?;
    prepared.join().map_err(|_| anyhow::anyhow!("the thread that prepares the end-to-end tests panicked"))??;
    suite(None)?;
    eprintln!("\nEverything passed. Next: `cargo xtask demo` shows the product at work.");
    Ok(())
}

/// Runs the end-to-end tests.
pub(crate) fn end_to_end(options: &EndToEndOptions) -> Result<()> {
    if options.filter.as_deref() == Some("systemd") {
        return debian::run(options.debian.as_deref());
    }
    ensure!(options.debian.is_none(), "`--debian` applies only to the `systemd` test");
    host::packages()?;
    if options.filter.as_deref() == Some("install") {
        return dist::test_installations();
    }
    suite(options.filter.as_deref())
}

fn suite(filter: Option<&str>) -> Result<()> {
    interop::install()?;
    step(
        "end-to-end tests",
        &mut suite_command(filter)?,
        "The failing test is named above; run it alone with `cargo xtask e2e <name>`.",
    )
}

/// Builds the artifacts, and returns the command that runs the end-to-end tests.
pub(crate) fn suite_command(filter: Option<&str>) -> Result<Command> {
    let artifacts = artifacts::make(BuildMode::Tests)?;
    let clients = clients::fetch(&artifacts.kubectl)?;
    let (variable, artifacts) = artifacts.to_variable()?;
    let idunn = artifacts::idunn(BuildMode::Tests)?;
    let (idunn_variable, idunn) = idunn.to_variable();
    let mut command = cargo(&["test", "--workspace", "--test", "e2e", "--quiet", "--"]);
    command
        .arg(format!("--test-threads={E2E_THREADS}"))
        .args(["--skip", "systemd::"])
        .args(filter)
        .env("PATH", interop::search_path())
        .env(variable, artifacts)
        .env(e2e::Tools::variable(), clients)
        .env(idunn_variable, idunn)
        .env("RUST_LIB_BACKTRACE", "0");
    Ok(command)
}
