//! `cargo xtask demo`: builds and runs the program `demo` of `crates/tooling/e2e`.

use crate::artifacts::{self, BuildMode};
use crate::host;
use crate::step::workspace_root;
use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use std::os::unix::process::CommandExt;
use std::process::Command;
use test_artifacts::IDUNN_VARIABLE;

const DEMO_PROGRAM: &str = "demo";

#[derive(Args)]
pub(crate) struct Options {
    /// The demo to run
    #[arg(value_enum, default_value_t)]
    scenario: Scenario,
    /// Number of repetitions; the reported times are medians
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=50))]
    runs: u32,
    /// Build with optimisations (a much longer build)
    #[arg(long)]
    release: bool,
}

#[derive(Clone, Copy, Default, ValueEnum)]
enum Scenario {
    /// Scale a cluster from zero nodes to a Pod on a rented VM and back
    #[default]
    Clusters,
    /// Deploy, upgrade and recover a service with Idunn
    Idunn,
}

/// Runs the selected demo.
pub(crate) fn run(options: &Options) -> Result<()> {
    let build_mode = if options.release { BuildMode::Release(DEMO_PROGRAM) } else { BuildMode::Debug(DEMO_PROGRAM) };
    let mut demo = Command::new(build_mode.directory().join(DEMO_PROGRAM));
    match options.scenario {
        Scenario::Clusters => {
            host::install_cluster_demo_packages()?;
            let artifacts = artifacts::build_all(build_mode)?;
            artifacts::prepare_host(&artifacts)?;
            demo.args(["clusters", &options.runs.to_string()]).envs([artifacts.to_variable()?]);
        }
        Scenario::Idunn => {
            ensure!(options.runs == 1, "`--runs` applies only to the clusters demo");
            host::install_idunn_demo_packages()?;
            demo.arg("idunn").env(IDUNN_VARIABLE, artifacts::build_idunn(build_mode)?);
        }
    }
    // The demo replaces this process, so that the shell waits for its cleanup after Ctrl-C.
    Err(demo.current_dir(workspace_root()).exec()).context("cannot start the demo")
}
