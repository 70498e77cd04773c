//! `cargo xtask soak`: builds and runs the program `soak` of `crates/tooling/e2e`.

use crate::artifacts::{self, BuildMode};
use crate::host;
use anyhow::{Context, Result, ensure};
use clap::Args;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use test_artifacts::{Artifacts, BIN_DIR, CLIENT};

const SOAK_PROGRAM: &str = "soak";

#[derive(Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Options {
    /// Run the servers and the soak from a release build. It must precede the soak's arguments
    #[arg(long)]
    release: bool,
    /// Build nothing, and run the programs in this directory. It must precede the soak's arguments
    #[arg(long, value_name = "DIR", conflicts_with = "release")]
    prebuilt: Option<PathBuf>,
    /// The arguments of the soak, such as `--minutes 60 --seed 1`. `--help` lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    host::install_test_packages()?;
    let mut soak = match &options.prebuilt {
        Some(directory) => find_prebuilt(directory)?,
        None if options.release => build_release()?,
        None => build_debug()?,
    };
    soak.args(&options.arguments).env("RUST_LIB_BACKTRACE", "0");
    // The soak replaces this process, so that a signal ends it and its servers.
    Err(soak.exec()).context("cannot start the soak")
}

fn build_debug() -> Result<Command> {
    let build_mode = BuildMode::Debug(SOAK_PROGRAM);
    let artifacts = artifacts::build_all(build_mode)?;
    command(&build_mode.directory(), &artifacts)
}

/// A release build has no client, so that comes from the debug build.
fn build_release() -> Result<Command> {
    let artifacts = artifacts::build_all(BuildMode::Debug(SOAK_PROGRAM))?;
    let build_mode = BuildMode::Release(SOAK_PROGRAM);
    let program = artifacts::build_program(build_mode)?;
    let mut soak = command(&build_mode.directory(), &artifacts)?;
    soak.arg("--program").arg(program);
    Ok(soak)
}

fn find_prebuilt(directory: &Path) -> Result<Command> {
    // The client runs in another working directory.
    let directory = std::path::absolute(directory)?;
    let find = |name: &str| -> Result<PathBuf> {
        let path = directory.join(name);
        ensure!(path.is_file(), "{} is missing; --prebuilt needs the files of {BIN_DIR}, and `soak`", path.display());
        Ok(path)
    };
    find(SOAK_PROGRAM)?;
    find(CLIENT)?;
    let artifacts = Artifacts {
        program: find("socialweb-computer")?,
        agent: find("socialweb-node")?,
        image: find("busybox.tar")?,
        kubectl: find("kubectl")?,
    };
    command(&directory, &artifacts)
}

/// Returns the command that runs the soak in `directory`.
fn command(directory: &Path, artifacts: &Artifacts) -> Result<Command> {
    let mut soak = Command::new(directory.join(SOAK_PROGRAM));
    soak.envs([artifacts.to_variable()?]);
    Ok(soak)
}
