//! `cargo xtask bench headline`: measures the figures of the README with one release build, and prints one table.

use super::parts::{Part, Row};
use super::table::Table;
use super::{BENCHMARK_PROGRAM, VM_BENCHMARK_PROGRAM, benchmark_command, peers};
use crate::artifacts::{self, BuildMode};
use crate::host;
use crate::step::{Reported, run_step};
use anyhow::{Context, Result, ensure};
use clap::{Parser, ValueEnum};
use std::path::Path;
use std::process::Command;
use std::time::Instant;
use test_artifacts::{Artifacts, FIGURES_VARIABLE, Figure, MISSED_TARGET_EXIT_CODE};

/// Measure the figures of the README. Fails if one cannot be measured, but not if one misses its target
#[derive(Parser)]
#[command(bin_name = "cargo xtask bench headline")]
pub(super) struct Options {
    /// Run only these parts
    #[arg(long, value_name = "PARTS", value_enum, value_delimiter = ',')]
    only: Vec<Part>,
    /// The etcd binary to compare with
    #[arg(long, value_name = "FILE")]
    etcd: Option<String>,
    /// The kube-apiserver binary to compare with. kube-controller-manager and kube-scheduler must be beside it
    #[arg(long, value_name = "FILE")]
    kube_apiserver: Option<String>,
    /// Measure the programs in `E2E_ARTIFACTS`, with the benchmarks that are already in target/release
    #[arg(long)]
    no_build: bool,
}

pub(super) fn run(options: &Options) -> Result<()> {
    let parts = if options.only.is_empty() { Part::value_variants() } else { &options.only };
    let artifacts = if options.no_build { Artifacts::from_environment()? } else { build()? };
    // All downloads end before the first measurement.
    let commands = parts.iter().map(|part| command(*part, &artifacts, options)).collect::<Result<Vec<_>>>()?;
    let mut failures = Vec::new();
    if parts.iter().any(|part| part.runs_vms()) {
        // The other parts can run on a host without VMs.
        failures.extend(prepare_vms(&artifacts).err());
    }

    let start_time = Instant::now();
    let mut table = Table::default();
    for (part, mut command) in parts.iter().zip(commands) {
        let name = format!("cargo xtask bench {}", part.arguments().join(" "));
        eprintln!("==> {name}, after {} s", start_time.elapsed().as_secs());
        failures.extend(measure(&mut command, part.rows(), &mut table).context(name).err());
    }
    for failure in &failures {
        eprintln!("error: {failure:#}");
    }
    let minutes = start_time.elapsed().as_secs_f64() / 60.0;
    let cpus = std::thread::available_parallelism()?;
    println!("\nMeasured {} in {minutes:.1} minutes on {cpus} CPUs.\n", artifacts.program.display());
    print!("{}", table.render());
    if failures.is_empty() && table.is_complete() { Ok(()) } else { Err(Reported.into()) }
}

fn build() -> Result<Artifacts> {
    host::install_test_packages()?;
    let artifacts = artifacts::build_all(BuildMode::Release(VM_BENCHMARK_PROGRAM))?;
    artifacts::build_program(BuildMode::Release(BENCHMARK_PROGRAM))?;
    Ok(artifacts)
}

fn prepare_vms(artifacts: &Artifacts) -> Result<()> {
    artifacts::prepare_host(artifacts)?;
    run_step("building the Debian images", vm_command(artifacts)?.arg("build-images"), "See mmdebstrap's output above.")
}

fn vm_command(artifacts: &Artifacts) -> Result<Command> {
    let mut command = Command::new(BuildMode::Release(VM_BENCHMARK_PROGRAM).directory().join(VM_BENCHMARK_PROGRAM));
    command.envs([artifacts.to_variable()?]);
    Ok(command)
}

fn command(part: Part, artifacts: &Artifacts, options: &Options) -> Result<Command> {
    let mut command = if part.runs_vms() { vm_command(artifacts)? } else { benchmark_command(&artifacts.program) };
    command.args(part.arguments());
    if peers::are_used_by(part.arguments()[0]) {
        command.args(options.etcd.iter().map(|file| format!("--etcd={file}")));
        command.args(options.kube_apiserver.iter().map(|file| format!("--kube-apiserver={file}")));
        peers::add_missing(&mut command);
    }
    Ok(command)
}

/// Runs a benchmark, and adds its rows to the table even if it fails.
fn measure(command: &mut Command, rows: Vec<Row>, table: &mut Table) -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    let result = run_benchmark(command, file.path());
    let figures = Figure::read_all(file.path());
    table.add(rows, figures.as_deref().unwrap_or_default());
    result.and(figures.map(drop))
}

fn run_benchmark(command: &mut Command, figures_file: &Path) -> Result<()> {
    command.env(FIGURES_VARIABLE, figures_file);
    let status = command.status().with_context(|| format!("cannot start {}", command.get_program().display()))?;
    let has_missed_target = status.code() == Some(MISSED_TARGET_EXIT_CODE.into());
    ensure!(status.success() || has_missed_target, "the benchmark failed ({status}); see its output above");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missed_target_is_no_failure_and_a_failure_keeps_the_earlier_figures() {
        let figure = serde_json::to_string(&Figure::new("a", 1.0)).unwrap();
        for (exit_code, is_success) in [(0, true), (MISSED_TARGET_EXIT_CODE, true), (1, false)] {
            let mut command = Command::new("sh");
            command.args(["-c", &format!("echo '{figure}' >> \"${FIGURES_VARIABLE}\"; exit {exit_code}")]);
            let mut table = Table::default();
            assert_eq!(measure(&mut command, vec![Row::new("a", "A")], &mut table).is_ok(), is_success);
            assert!(table.is_complete());
        }
    }
}
