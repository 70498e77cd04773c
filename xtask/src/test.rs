//! `cargo xtask test` and `cargo xtask e2e`: install prerequisites and run the tests.

use crate::artifacts::BuildMode;
use crate::step::{cache_directory, cargo, run_step, target_directory, use_single_build_profile};
use crate::{artifacts, check, clients, cross, debian, dist, host, interop, kvm};
use anyhow::{Context, Result, ensure};
use clap::Args;
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::Instant;
use test_artifacts::{CLIENTS_VARIABLE, DUMBPIPE_VARIABLE, GUEST_IMAGE_VARIABLE, IDUNN_VARIABLE};

/// The number of end-to-end tests that run in parallel. It is low, because each test runs its own server and VMs.
const E2E_THREADS: u32 = 3;
/// The part of a test's path that puts it into the `extended` suite.
const EXTENDED_SUITE: &str = "::extended::";
/// The release that other implementations of the market run in their guests.
const DUMBPIPE_VERSION: &str = "0.39.0";
/// The space for the images and state directories of the tests, and the reserve that Idunn leaves free.
const MIN_FREE_GIB: u64 = 6;
const E2E_HINT: &str = "The failing test is named above; run it alone with `cargo xtask e2e <name>`.";

#[derive(Args)]
pub(crate) struct Options {
    /// Number of rounds in the store's crash test
    #[arg(long, default_value_t = 200)]
    crash_rounds: u32,
}

#[derive(Args)]
pub(crate) struct EndToEndOptions {
    /// Only the tests whose path contains this, such as `crashes` [default: all but the suites below]
    ///
    /// `systemd` tests Idunn and the installed services in Debian VMs. It takes several minutes without KVM.
    ///
    /// `kvm` tests the installed services and their nodes on a Debian host with KVM, which is itself a VM. It needs
    /// root, and either nested KVM or an emulator in E2E_KVM_QEMU.
    ///
    /// `firecracker` tests a bidder on that host, with the Firecracker in E2E_FIRECRACKER.
    ///
    /// `arm64` builds the node agent for arm64, and runs emulated nodes with it. It needs that Rust target.
    ///
    /// `cloud-init` rents a node that boots a Debian cloud image. It also takes several minutes.
    ///
    /// `extended` builds the Debian guest image, and runs the long variants of the other tests, those of VM rentals on
    /// that image. It needs root, a memory cgroup and no swap.
    ///
    /// `rental` runs all tests of VM rentals on the Debian guest image. They otherwise use a minimal image.
    ///
    /// `idunn-extended` kills Idunn's daemon at every step of a deployment and of a failing Django migration, and runs
    /// all tests of the Podman runner. It takes minutes.
    ///
    /// `real-dumbpipe` compiles dumbpipe from crates.io, and connects it to the guest's. It needs root.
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
    use_single_build_profile();
    host::install_test_packages()?;
    // Only the last step needs the clients and the node agent. Preparing them in the background uses idle CPU time.
    let e2e_preparation = std::thread::spawn(|| {
        clients::fetch(&artifacts::fetch_kubectl()?)?;
        interop::check()?;
        artifacts::build_agent()
    });
    check::check_shell_scripts()?;
    check::run()?;
    let test_command = || {
        let mut command = cargo(&["test", "--workspace", "--quiet", "--no-fail-fast"]);
        command.env("STORE_CRASH_ROUNDS", options.crash_rounds.to_string());
        command
    };
    // Everything is built before the first test starts, because a compiler would starve the VMs.
    artifacts::build_program(BuildMode::Tests)?;
    run_step("building the tests", test_command().arg("--no-run"), "Fix the compiler errors.")?;
    e2e_preparation.join().map_err(|_| anyhow::anyhow!("the thread that prepares the end-to-end tests panicked"))??;
    require_free_space(&std::env::temp_dir())?;
    run_side_by_side(&mut test_command(), &mut prepare_e2e_command(None)?)?;
    eprintln!("\nEverything passed. Next: `cargo xtask demo` shows the product at work.");
    Ok(())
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

/// Runs the end-to-end tests while cargo runs the other test binaries in turn, so that each side uses the CPU time in which
/// the other waits. The output of the end-to-end tests is printed last.
///
/// Each binary stays one process, because its tests share fixtures, such as the schemas and the compiled test agent.
fn run_side_by_side(tests: &mut Command, e2e_tests: &mut Command) -> Result<()> {
    let log_path = target_directory().join("e2e.log");
    let log = File::create(&log_path).with_context(|| format!("cannot create {}", log_path.display()))?;
    eprintln!("==> end-to-end tests, logging to {}", log_path.display());
    let start_time = Instant::now();
    let mut e2e_process = e2e_tests.stdout(log.try_clone()?).stderr(log).spawn().context("cannot start cargo")?;
    let tests_result =
        run_step("tests", tests, "The failing test is named above; run it alone with `cargo test -p <crate> <name>`.");
    if let Err(error) = &tests_result {
        eprintln!("    {error:#}");
    }
    eprintln!("==> waiting for the end-to-end tests");
    let e2e_status = e2e_process.wait()?;
    print!("{}", String::from_utf8_lossy(&fs::read(&log_path)?));
    ensure!(e2e_status.success(), "end-to-end tests failed ({e2e_status}). {E2E_HINT}");
    eprintln!("    end-to-end tests: ok, {:.1} s", start_time.elapsed().as_secs_f32());
    tests_result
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
    match options.filter.as_deref() {
        Some("idunn-extended") => run_extended_idunn_tests(),
        Some("firecracker") => kvm::run(kvm::FIRECRACKER_TESTS),
        Some("kvm") => kvm::run("kvm::"),
        Some(filter) if filter.starts_with("kvm::") => kvm::run(filter),
        Some("arm64") => cross::run_arm64_suite(),
        Some("install") => dist::test_installations(),
        Some("cloud-init" | "cloud_init") => run_cloud_init_test(),
        Some("real-dumbpipe" | "real_dumbpipe") => run_real_dumbpipe_test(),
        Some("extended") => run_tests_on_debian_image(EXTENDED_SUITE),
        Some("rental") => run_tests_on_debian_image("rental::"),
        filter => run_e2e_suite(filter),
    }
}

/// Runs tests of VM rentals on a new Debian image, or on the one that the environment names.
fn run_tests_on_debian_image(filter: &str) -> Result<()> {
    interop::install()?;
    // One test at a time, because one of them measures the boot.
    let mut tests = prepare_e2e_command_with(Some(filter), 1)?;
    tests.arg("--nocapture");
    if std::env::var_os(GUEST_IMAGE_VARIABLE).is_none() {
        let dir = target_directory().join("guest-image");
        run_step(
            "building the Debian guest image",
            Command::new(artifacts::build_all(BuildMode::Tests)?.program)
                .args(["bidder", "image", "build", "--replace"])
                .arg(&dir),
            "See mmdebstrap's output above.",
        )?;
        tests.env(GUEST_IMAGE_VARIABLE, dir);
    }
    run_step("VM rentals on Debian", &mut tests, "The guests' console output is above.")
}

fn run_extended_idunn_tests() -> Result<()> {
    let mut tests =
        cargo(&["test", "--package", "idunn", "--quiet", "--", "crashes::", "django_migration::", "podman"]);
    tests.envs([("IDUNN_CRASHES", "1"), ("IDUNN_CONTAINERS", "1")]);
    run_step("Idunn's extended tests", &mut tests, "The failing test is named above.")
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

/// No distribution packages dumbpipe, so it is compiled once into the cache, with its own lock file.
fn run_real_dumbpipe_test() -> Result<()> {
    let root = cache_directory().join(format!("dumbpipe-{DUMBPIPE_VERSION}"));
    let mut install = cargo(&["install", "dumbpipe", "--version", DUMBPIPE_VERSION, "--locked", "--debug", "--root"]);
    run_step("building dumbpipe", install.arg(&root).env_remove("CARGO_TARGET_DIR"), "This needs crates.io.")?;
    let (artifacts_variable, artifacts_json) = artifacts::build_all(BuildMode::Tests)?.to_variable()?;
    run_step(
        "the original dumbpipe",
        cargo(&["test", "--workspace", "--test", "e2e", "--quiet", "--", "real_dumbpipe::"])
            .env(artifacts_variable, artifacts_json)
            .env(DUMBPIPE_VARIABLE, root.join("bin/dumbpipe")),
        "The output of both programs is above.",
    )
}

fn run_e2e_suite(filter: Option<&str>) -> Result<()> {
    interop::install()?;
    run_step("end-to-end tests", &mut prepare_e2e_command(filter)?, E2E_HINT)
}

/// Builds the artifacts, and returns the command that runs the end-to-end tests without the named suites.
pub(crate) fn prepare_e2e_command(filter: Option<&str>) -> Result<Command> {
    let mut command = prepare_e2e_command_with(filter, E2E_THREADS)?;
    command.args(["--skip", EXTENDED_SUITE]);
    command.args(["--skip", cross::ARM64_SUITE]);
    Ok(command)
}

pub(crate) fn prepare_e2e_command_with(filter: Option<&str>, thread_count: u32) -> Result<Command> {
    let artifacts = artifacts::build_all(BuildMode::Tests)?;
    let clients_dir = clients::fetch(&artifacts.kubectl)?;
    let (artifacts_variable, artifacts_json) = artifacts.to_variable()?;
    let idunn_dir = artifacts::build_idunn(BuildMode::Tests)?;
    let mut command = cargo(&["test", "--workspace", "--test", "e2e", "--quiet", "--"]);
    command
        .arg(format!("--test-threads={thread_count}"))
        .args(["--skip", "systemd::", "--skip", "cloud_init::", "--skip", "real_dumbpipe::", "--skip", "kvm::"])
        .args(filter)
        .env("PATH", interop::search_path())
        .env(artifacts_variable, artifacts_json)
        .env(CLIENTS_VARIABLE, clients_dir)
        .env(IDUNN_VARIABLE, idunn_dir)
        .env("RUST_LIB_BACKTRACE", "0");
    Ok(command)
}
