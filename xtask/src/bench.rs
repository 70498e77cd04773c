//! `cargo xtask bench`: the numbers that the specification promises, from a release build.

mod wake;

use crate::step::{cargo, step, target_directory};
use anyhow::{Context, Result, bail};
use clap::{Args, Parser};
use std::path::{Path, PathBuf};
use std::process::Command;

#[derive(Args)]
pub(crate) struct Options {
    /// Which benchmark (`api`, `density`, `fairness`, `idunn`, `wake`), and its options
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, default_values_t = ["density".to_owned()])]
    arguments: Vec<String>,
}

/// How many targets Idunn is measured with.
const TARGETS: &str = "100";

/// Builds what is measured and what measures, then measures.
pub(crate) fn run(options: &Options) -> Result<()> {
    if options.arguments.first().is_some_and(|benchmark| benchmark == "idunn") {
        return idunn();
    }
    if options.arguments.first().is_some_and(|benchmark| benchmark == "wake") {
        return wake::run(&wake::Options::parse_from(&options.arguments));
    }
    step(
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
        .env(crate::artifacts::EMBED_AGENT, "off"),
        "Mend what the compiler reports.",
    )?;
    let release = target_directory().join("release");
    let mut command = Command::new(release.join("benchmarks"));
    command.arg("--program").arg(release.join("socialweb-computer")).args(&options.arguments);
    if options.arguments.first().is_some_and(|benchmark| benchmark == "api") {
        match etcd(&target_directory().join("etcd")) {
            Ok(program) => drop(command.arg("--etcd").arg(program)),
            Err(error) => eprintln!("==> no comparison with etcd: {error:#}"),
        }
    }
    step("benchmark", &mut command, "See what it printed above.")
}

/// Idunn's own tests know how to set up a host, so they measure, too.
fn idunn() -> Result<()> {
    let (service, test) = (["build", "--example", "staged-ledger"], ["test", "--test", "it"]);
    let release = |arguments: &[&str]| {
        let mut command = cargo(arguments);
        command.args(["--quiet", "--release", "--package", "idunn"]);
        command
    };
    let hint = "Mend what the compiler reports.";
    step("building a service", &mut release(&service), hint)?;
    step("building Idunn with optimisations", release(&test).arg("--no-run"), hint)?;
    let mut command = release(&test);
    command.args(["--", "promises::", "--nocapture", "--test-threads", "1"]).env("IDUNN_TARGETS", TARGETS);
    step("benchmark", &mut command, "See what it printed above. Nothing else may run on this machine.")
}

/// The etcd of this machine, or that of Debian's package `etcd-server`. The package is unpacked rather
/// than installed, which would start a service; so nobody has to be root.
fn etcd(directory: &Path) -> Result<PathBuf> {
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
    output(Command::new("apt-get").args(["download", "-q", "etcd-server"]).current_dir(directory))?;
    let package = std::fs::read_dir(directory)?
        .filter_map(|entry| Some(entry.ok()?.path()))
        .find(|path| path.extension().is_some_and(|extension| extension == "deb"))
        .context("apt-get downloaded no package")?;
    output(Command::new("dpkg-deb").arg("--extract").arg(package).arg(directory))?;
    Ok(unpacked)
}

fn output(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("{command:?} cannot be started"))?;
    if !output.status.success() {
        bail!("{command:?} failed:\n{}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}
