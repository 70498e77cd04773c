//! `cargo xtask e2e kvm`: builds the disk image of a Debian host with KVM, and runs the tests that boot it.

use crate::artifacts::{self, BuildMode};
use crate::clients::create_if_missing;
use crate::e2e;
use crate::step::{cache_directory, run_step};
use crate::test::report::Report;
use anyhow::{Context, Result, ensure};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use test_artifacts::{FIRECRACKER_VARIABLE, KVM_HOST_VARIABLE};

const BUILD_SCRIPT: &str = include_str!("kvm/build-host.sh");
/// The copy of the script that has built an image.
const SCRIPT_FILE: &str = "build-host.sh";

/// The environment variable with the path of a QEMU that can emulate a KVM host.
pub(crate) const EMULATOR_VARIABLE: &str = "E2E_KVM_QEMU";
/// The start of the path of every test of this suite.
pub(crate) const TESTS: &str = "kvm::";
/// The tests that need Firecracker.
pub(crate) const FIRECRACKER_TESTS: &str = "kvm::firecracker";

/// Runs the tests whose path contains `filter`. Those of Firecracker run only if `filter` names them.
pub(crate) fn run(filter: &str) -> Result<Report> {
    let needs_firecracker = filter.starts_with(FIRECRACKER_TESTS);
    ensure!(
        !needs_firecracker || std::env::var_os(FIRECRACKER_VARIABLE).is_some_and(|path| Path::new(&path).is_absolute()),
        "set {FIRECRACKER_VARIABLE} to the absolute path of Firecracker 1.16 or later"
    );
    let host_dir = build_host()?;
    let (artifacts_variable, artifacts_json) = artifacts::build_all(BuildMode::Tests)?.to_variable()?;
    let mut tests = e2e::suite_tests(filter)?;
    if !needs_firecracker {
        tests.filterset(&format!("not test({FIRECRACKER_TESTS})"));
    }
    tests.env(artifacts_variable, artifacts_json).env(KVM_HOST_VARIABLE, host_dir).run("the tests on a host with KVM")
}

/// Whether a guest of this machine can use KVM.
pub(crate) fn has_nested_kvm() -> bool {
    let is_nested = |module| {
        let parameter = fs::read_to_string(format!("/sys/module/{module}/parameters/nested"));
        parameter.is_ok_and(|value| ["1", "Y"].contains(&value.trim()))
    };
    Path::new("/dev/kvm").exists() && ["kvm_amd", "kvm_intel"].into_iter().any(is_nested)
}

/// Returns the directory of the cached image. It is built again when the script changes.
fn build_host() -> Result<PathBuf> {
    let directory = cache_directory().join("kvm-host");
    if fs::read_to_string(directory.join(SCRIPT_FILE)).is_ok_and(|script| script != BUILD_SCRIPT) {
        fs::remove_dir_all(&directory).with_context(|| format!("cannot remove {}", directory.display()))?;
    }
    create_if_missing(&directory, build_host_in)?;
    Ok(directory)
}

fn build_host_in(directory: &Path) -> Result<()> {
    ensure!(crate::host::is_root(), "only root can build the image of the KVM host");
    fs::create_dir_all(directory)?;
    fs::write(directory.join(SCRIPT_FILE), BUILD_SCRIPT)?;
    let mut build = Command::new("sh");
    run_step("building the KVM host", build.arg(SCRIPT_FILE).current_dir(directory), "See mmdebstrap's output above.")
}
