//! `cargo xtask e2e kvm`: builds the disk image of a Debian host with KVM, and runs the tests that boot it.

use crate::artifacts::{self, BuildMode};
use crate::clients::create_if_missing;
use crate::step::{cache_directory, cargo, run_step};
use anyhow::{Context, Result, ensure};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use test_artifacts::{FIRECRACKER_VARIABLE, KVM_HOST_VARIABLE};

const BUILD_SCRIPT: &str = include_str!("kvm/build-host.sh");
/// The copy of the script that has built an image.
const SCRIPT_FILE: &str = "build-host.sh";

/// The tests that need Firecracker.
pub(crate) const FIRECRACKER_TESTS: &str = "kvm::firecracker";

/// Runs the tests whose path contains `filter`. Those of Firecracker run only if `filter` names them.
pub(crate) fn run(filter: &str) -> Result<()> {
    let needs_firecracker = filter.starts_with(FIRECRACKER_TESTS);
    ensure!(
        !needs_firecracker || std::env::var_os(FIRECRACKER_VARIABLE).is_some_and(|path| Path::new(&path).is_absolute()),
        "set {FIRECRACKER_VARIABLE} to the absolute path of Firecracker 1.16 or later"
    );
    let skipped: &[&str] = if needs_firecracker { &[] } else { &["--skip", FIRECRACKER_TESTS] };
    let host_dir = build_host()?;
    let (artifacts_variable, artifacts_json) = artifacts::build_all(BuildMode::Tests)?.to_variable()?;
    run_step(
        "the tests on a host with KVM",
        cargo(&["test", "--workspace", "--test", "e2e", "--quiet", "--", "--nocapture", "--test-threads=1", filter])
            .args(skipped)
            .env(artifacts_variable, artifacts_json)
            .env(KVM_HOST_VARIABLE, host_dir)
            .env("E2E_CACHE", cache_directory())
            .env("RUST_LIB_BACKTRACE", "0"),
        "The host's console output is above.",
    )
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
