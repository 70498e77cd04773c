//! Installs and checks the TypeScript package in `tests/interop`.
//!
//! That package tests this project against the official AT Protocol libraries and account server (the *reference PDS*),
//! and drives the web console in a browser.

use crate::step::{read_output, run_step, workspace_root};
use anyhow::{Context, Result, ensure};
use std::fs;
use std::path::PathBuf;
use std::process::Command;

const MIN_NODE_VERSION: u32 = 26;

fn package_directory() -> PathBuf {
    workspace_root().join("tests/interop")
}

/// Returns the path of this host's Node.js, or an error if it is missing or too old.
pub(crate) fn find_node() -> Result<PathBuf> {
    let hint = format!("the tests need Node.js {MIN_NODE_VERSION} or newer on the PATH; see https://nodejs.org");
    let version = evaluate_javascript("process.versions.node").with_context(|| hint.clone())?;
    let major_version = version.split('.').next().and_then(|major| major.parse::<u32>().ok());
    ensure!(major_version >= Some(MIN_NODE_VERSION), "this host has Node.js {version}, but {hint}");
    Ok(evaluate_javascript("process.execPath")?.into())
}

fn npm_command(arguments: &[&str]) -> Command {
    let mut command = Command::new("npm");
    command.current_dir(package_directory()).args(arguments);
    command
}

fn evaluate_javascript(expression: &str) -> Result<String> {
    Ok(read_output(Command::new("node").args(["--print", expression]))?.trim().to_owned())
}

/// Runs `npm ci`, unless `node_modules` was installed from the same lock file with the same version of Node.js.
pub(crate) fn install() -> Result<()> {
    let node = find_node()?;
    let version = evaluate_javascript("process.version")?;
    let cache_key = format!("{version}\n{}", fs::read_to_string(package_directory().join("package-lock.json"))?);
    let cache_key_file = package_directory().join("node_modules/.installed-from");
    if fs::read_to_string(&cache_key_file).is_ok_and(|stored_key| stored_key == cache_key) {
        return Ok(());
    }
    run_step(
        "installing npm packages",
        &mut npm_command(&["ci", "--ignore-scripts"]),
        "The tests need the npm registry.",
    )?;

    // Building from source with the local headers needs no download. Optimizing SQLite would take minutes.
    let mut build =
        npm_command(&["--prefix", "node_modules/better-sqlite3", "run", "build-release", "--", "--nodedir"]);
    let prefix = node.ancestors().nth(2).context("Node.js is not in a `bin` directory")?;
    build.arg(prefix).envs([("CFLAGS", "-O0"), ("CXXFLAGS", "-O0")]);
    run_step(
        "building SQLite for the reference PDS",
        &mut build,
        "This needs g++, make, Python and the headers of Node.js.",
    )?;
    Ok(fs::write(cache_key_file, cache_key)?)
}

/// Type-checks and lints the scripts and the web console, and checks that the console's bundle is current.
pub(crate) fn check() -> Result<()> {
    install()?;
    run_step("tsc and eslint", &mut npm_command(&["run", "--silent", "check"]), "Fix the errors above.")
}
