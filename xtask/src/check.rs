//! `cargo xtask check`: static checks of the workspace.

use crate::step::{cargo, run_step, workspace_root};
use crate::{layers, licences, links};
use anyhow::{Context, Result};
use std::process::Command;

/// Features that dev-dependencies enable. Passing them to rustdoc lets it reuse the dependencies that clippy checked.
const TEST_FEATURES: &str = "controller-runtime/test-util,idunn/failpoints,tokio/test-util";
/// The scripts that ShellCheck checks. Add each new one.
const SHELL_SCRIPTS: [&str; 3] = [
    "crates/tooling/e2e/src/package/postinst",
    "crates/tooling/e2e/src/package/postrm",
    "crates/tooling/fuzz/instrument.sh",
];

/// Runs every check, the quickest first.
pub(crate) fn run() -> Result<()> {
    check_sources()?;
    run_step(
        "lint",
        &mut cargo(&["clippy", "--workspace", "--all-targets", "--test", "e2e", "--quiet", "--", "-D", "warnings"]),
        "Fix clippy's findings.",
    )?;
    check_documentation()
}

/// Runs ShellCheck, which `cargo xtask test` installs.
pub(crate) fn check_shell_scripts() -> Result<()> {
    let mut shellcheck = Command::new("shellcheck");
    run_step(
        "shell scripts",
        shellcheck.args(SHELL_SCRIPTS).current_dir(workspace_root()),
        "Fix ShellCheck's findings.",
    )
}

/// Runs the checks that need no compilation.
fn check_sources() -> Result<()> {
    run_step("format", &mut cargo(&["fmt", "--all", "--check"]), "Run `cargo fmt --all`.")?;
    let metadata = read_cargo_metadata()?;
    eprintln!("==> layers");
    layers::check(&metadata, &std::fs::read_to_string(workspace_root().join("layers.toml")).context("layers.toml")?)?;
    eprintln!("==> Markdown links");
    links::check(&workspace_root())?;
    eprintln!("==> licences");
    licences::check(&metadata)
}

/// Runs rustdoc with warnings denied.
fn check_documentation() -> Result<()> {
    let mut command = cargo(&["doc", "--workspace", "--no-deps", "--document-private-items", "--quiet"]);
    command.args(["--features", TEST_FEATURES]);
    command.env("RUSTDOCFLAGS", "-D warnings -A rustdoc::private-intra-doc-links");
    run_step("documentation", &mut command, "Fix the doc comments.")
}

/// Returns the output of `cargo metadata` for the workspace and all its dependencies.
fn read_cargo_metadata() -> Result<serde_json::Value> {
    let output = cargo(&["metadata", "--format-version=1", "--locked"]).output().context("cargo metadata")?;
    anyhow::ensure!(output.status.success(), "cargo metadata failed: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).context("cargo metadata printed no JSON")
}
