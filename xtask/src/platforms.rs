//! `cargo xtask e2e client-platforms`: type-checks the client for macOS, and tests its Windows build under Wine.

mod wine;

use crate::step::{cargo, read_output, run_step, target_directory, workspace_root};
use crate::test::report::Report;
use crate::{host, suites};
use anyhow::{Result, bail};
use std::path::{Path, PathBuf};
use std::process::Command;
use test_artifacts::{CLIENT, CLIENT_VARIABLE};

/// The part of a test's path that puts it into this suite.
pub(crate) const WINE_TESTS: &str = "::wine::";
/// The client's tests that also run on Linux. Its test with kubectl has a counterpart in `wine`.
const SHARED_TESTS: &str = "test(/^client::/) - test(::long::) - test(kubectl_and_docker)";
const MACOS: &str = "aarch64-apple-darwin";
/// iroh also builds an unused DLL, which can have more symbols than a DLL may export.
pub(crate) const MINGW_FLAG: &str = "-Clink-arg=-Wl,--exclude-all-symbols";
const WINDOWS: &str = "x86_64-pc-windows-gnu";
const BUILD_HINT: &str = "Fix the compiler errors.";

/// Returns the reason why this toolchain cannot run the suite, if there is one.
pub(crate) fn unmet_requirement() -> Option<String> {
    let has_targets = [MACOS, WINDOWS].into_iter().all(is_installed);
    if has_targets { None } else { Some(format!("needs `rustup target add {MACOS} {WINDOWS}`")) }
}

fn is_installed(triple: &str) -> bool {
    let directory = read_output(Command::new("rustc").args(["--print", "target-libdir", "--target", triple]));
    directory.is_ok_and(|directory| Path::new(directory.trim()).is_dir())
}

pub(crate) fn run_suite() -> Result<Report> {
    if let Some(reason) = unmet_requirement() {
        bail!("this suite {reason}");
    }
    host::install_windows_packages()?;
    let mut check = cargo_for("check", MACOS);
    // The C code of the dependencies needs Apple's SDK, and a type check never links it.
    check.env("CC_aarch64_apple_darwin", "true").env("AR_aarch64_apple_darwin", "true");
    run_step("type check of the client for macOS", &mut check, BUILD_HINT)?;
    run_step("building the client for Windows", &mut cargo_for("build", WINDOWS), BUILD_HINT)?;

    let mut tests = suites::with_artifacts("")?;
    tests.filterset(&format!("test({WINE_TESTS}) | ({SHARED_TESTS})"));
    tests.env(CLIENT_VARIABLE, workspace_root().join("xtask/src/platforms/client.sh"));
    let session = wine::Session::start(&build_directory().join(WINDOWS).join("debug/socialweb.exe"))?;
    for (name, value) in session.variables() {
        tests.env(name, value);
    }
    tests.run("the client under Wine")
}

fn build_directory() -> PathBuf {
    target_directory().join("platforms")
}

fn cargo_for(subcommand: &str, triple: &str) -> Command {
    let mut command = cargo(&[subcommand, "--locked", "--package", CLIENT, "--target", triple]);
    command.env("CARGO_TARGET_DIR", build_directory()).env_remove("RUSTC_WORKSPACE_WRAPPER");
    if triple == WINDOWS {
        command.env("CARGO_ENCODED_RUSTFLAGS", MINGW_FLAG);
    }
    command
}
