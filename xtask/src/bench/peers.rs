//! Finds or downloads the programs that the benchmarks compare the server with.

use crate::step::target_directory;
use anyhow::{Context, Result, bail};
use std::path::{Path, PathBuf};
use std::process::Command;

pub(super) fn are_used_by(benchmark: &str) -> bool {
    matches!(benchmark, "api" | "scale")
}

/// Adds `--etcd` and `--kube-apiserver` to a benchmark that lacks them. Warns if a program is not available.
pub(super) fn add_missing(benchmark: &mut Command) {
    if let Err(error) = try_add_missing(benchmark) {
        eprintln!("==> {error:#}");
    }
}

fn try_add_missing(benchmark: &mut Command) -> Result<()> {
    if !has_flag(benchmark, "--etcd") {
        let program = find_or_download_etcd(&target_directory().join("etcd"))
            .context("no comparison with etcd or kube-apiserver; pass --etcd")?;
        benchmark.arg("--etcd").arg(program);
    }
    if !has_flag(benchmark, "--kube-apiserver") {
        let program = find_or_install_kube_apiserver(&target_directory().join("kubernetes-server"))
            .context("no comparison with kube-apiserver; install micromamba or pass --kube-apiserver")?;
        benchmark.arg("--kube-apiserver").arg(program);
    }
    Ok(())
}

fn has_flag(command: &Command, flag: &str) -> bool {
    command.get_args().any(|argument| argument.to_string_lossy().split('=').next() == Some(flag))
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
