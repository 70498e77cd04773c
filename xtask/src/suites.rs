//! The named suites, which are too slow even for `test --all` or need a special host, and `cargo xtask suites`.

mod table;

use crate::artifacts::{self, BuildMode};
use crate::step::{Reported, cache_directory, cargo, run_step, target_directory, workspace_root};
use crate::test::nextest::{Profile, TestRun};
use crate::test::report::{Report, TestResult};
use crate::{clients, cross, debian, dist, e2e, fuzz, host, kvm, platforms};
use anyhow::{Result, bail};
use clap::{Args, ValueEnum};
use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;
use table::Row;
use test_artifacts::{DUMBPIPE_VARIABLE, FIRECRACKER_VARIABLE, GUEST_IMAGE_VARIABLE, OPENTUNNEL_VARIABLE, Target};

/// The part of a test's path that puts it into the `extended` suite.
const EXTENDED_TESTS: &str = "::extended::";
pub(crate) const CLOUD_TESTS: &str = "cloud_suite::";
const CLOUD_INIT_TESTS: &str = "cloud_init::";
const NFS_TESTS: &str = "replicas::nfs::";
const REAL_DUMBPIPE_TESTS: &str = "real_dumbpipe::";
const REAL_OPENTUNNEL_TESTS: &str = "real_opentunnel::";
const SEARCH_TESTS: &str = "tenants::search::extended::";
/// The end-to-end tests that run only in a suite, by a part of their path. The first match decides.
const SUITE_TESTS: [(&str, Suite); 12] = [
    (kvm::FIRECRACKER_TESTS, Suite::Firecracker),
    (kvm::TESTS, Suite::Kvm),
    (cross::ARM64_SUITE, Suite::Arm64),
    (platforms::WINE_TESTS, Suite::ClientPlatforms),
    ("systemd::", Suite::Systemd),
    (CLOUD_TESTS, Suite::Cloud),
    (CLOUD_INIT_TESTS, Suite::CloudInit),
    (NFS_TESTS, Suite::Nfs),
    (REAL_DUMBPIPE_TESTS, Suite::RealDumbpipe),
    (REAL_OPENTUNNEL_TESTS, Suite::RealOpentunnel),
    (SEARCH_TESTS, Suite::TenantSearch),
    (EXTENDED_TESTS, Suite::Extended),
];
/// The vendors' clients, an implementation of EC2's API, and the linter of the script that uses them.
const CLOUD_PACKAGES: [&str; 5] = ["hcloud>=2.27", "pydo>=0.44", "awscli>=1.46", "moto[server]>=5.2", "ruff"];
/// The release that other implementations of the market run in their guests.
const DUMBPIPE_VERSION: &str = "0.39.0";
const OPENTUNNEL_VERSION: &str = "0.6.1";
/// The time for each fuzz target. `cargo xtask fuzz` searches for longer.
const FUZZ_SECONDS: u32 = 10;
const SEARCH_PROGRAM_VARIABLE: &str = "E2E_SEARCH_PROGRAM";

#[derive(Args)]
pub(crate) struct Options {
    /// The suites to run. The command fails if the host cannot run one of them [default: all that it can run]
    suites: Vec<Suite>,
}

/// The suites, roughly the quickest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Suite {
    IdunnExtended,
    RealDumbpipe,
    RealOpentunnel,
    CloudInit,
    Cloud,
    Nfs,
    Systemd,
    Fuzz,
    ClientPlatforms,
    Arm64,
    Kvm,
    Firecracker,
    Extended,
    Rental,
    Install,
    TenantSearch,
}

/// Runs the suites in turn, also after a failure, and prints a table.
pub(crate) fn run(options: &Options) -> Result<()> {
    let are_named = !options.suites.is_empty();
    let suites = if are_named { &options.suites } else { Suite::value_variants() };
    let mut rows = Vec::new();
    for &suite in suites {
        if let Some(reason) = suite.unmet_requirement() {
            rows.push(Row::skipped(suite.name(), reason));
            continue;
        }
        eprintln!("\n==> suite {}", suite.name());
        let start_time = Instant::now();
        let result = suite.run().and_then(|report| match report.finish(&|result| suite.rerun_command(result)) {
            Err(error) if !error.is::<Reported>() => Err(error),
            _ => Ok(report),
        });
        if let Err(error) = &result {
            eprintln!("error: {error:#}");
        }
        rows.push(Row::finished(suite.name(), &result, start_time.elapsed()));
    }
    print!("\n{}", table::render(&rows));
    if !rows.iter().all(|row| row.is_success(are_named)) {
        return Err(Reported.into());
    }
    Ok(())
}

/// Returns the filterset of all tests that belong to no suite.
pub(crate) fn default_filterset() -> String {
    let suite_tests = SUITE_TESTS.map(|(path, _)| format!("test({path})")).join(" | ");
    format!("not (binary_id(e2e::e2e) & ({suite_tests}))")
}

/// Fails with the right command if `filter` names tests of a suite.
pub(crate) fn reject_suite_filter(filter: &str) -> Result<()> {
    let path = format!("::{filter}::");
    if let Some((_, suite)) = SUITE_TESTS.iter().find(|(suite_path, _)| path.contains(suite_path)) {
        bail!("the tests of `{filter}` belong to a named suite; run `{}`", suite.command());
    }
    Ok(())
}

/// Whether `filter` selects only tests of the suite `extended`.
pub(crate) fn is_extended_filter(filter: &str) -> bool {
    filter.contains(EXTENDED_TESTS)
}

/// Runs the tests in modules named `extended` whose path contains `filter`.
pub(crate) fn run_extended(filter: &str) -> Result<Report> {
    if filter.contains("search::extended::") {
        return Suite::TenantSearch.run();
    }
    host::install_test_packages()?;
    Suite::Extended.run_on_debian_image(filter)
}

impl Suite {
    fn name(self) -> String {
        self.to_possible_value().expect("no suite is hidden").get_name().to_owned()
    }

    /// The command that runs only this suite.
    pub(crate) fn command(self) -> String {
        format!("cargo xtask e2e {}", self.name())
    }

    /// The command that runs a failed test again, with as few others as possible.
    pub(crate) fn rerun_command(self, result: &TestResult) -> String {
        if self == Self::Extended { format!("cargo xtask e2e {}", result.name) } else { self.command() }
    }

    /// Returns the reason why this host cannot run the suite, if there is one.
    fn unmet_requirement(self) -> Option<String> {
        let is_set = |variable| env::var_os(variable).is_some();
        let reason = match self {
            Self::Extended | Self::RealDumbpipe | Self::Nfs | Self::Kvm | Self::Firecracker if !host::is_root() => {
                "needs root".to_owned()
            }
            Self::Extended if has_swap() => "needs a host without swap".to_owned(),
            Self::Kvm | Self::Firecracker if !kvm::has_nested_kvm() && !is_set(kvm::EMULATOR_VARIABLE) => {
                format!("needs nested KVM, or an emulator in {}", kvm::EMULATOR_VARIABLE)
            }
            Self::Firecracker if !is_set(FIRECRACKER_VARIABLE) => {
                format!("needs Firecracker in {FIRECRACKER_VARIABLE}")
            }
            Self::Nfs if !Path::new("/dev/fuse").exists() => "needs /dev/fuse".to_owned(),
            Self::Arm64 | Self::Nfs | Self::ClientPlatforms if Target::NATIVE != Target::AMD64 => {
                "needs an x86-64 host".to_owned()
            }
            Self::Arm64 if !cross::has_standard_library(Target::ARM64) => {
                format!("needs `rustup target add {}`", Target::ARM64.triple())
            }
            Self::ClientPlatforms => return platforms::unmet_requirement(),
            _ => return None,
        };
        Some(reason)
    }

    pub(crate) fn run(self) -> Result<Report> {
        if self != Self::Systemd {
            host::install_test_packages()?;
        }
        match self {
            Self::IdunnExtended => run_extended_idunn_tests(),
            Self::RealDumbpipe => run_real_dumbpipe_test(),
            Self::RealOpentunnel => run_real_opentunnel_tests(),
            Self::CloudInit => with_artifacts(CLOUD_INIT_TESTS)?.run("a rented node on Debian"),
            Self::Cloud => run_cloud_tests(CLOUD_TESTS),
            Self::Nfs => run_nfs_tests(),
            Self::Systemd => debian::run(None, None),
            Self::Fuzz => fuzz::run_suite(FUZZ_SECONDS),
            Self::ClientPlatforms => platforms::run_suite(),
            Self::Arm64 => cross::run_arm64_suite(),
            Self::Kvm => kvm::run(kvm::TESTS),
            Self::Firecracker => kvm::run(kvm::FIRECRACKER_TESTS),
            Self::Extended => self.run_on_debian_image(EXTENDED_TESTS),
            Self::Rental => self.run_on_debian_image("rental::"),
            Self::Install => dist::test_installations(),
            Self::TenantSearch => run_tenant_search(),
        }
    }

    /// Runs tests with plain VMs on a new Debian image, or on the one that the environment names.
    fn run_on_debian_image(self, filter: &str) -> Result<Report> {
        let mut tests = e2e::suite_tests(filter)?;
        e2e::prepare(&mut tests)?;
        let other_suites = SUITE_TESTS.iter().filter(|(_, suite)| *suite != self);
        tests.filterset(&other_suites.map(|(path, _)| format!("not test({path})")).collect::<Vec<_>>().join(" & "));
        if env::var_os(GUEST_IMAGE_VARIABLE).is_none() {
            let directory = target_directory().join("guest-image");
            let mut build = Command::new(artifacts::build_all(BuildMode::Tests)?.program);
            build.args(["bidder", "image", "build", "--replace"]).arg(&directory);
            run_step("building the Debian guest image", &mut build, "See mmdebstrap's output above.")?;
            tests.env(GUEST_IMAGE_VARIABLE, directory);
        }
        tests.run("tests on the Debian guest image")
    }
}

/// `/proc/swaps` has a heading, and a line for each swap area.
fn has_swap() -> bool {
    fs::read_to_string("/proc/swaps").is_ok_and(|swaps| swaps.lines().count() > 1)
}

/// Returns a run of end-to-end tests that need the artifacts, but none of the clients.
pub(crate) fn with_artifacts(filter: &str) -> Result<TestRun> {
    let (artifacts_variable, artifacts_json) = artifacts::build_all(BuildMode::Tests)?.to_variable()?;
    let mut tests = e2e::suite_tests(filter)?;
    tests.env(artifacts_variable, artifacts_json);
    Ok(tests)
}

pub(crate) fn run_cloud_tests(filter: &str) -> Result<Report> {
    let packages = target_directory().join("cloud-clients");
    clients::create_if_missing(&packages, |directory| {
        let (last, others) = CLOUD_PACKAGES.split_last().expect("there are packages");
        clients::pip_install(last, &[others, &["--target"]].concat(), directory)
    })?;
    let mut ruff = Command::new(packages.join("bin/ruff"));
    ruff.args(["check", "--no-cache", "tests/interop/cloud_clients.py"]).current_dir(workspace_root());
    run_step("linting the script for the vendors' clients", &mut ruff, "Fix Ruff's findings.")?;
    with_artifacts(filter)?.env("E2E_CLOUD_CLIENTS", packages).run("tests of cloud nodes")
}

/// SeaweedFS is one of the clients.
fn run_nfs_tests() -> Result<Report> {
    let mut tests = e2e::suite_tests(NFS_TESTS)?;
    e2e::prepare(&mut tests)?;
    tests.run("replicas on network file systems")
}

/// With a debug build, the search takes longer than its timeout.
fn run_tenant_search() -> Result<Report> {
    let mut tests = with_artifacts(SEARCH_TESTS)?;
    if env::var_os(SEARCH_PROGRAM_VARIABLE).is_none() {
        tests.env(SEARCH_PROGRAM_VARIABLE, dist::build_native_program()?);
    }
    tests.run("the search for uncharged work")
}

fn run_extended_idunn_tests() -> Result<Report> {
    let mut tests = TestRun::new(Profile::Suite, &["--package", "idunn"])?;
    tests.filterset("test(crashes::) | test(django_migration::) | test(podman)").threads(2);
    tests.env("IDUNN_CRASHES", "1").env("IDUNN_CONTAINERS", "1").run("Idunn's extended tests")
}

fn run_real_dumbpipe_test() -> Result<Report> {
    let program = install_crate("dumbpipe", DUMBPIPE_VERSION)?.join("dumbpipe");
    with_artifacts(REAL_DUMBPIPE_TESTS)?.env(DUMBPIPE_VARIABLE, program).run("the original dumbpipe")
}

fn run_real_opentunnel_tests() -> Result<Report> {
    let program = install_crate("opentunnel-cli", OPENTUNNEL_VERSION)?.join("opentunnel");
    with_artifacts(REAL_OPENTUNNEL_TESTS)?.env(OPENTUNNEL_VARIABLE, program).run("the original opentunnel")
}

/// Compiles a program that no distribution packages into the cache, once and with its own lock file. Returns its
/// directory.
fn install_crate(name: &str, version: &str) -> Result<PathBuf> {
    let root = cache_directory().join(format!("{name}-{version}"));
    let mut install = cargo(&["install", name, "--version", version, "--locked", "--debug", "--root"]);
    run_step(&format!("building {name}"), install.arg(&root).env_remove("CARGO_TARGET_DIR"), "This needs crates.io.")?;
    Ok(root.join("bin"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_for_the_tests_of_a_suite_names_its_command() {
        for (filter, suite) in [
            ("kvm::firecracker::boots", "firecracker"),
            ("sleep::extended", "extended"),
            ("tenants::search::extended", "tenant-search"),
        ] {
            let error = reject_suite_filter(filter).unwrap_err().to_string();
            assert!(error.ends_with(&format!("run `cargo xtask e2e {suite}`")), "{error}");
        }
        assert!(reject_suite_filter("extended_resources").is_ok());
    }
}
