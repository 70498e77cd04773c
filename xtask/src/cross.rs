//! Builds for the other architecture, and `cargo xtask e2e arm64`.

use crate::artifacts::{self, BuildMode};
use crate::step::{cargo, run_step};
use crate::test::report::Report;
use crate::{e2e, host, interop};
use anyhow::{Result, ensure};
use std::ffi::OsString;
use std::path::Path;
use std::process::Command;
use test_artifacts::{ARM64_AGENT_VARIABLE, Target};

/// The environment variable that names a compiler for the other architecture, if the default one lacks that target.
const RUSTC_VARIABLE: &str = "XTASK_CROSS_RUSTC";
/// The part of a test's path that puts it into the `arm64` suite.
pub(crate) const ARM64_SUITE: &str = "arm64::";

pub(crate) fn cross_rustc() -> OsString {
    std::env::var_os(RUSTC_VARIABLE).or_else(|| std::env::var_os("RUSTC")).unwrap_or_else(|| "rustc".into())
}

pub(crate) fn has_standard_library(target: Target) -> bool {
    let output = Command::new(cross_rustc()).args(["--print", "target-libdir", "--target", &target.triple()]).output();
    output.is_ok_and(|output| Path::new(String::from_utf8_lossy(&output.stdout).trim()).is_dir())
}

/// Installs the C toolchain for the other architecture, and checks that Rust has its standard library.
pub(crate) fn install_toolchain() -> Result<()> {
    let target = Target::NATIVE.other();
    ensure!(
        has_standard_library(target),
        "Rust lacks the target {triple}; run `rustup target add {triple}`, or set {RUSTC_VARIABLE} to a rustc that has it",
        triple = target.triple()
    );
    host::install_cross_packages(target)
}

/// Creates a cargo command that builds for `target`.
pub(crate) fn cargo_for(target: Target, arguments: &[&str]) -> Command {
    let mut command = cargo(arguments);
    // Clippy's compiler turns optimisations off, and these builds are optimised or only checked.
    command.args(["--target", &target.triple()]).env_remove("RUSTC_WORKSPACE_WRAPPER");
    if target != Target::NATIVE {
        let linker_variable = format!("CARGO_TARGET_{}_LINKER", target.triple().replace('-', "_").to_uppercase());
        command.env("RUSTC", cross_rustc()).env(linker_variable, target.tool("gcc"));
    }
    command
}

/// Type-checks the node agent for the other architecture, if Rust has that target.
pub(crate) fn check_agent() -> Result<()> {
    let target = Target::NATIVE.other();
    let name = format!("type check of the node agent for {}", target.architecture);
    if !has_standard_library(target) {
        eprintln!("==> {name}: skipped; `rustup target add {}` enables it", target.triple());
        return Ok(());
    }
    install_toolchain()?;
    let mut check = cargo_for(target, &["check", "--quiet", "--package", "socialweb-node"]);
    run_step(&name, &mut check, "Fix the compiler errors.")
}

/// Runs the tests with emulated arm64 nodes.
pub(crate) fn run_arm64_suite() -> Result<Report> {
    ensure!(Target::NATIVE == Target::AMD64, "this suite needs an x86-64 host");
    interop::find_node()?;
    install_toolchain()?;
    host::install_qemu(Target::ARM64)?;
    let agent = artifacts::build_agent_for(Target::ARM64)?;
    // The download of the kernel would otherwise count against the tests' timeouts.
    let mut prepare = Command::new(artifacts::build_all(BuildMode::Tests)?.program);
    prepare.args(["host", "prepare", "--guest-architecture=arm64", "--agent"]).arg(&agent);
    run_step("preparing arm64 guests", &mut prepare, "The error is above.")?;
    let mut tests = e2e::suite_tests(ARM64_SUITE)?;
    e2e::prepare(&mut tests)?;
    tests.env(ARM64_AGENT_VARIABLE, agent).run("arm64 nodes")
}
