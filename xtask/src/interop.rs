//! Installs and checks the TypeScript package in `tests/interop`.

use crate::step::{root, step};
use anyhow::{Context, Result, ensure};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const NODE_REQUIREMENT: &str = "the interoperability tests need Node.js 20 or 22 with npm on the PATH";

fn package() -> PathBuf {
    root().join("tests/interop")
}

fn npm(arguments: &[&str]) -> Command {
    let mut command = Command::new("npm");
    command.current_dir(package()).args(arguments);
    command
}

fn node_property(name: &str) -> Result<String> {
    let output = Command::new("node").args(["--print", name]).output().context(NODE_REQUIREMENT)?;
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// Runs `npm ci`, unless `node_modules` was installed from the same lock file with the same version of Node.js.
pub(crate) fn install() -> Result<()> {
    let version = node_property("process.version")?;
    ensure!(version.starts_with("v20.") || version.starts_with("v22."), "{NODE_REQUIREMENT}; found {version}");
    let inputs = format!("{version}\n{}", fs::read_to_string(package().join("package-lock.json"))?);
    let stamp = package().join("node_modules/.installed-from");
    if fs::read_to_string(&stamp).is_ok_and(|installed| installed == inputs) {
        return Ok(());
    }
    step("installing npm packages", &mut npm(&["ci", "--ignore-scripts"]), "The tests need the npm registry.")?;

    // Building from source with the local headers needs no download. Optimizing SQLite would take minutes.
    let mut build = npm(&["rebuild", "better-sqlite3"]);
    build.envs([("npm_config_build_from_source", "true"), ("CFLAGS", "-O0"), ("CXXFLAGS", "-O0")]);
    let node = node_property("process.execPath")?;
    if let Some(prefix) = Path::new(&node).ancestors().find(|prefix| prefix.join("include/node").is_dir()) {
        build.env("npm_config_nodedir", prefix);
    }
    step("building SQLite for the reference PDS", &mut build, "This needs g++, make, Python and the Node.js headers.")?;
    Ok(fs::write(stamp, inputs)?)
}

/// Runs the type checker and the linter.
pub(crate) fn check() -> Result<()> {
    install()?;
    step("tsc and eslint", &mut npm(&["run", "--silent", "check"]), "Fix the errors in tests/interop.")
}
