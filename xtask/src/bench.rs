//! `cargo xtask bench`: runs the benchmarks of `docs/reference/performance.md`.

use crate::artifacts::{self, BuildMode};
use crate::host;
use crate::step::{cargo, run_step, target_directory};
use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use std::path::{Path, PathBuf};
use std::process::Command;

#[derive(Args)]
pub(crate) struct Options {
    /// The benchmark (`api`, `data`, `density`, `fairness`, `gateway`, `idunn`, `ingress`, `links`, `market`, `scale`,
    /// `wake` or `workspaces`) and its options
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, default_values_t = ["density".to_owned()])]
    arguments: Vec<String>,
}

/// The number of services in the benchmark of Idunn, the deployment daemon.
const IDUNN_SERVICE_COUNT: &str = "100";
/// The program of `crates/tooling/e2e` with the benchmarks that run VMs.
const VM_BENCHMARK_PROGRAM: &str = "e2e-bench";

/// Builds and runs a benchmark.
pub(crate) fn run(options: &Options) -> Result<()> {
    let benchmark = options.arguments.first().map_or("", String::as_str);
    match benchmark {
        "idunn" => return run_idunn_benchmark(),
        "data" | "ingress" | "links" | "market" | "wake" => return run_vm_benchmark(benchmark, &options.arguments),
        _ => {}
    }
    run_step(
        "building with optimisations",
        cargo(&[
            "build",
            "--quiet",
            "--release",
            "-p",
            "socialweb-computer",
            "-p",
            "benchmarks",
            "--features",
            "socialweb-computer/jemalloc",
        ])
        .env(artifacts::EMBED_AGENT_VARIABLE, "off"),
        "Fix the compiler errors.",
    )?;
    let release_dir = target_directory().join("release");
    let mut command = Command::new(release_dir.join("benchmarks"));
    command.arg("--program").arg(release_dir.join("socialweb-computer")).args(&options.arguments);
    if matches!(benchmark, "api" | "scale") {
        match find_or_download_etcd(&target_directory().join("etcd")) {
            Ok(program) => {
                command.arg("--etcd").arg(program);
                if !options.arguments.iter().any(|argument| argument.starts_with("--kube-apiserver")) {
                    match find_or_install_kube_apiserver(&target_directory().join("kubernetes-server")) {
                        Ok(program) => drop(command.arg("--kube-apiserver").arg(program)),
                        Err(error) => eprintln!(
                            "==> no comparison with kube-apiserver; install micromamba or pass --kube-apiserver: {error:#}"
                        ),
                    }
                }
            }
            Err(error) => eprintln!("==> no comparison with etcd: {error:#}"),
        }
    }
    run_step("benchmark", &mut command, "See the output above.")
}

/// Runs a benchmark with real VMs. `--release` and `--no-build` select the build; its program parses the other arguments.
fn run_vm_benchmark(benchmark: &str, arguments: &[String]) -> Result<()> {
    let has_flag = |flag: &str| arguments.iter().any(|argument| argument == flag);
    ensure!(!(has_flag("--release") && has_flag("--no-build")), "`--release` cannot be used with `--no-build`");
    let needs_artifacts = !(has_flag("--no-build") || has_flag("--help") || has_flag("-h"));
    if benchmark != "market" {
        host::install_test_packages()?;
    } else if needs_artifacts {
        host::install_cluster_demo_packages()?;
    }
    let is_release = needs_artifacts && (has_flag("--release") || benchmark == "market");
    let build_mode = if is_release { BuildMode::Release(VM_BENCHMARK_PROGRAM) } else { BuildMode::Tests };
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

/// Returns the installed etcd, or downloads Debian's `etcd-server`. The package is only unpacked, because installing it
/// needs root and starts a service.
fn find_or_download_etcd(directory: &Path) -> Result<PathBuf> {
    let installed = Path::new("/usr/bin/etcd");
    if installed.exists() {
        return Ok(installed.to_owned());
    }
    let unpacked = directory.join("usr/bin/etcd");
    if unpacked.exists() {
        return Ok(unpacked);
    }
    std::fs::create_dir_all(directory)?;
    eprintln!("==> downloading etcd-server");
    run_quietly(Command::new("apt-get").args(["download", "-q", "etcd-server"]).current_dir(directory))?;
    let package = std::fs::read_dir(directory)?
        .filter_map(|entry| Some(entry.ok()?.path()))
        .find(|path| path.extension().is_some_and(|extension| extension == "deb"))
        .context("apt-get downloaded no package")?;
    run_quietly(Command::new("dpkg-deb").arg("--extract").arg(package).arg(directory))?;
    Ok(unpacked)
}

/// Returns kube-apiserver from conda-forge's `kubernetes-server`, which micromamba installs in `directory`.
/// kube-controller-manager and kube-scheduler are beside it.
fn find_or_install_kube_apiserver(directory: &Path) -> Result<PathBuf> {
    let program = directory.join("bin/kube-apiserver");
    if !program.exists() {
        eprintln!("==> downloading kubernetes-server");
        let arguments = ["create", "--yes", "--channel", "conda-forge", "kubernetes-server", "--prefix"];
        run_quietly(Command::new("micromamba").args(arguments).arg(directory))?;
    }
    Ok(program)
}

/// Runs a command, and shows its stderr only if it fails.
fn run_quietly(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("{command:?} cannot be started"))?;
    if !output.status.success() {
        bail!("{command:?} failed:\n{}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}
