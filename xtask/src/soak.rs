//! `cargo xtask soak`: builds and runs the program `soak` of `crates/tooling/e2e`.

use crate::artifacts::{self, BuildMode};
use crate::host;
use anyhow::{Context, Result};
use clap::Args;
use std::os::unix::process::CommandExt;
use std::process::Command;

const SOAK_PROGRAM: &str = "soak";

#[derive(Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Options {
    /// The arguments of the soak, such as `--minutes 60 --seed 1`. `--help` lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    host::install_test_packages()?;
    let build_mode = BuildMode::Debug(SOAK_PROGRAM);
    let artifacts = artifacts::build_all(build_mode)?;
    let mut soak = Command::new(build_mode.directory().join(SOAK_PROGRAM));
    soak.args(&options.arguments).envs([artifacts.to_variable()?]).env("RUST_LIB_BACKTRACE", "0");
    // The soak replaces this process, so that a signal ends it and its servers.
    Err(soak.exec()).context("cannot start the soak")
}
