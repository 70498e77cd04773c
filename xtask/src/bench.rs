//! `cargo xtask bench`: runs the benchmarks of `docs/internals/benchmarks.md`.

mod headline;
mod parts;
mod peers;
mod table;

use crate::artifacts::{self, BuildMode};
use crate::host;
use crate::step::{cargo, run_step};
use anyhow::{Result, ensure};
use clap::{Args, Parser};
use std::path::Path;
use std::process::Command;

#[derive(Args)]
pub(crate) struct Options {
    /// The benchmark (`api`, `data`, `density`, `fairness`, `gateway`, `idunn`, `ingress`, `links`, `market`, `proxies`,
    /// `relay`, `scale`, `wake` or `workspaces`) and its options. `headline` measures all figures of the README
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, default_values_t = ["density".to_owned()])]
    arguments: Vec<String>,
}

/// The number of services in the benchmark of Idunn, the deployment daemon.
const IDUNN_SERVICE_COUNT: &str = "100";
/// The program with the benchmarks that need no VMs.
const BENCHMARK_PROGRAM: &str = "benchmarks";
/// The program of `crates/tooling/e2e` with the benchmarks that run VMs.
const VM_BENCHMARK_PROGRAM: &str = "e2e-bench";

/// Builds and runs a benchmark.
pub(crate) fn run(options: &Options) -> Result<()> {
    let benchmark = options.arguments.first().map_or("", String::as_str);
    match benchmark {
        "headline" => return headline::run(&headline::Options::parse_from(&options.arguments)),
        "idunn" => return run_idunn_benchmark(),
        "relay" => return run_relay_benchmark(&options.arguments[1..]),
        _ if runs_vms(benchmark) => return run_vm_benchmark(benchmark, &options.arguments),
        _ => {}
    }
    host::install_build_packages()?;
    let mut command = benchmark_command(&artifacts::build_program(BuildMode::Release(BENCHMARK_PROGRAM))?);
    command.args(&options.arguments);
    if peers::are_used_by(benchmark) {
        peers::add_missing(&mut command);
    }
    run_step("benchmark", &mut command, "See the output above.")
}

fn runs_vms(benchmark: &str) -> bool {
    matches!(benchmark, "data" | "ingress" | "links" | "market" | "proxies" | "wake")
}

/// Returns a command for [`BENCHMARK_PROGRAM`] that measures `server`.
fn benchmark_command(server: &Path) -> Command {
    let mut command = Command::new(BuildMode::Release(BENCHMARK_PROGRAM).directory().join(BENCHMARK_PROGRAM));
    command.arg("--program").arg(server);
    command
}

/// Runs a benchmark with real VMs. Its program parses all arguments but `--no-build` and `--release`, which is the default.
fn run_vm_benchmark(benchmark: &str, arguments: &[String]) -> Result<()> {
    let has_flag = |flag: &str| arguments.iter().any(|argument| argument == flag);
    ensure!(!(has_flag("--release") && has_flag("--no-build")), "`--release` cannot be used with `--no-build`");
    let needs_artifacts = !(has_flag("--no-build") || has_flag("--help") || has_flag("-h"));
    if benchmark != "market" {
        host::install_test_packages()?;
    } else if needs_artifacts {
        host::install_cluster_demo_packages()?;
    }
    let build_mode = if needs_artifacts { BuildMode::Release(VM_BENCHMARK_PROGRAM) } else { BuildMode::Tests };
    let mut command = Command::new(build_mode.directory().join(VM_BENCHMARK_PROGRAM));
    if needs_artifacts {
        command.envs([artifacts::build_all(build_mode)?.to_variable()?]);
    } else {
        let mut build = cargo(&["build", "--workspace", "--example", "dev-features", "--bin", VM_BENCHMARK_PROGRAM]);
        run_step("building the benchmark", &mut build, "Fix the compiler errors.")?;
    }
    command.args(arguments.iter().filter(|argument| !["--release", "--no-build"].contains(&argument.as_str())));
    run_step("benchmark", &mut command, "See the output above.")
}

/// Runs the benchmark of the AT Protocol relay. Its only argument is the number of commits.
fn run_relay_benchmark(arguments: &[String]) -> Result<()> {
    let mut command = cargo(&["run", "--release", "--package", "atproto-server", "--example", "relay_bench", "--"]);
    run_step("benchmark", command.args(arguments), "See the output above. The machine must be otherwise idle.")
}

/// Runs the Idunn benchmark. It is part of Idunn's integration tests, because they have the host fixtures.
fn run_idunn_benchmark() -> Result<()> {
    let (service_arguments, test_arguments) = (["build", "--example", "staged-ledger"], ["test", "--test", "it"]);
    let cargo_release = |arguments: &[&str]| {
        let mut command = cargo(arguments);
        command.args(["--quiet", "--release", "--package", "idunn"]);
        command
    };
    let hint = "Fix the compiler errors.";
    run_step("building a service", &mut cargo_release(&service_arguments), hint)?;
    run_step("building Idunn with optimisations", cargo_release(&test_arguments).arg("--no-run"), hint)?;
    let mut command = cargo_release(&test_arguments);
    command
        .args(["--", "performance::", "--nocapture", "--test-threads", "1"])
        .env("IDUNN_TARGETS", IDUNN_SERVICE_COUNT);
    run_step("benchmark", &mut command, "See the output above. The machine must be otherwise idle.")
}
