//! `cargo xtask check`: static checks of the workspace.

use crate::step::{cache_directory, cargo, read_output, run_step, workspace_root};
use crate::{conda, cross, features, host, layers, links, manual};
use anyhow::{Context, Result};
use std::path::PathBuf;
use std::process::Command;

/// The crates that other programs embed, and those whose types they expose. Only their doc links are checked.
const DOCUMENTED_CRATES: [&str; 10] = [
    "api-values",
    "apimachinery",
    "apiserver",
    "atproto-server",
    "control-plane",
    "controller-runtime",
    "cultmesh",
    "idunn-runtime",
    "rental",
    "store",
];
const RUSTDOC_SCRIPT: &str = "xtask/src/check/rustdoc.sh";
/// The scripts that ShellCheck checks. Add each new one.
const SHELL_SCRIPTS: [&str; 7] = [
    RUSTDOC_SCRIPT,
    "examples/cloud/ec2.sh",
    "xtask/src/kvm/build-host.sh",
    "crates/market/rental/src/user_data/iroh-ssh.sh",
    "crates/tooling/test-artifacts/src/package/postinst",
    "crates/tooling/test-artifacts/src/package/postrm",
    "crates/tooling/fuzz/instrument.sh",
];
/// A directory in which ShellCheck checks every file.
const PEER_SCRIPTS_DIR: &str = "tests/interop/market-peer/guest";
const CARGO_DENY: conda::Package = conda::Package {
    name: "cargo-deny-0.19.0-hb17b654_0",
    sha256: "2fde7b941f0dbffabd1bbf73bd28bc7f68b122b3aa096fb8da26feca76000ce8",
    program: "cargo-deny",
};
const ACTIONLINT: conda::Package = conda::Package {
    name: "actionlint-1.7.12-h8bc977c_0",
    sha256: "1fff5ee0d83045ef90104ca83f52b4c44feb4ab2036fc7903fe9733f50721209",
    program: "actionlint",
};
const WORKFLOW: &str = ".github/workflows/ci.yml";

/// Runs every check, the quickest first.
pub(crate) fn run() -> Result<()> {
    host::install_build_packages()?;
    check_sources()?;
    lint()?;
    cross::check_agent()?;
    check_documentation()
}

/// Runs clippy on every target.
pub(crate) fn lint() -> Result<()> {
    // `--all-targets` omits the end-to-end tests, which have `test = false`, and overrides a `--test` beside it.
    for (step, targets) in [("lint", "--all-targets"), ("lint of the end-to-end tests", "--test=e2e")] {
        let mut clippy = cargo(&["clippy", "--workspace", targets, "--quiet", "--", "-D", "warnings"]);
        run_step(step, &mut clippy, "Fix clippy's findings.")?;
    }
    Ok(())
}

/// Runs ShellCheck, which `cargo xtask test` installs.
pub(crate) fn check_shell_scripts() -> Result<()> {
    let mut shellcheck = Command::new("shellcheck");
    for entry in std::fs::read_dir(workspace_root().join(PEER_SCRIPTS_DIR)).context(PEER_SCRIPTS_DIR)? {
        shellcheck.arg(entry?.path());
    }
    run_step(
        "shell scripts",
        shellcheck.args(SHELL_SCRIPTS).current_dir(workspace_root()),
        "Fix ShellCheck's findings.",
    )
}

/// Runs the checks that need no compilation.
pub(crate) fn check_sources() -> Result<()> {
    run_step("format", &mut cargo(&["fmt", "--all", "--check"]), "Run `cargo fmt --all`.")?;
    let metadata = read_cargo_metadata()?;
    eprintln!("==> layers");
    layers::check(&metadata, &std::fs::read_to_string(workspace_root().join("layers.toml")).context("layers.toml")?)?;
    check_entrance_lints()?;
    eprintln!("==> shared features");
    features::check()?;
    eprintln!("==> Markdown links");
    links::check(&workspace_root())?;
    eprintln!("==> length of the manual");
    manual::check_length(&workspace_root())?;
    check_workflow()?;
    check_dependencies()
}

/// Requires that the stricter clippy configuration, which cannot inherit, has each entry of the workspace's.
fn check_entrance_lints() -> Result<()> {
    let read = |name: &str| std::fs::read_to_string(workspace_root().join(name)).context(name.to_owned());
    let entrances = read("clippy-entrances.toml")?;
    for line in read("clippy.toml")?.lines().filter(|line| !line.starts_with('#')) {
        anyhow::ensure!(entrances.contains(line), "add this line of clippy.toml to clippy-entrances.toml: {line}");
    }
    Ok(())
}

/// Returns the installed program of a package, or else downloads it.
fn find_or_fetch(package: &conda::Package) -> Result<PathBuf> {
    let is_installed = Command::new(package.program).arg("--version").output().is_ok();
    if is_installed {
        return Ok(PathBuf::from(package.program));
    }
    package.fetch(&cache_directory()).with_context(|| format!("cannot download {}; install it", package.program))
}

fn check_workflow() -> Result<()> {
    let mut actionlint = Command::new(find_or_fetch(&ACTIONLINT)?);
    run_step("CI workflow", actionlint.arg(WORKFLOW).current_dir(workspace_root()), "Fix actionlint's findings.")
}

/// Checks the licences, versions and sources of the dependencies against `deny.toml`.
fn check_dependencies() -> Result<()> {
    let mut command = Command::new(find_or_fetch(&CARGO_DENY)?);
    command.args(["--locked", "check", "licenses", "bans", "sources"]).current_dir(workspace_root());
    run_step("dependencies", &mut command, "Choose another dependency or version, or add an exception to deny.toml.")
}

/// Runs rustdoc with warnings denied.
pub(crate) fn check_documentation() -> Result<()> {
    let mut command = cargo(&["test", "--doc", "--quiet", "--no-fail-fast"]);
    command.args(DOCUMENTED_CRATES.map(|name| format!("--package={name}")));
    command.env("RUSTDOC", workspace_root().join(RUSTDOC_SCRIPT));
    run_step("documentation", &mut command, "Fix the doc comments.")
}

/// Returns the output of `cargo metadata` for the workspace and all its dependencies.
fn read_cargo_metadata() -> Result<serde_json::Value> {
    let json = read_output(&mut cargo(&["metadata", "--format-version=1", "--locked"]))?;
    serde_json::from_str(&json).context("cargo metadata printed no JSON")
}
