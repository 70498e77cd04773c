//! `cargo xtask check`: static checks of the workspace.

use crate::step::{cargo, root, step};
use crate::{layers, licences, links};
use anyhow::{Context, Result};

/// Features that dev-dependencies enable. Passing them to rustdoc lets it reuse the dependencies that clippy checked.
const TEST_FEATURES: &str = "controller-runtime/test-util,idunn/failpoints";

/// Runs every check, the quickest first.
pub(crate) fn run() -> Result<()> {
    source_checks()?;
    step(
        "lint",
        &mut cargo(&["clippy", "--workspace", "--all-targets", "--test", "e2e", "--quiet", "--", "-D", "warnings"]),
        "Fix clippy's findings.",
    )?;
    documentation()
}

/// Runs the checks that need no compilation.
fn source_checks() -> Result<()> {
    step("format", &mut cargo(&["fmt", "--all", "--check"]), "Run `cargo fmt --all`.")?;
    let metadata = metadata()?;
    eprintln!("==> layers");
    layers::check(&metadata, &std::fs::read_to_string(root().join("layers.toml")).context("layers.toml")?)?;
    eprintln!("==> Markdown links");
    links::check(&root())?;
    eprintln!("==> licences");
    licences::check(&metadata)
}

/// Runs rustdoc with warnings denied.
fn documentation() -> Result<()> {
    let mut command = cargo(&["doc", "--workspace", "--no-deps", "--document-private-items", "--quiet"]);
    command.args(["--features", TEST_FEATURES]);
    command.env("RUSTDOCFLAGS", "-D warnings -A rustdoc::private-intra-doc-links");
    step("documentation", &mut command, "Fix the doc comments.")
}

/// `cargo metadata` of the workspace and all its dependencies.
fn metadata() -> Result<serde_json::Value> {
    let output = cargo(&["metadata", "--format-version=1", "--locked"]).output().context("cargo metadata")?;
    anyhow::ensure!(output.status.success(), "cargo metadata failed: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).context("cargo metadata printed no JSON")
}
