//! `cargo xtask e2e`: runs end-to-end tests or one named suite, and gives the tests their artifacts.

use crate::artifacts::{self, BuildMode};
use crate::step::{cache_directory, run_step};
use crate::suites::{self, Suite};
use crate::test::nextest::{Profile, TestRun};
use crate::test::report::{Report, TestResult};
use crate::{clients, debian, host, interop, kvm, test};
use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use std::process::Command;
use test_artifacts::{CLIENTS_VARIABLE, IDUNN_VARIABLE};

/// The name of the test target, and of its package.
pub(crate) const TARGET: &str = "e2e";
const SELECTION: [&str; 4] = ["--package", TARGET, "--test", TARGET];

#[derive(Args)]
pub(crate) struct Options {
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
    /// `client-platforms` type-checks the client for macOS, builds it for Windows, and runs it under Wine.
    ///
    /// `cloud-init` rents a node that boots a Debian cloud image. It also takes several minutes.
    ///
    /// `cloud` kills a server with cloud nodes at each step, boots a Debian cloud image in the simulated cloud, and runs
    /// the vendors' clients and the example for EC2. A path that starts with `cloud_suite::` selects some.
    ///
    /// `nfs` runs two replicas on an NFSv4 server in a VM, and on two mounts of SeaweedFS. It needs root.
    ///
    /// `extended` builds the Debian guest image, and runs the long variants of the other tests, those of VM rentals on
    /// that image. It needs root, a memory cgroup and no swap. `MODULE::extended::` or a test's path selects some.
    ///
    /// `rental` runs the other tests of VM rentals on the Debian guest image. They otherwise use a minimal image.
    ///
    /// `idunn-extended` kills Idunn's daemon at every step of a deployment and of a failing Django migration, and runs
    /// all tests of the Podman runner. It takes minutes.
    ///
    /// `real-dumbpipe` compiles dumbpipe from crates.io, and connects it to the guest's. It needs root.
    ///
    /// `real-opentunnel` compiles opentunnel from crates.io, and runs it against the tests' opentunnel server.
    ///
    /// `fuzz` runs each fuzz target for ten seconds.
    ///
    /// `install` runs `cargo install --git`, packs those programs, and tests each installation. It needs a release build.
    ///
    /// `tenant-search` searches a release build for requests that cost more than their account is charged.
    filter: Option<String>,
    /// The Debian release for the `systemd` test [default: this host's]
    #[arg(long, value_name = "CODENAME")]
    debian: Option<String>,
    /// Run only this scenario of the `systemd` test
    #[arg(long, value_name = "SCENARIO")]
    only: Option<debian::Scenario>,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let filter = options.filter.as_deref().unwrap_or_default();
    let suite = Suite::from_str(&filter.replace('_', "-"), false).ok();
    ensure!(
        suite == Some(Suite::Systemd) || (options.debian.is_none() && options.only.is_none()),
        "`--debian` and `--only` apply only to the `systemd` test"
    );
    match suite {
        Some(Suite::Systemd) => {
            debian::run(options.debian.as_deref(), options.only)?.finish(&|_| Suite::Systemd.command())
        }
        Some(suite) => suite.run()?.finish(&|result| suite.rerun_command(result)),
        None if suites::is_extended_filter(filter) => {
            suites::run_extended(filter)?.finish(&|result| Suite::Extended.rerun_command(result))
        }
        None if filter.starts_with(suites::CLOUD_TESTS) => {
            host::install_test_packages()?;
            suites::run_cloud_tests(filter)?.finish(&|result: &TestResult| format!("cargo xtask e2e {}", result.name))
        }
        None if filter.starts_with(kvm::TESTS) => {
            host::install_test_packages()?;
            kvm::run(filter)?.finish(&|result: &TestResult| format!("cargo xtask e2e {}", result.name))
        }
        None => run_default_tests(filter)?.finish(&test::full_rerun_command),
    }
}

/// Runs the tests whose path contains `filter`, unless they belong to a named suite.
fn run_default_tests(filter: &str) -> Result<Report> {
    host::install_test_packages()?;
    let mut tests = TestRun::new(Profile::Default, &SELECTION)?;
    prepare(&mut tests)?;
    if filter.is_empty() {
        build_debian_images()?;
    }
    let report = tests.filterset(&suites::default_filterset()).name_filter(filter).run("end-to-end tests")?;
    if report.results.is_empty() {
        suites::reject_suite_filter(filter)?;
    }
    Ok(report)
}

/// Builds and downloads the artifacts and the clients, and passes them to the tests.
pub(crate) fn prepare(tests: &mut TestRun) -> Result<()> {
    interop::install()?;
    let artifacts = artifacts::build_all(BuildMode::Tests)?;
    let (artifacts_variable, artifacts_json) = artifacts.to_variable()?;
    tests
        .env("PATH", clients::path_with_compose()?)
        .env(artifacts_variable, artifacts_json)
        .env(CLIENTS_VARIABLE, clients::fetch(&artifacts.kubectl)?)
        .env(IDUNN_VARIABLE, artifacts::build_idunn(BuildMode::Tests)?);
    Ok(())
}

/// Builds the Debian images of the long tests, unless they are cached. Call it after [`prepare`].
pub(crate) fn build_debian_images() -> Result<()> {
    let mut build = Command::new(BuildMode::Tests.directory().join("e2e-images"));
    run_step("building the Debian images", &mut build, "See mmdebstrap's output above.")
}

/// Returns a run of the end-to-end tests whose path contains `filter`, for a named suite. They run one at a time,
/// because they are large or measure time.
pub(crate) fn suite_tests(filter: &str) -> Result<TestRun> {
    let mut tests = TestRun::new(Profile::Suite, &SELECTION)?;
    tests.name_filter(filter).threads(1).env("E2E_CACHE", cache_directory());
    Ok(tests)
}
