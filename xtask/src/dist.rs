//! `cargo xtask dist` builds the release packages; `cargo xtask e2e install` tests every installation method.

use crate::artifacts::{self, EMBED_AGENT_VARIABLE};
use crate::step::{cargo, run_step, target_directory, workspace_root};
use crate::test::report::Report;
use crate::{cross, e2e};
use anyhow::{Context, Result};
use clap::Args;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use test_artifacts::{INSTALLED_PROGRAM_VARIABLE, PackageFormat, Target};

const FORMATS: [PackageFormat; 2] = [PackageFormat::Tarball, PackageFormat::Deb];
const PROGRAM: &str = "socialweb-computer";
const FOREIGN_AGENT_VARIABLE: &str = "SOCIALWEB_EMBED_FOREIGN_AGENT";
const GZIP_LEVEL: u8 = 9;
const BUILD_HINT: &str = "Fix the errors that cargo reports.";

fn output_directory() -> PathBuf {
    workspace_root().join("target/dist")
}

/// Returns a cargo command that compiles as a user's does. In CI, [`cargo`] compiles with clippy.
fn user_cargo(arguments: &[&str]) -> Command {
    let mut command = cargo(arguments);
    command.env_remove("RUSTC_WORKSPACE_WRAPPER");
    command
}

#[derive(Args)]
pub(crate) struct Options {
    /// Build only for this host's architecture, without a cross toolchain. The program then has only one node agent
    #[arg(long)]
    native_only: bool,
}

/// Builds the tarballs, the Debian packages and their checksums, and prints the paths of the packages.
pub(crate) fn run(options: &Options) -> Result<()> {
    crate::host::install_build_packages()?;
    let mut targets = vec![Target::NATIVE];
    if !options.native_only {
        cross::install_toolchain().context("cannot build for both architectures; --native-only builds for one")?;
        targets.push(Target::NATIVE.other());
    }
    let directory = output_directory();
    fs::create_dir_all(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
    let mut sha256sum = Command::new("sha256sum");
    for target in targets {
        let programs = build_programs(target, options)?;
        for format in FORMATS {
            println!("{}", format.pack_for(target, &programs, GZIP_LEVEL, &directory)?.display());
            sha256sum.arg(format.file_name_for(target));
        }
    }
    sha256sum.current_dir(&directory).stdout(File::create(directory.join("SHA256SUMS"))?);
    run_step("checksums", &mut sha256sum, "Check the free disk space.")
}

/// Builds this host's release programs, and returns the path of `socialweb-computer`.
pub(crate) fn build_native_program() -> Result<PathBuf> {
    build_programs(Target::NATIVE, &Options { native_only: true })?;
    Ok(target_directory().join("release").join(PROGRAM))
}

/// Builds the programs of a package, and returns their paths.
fn build_programs(target: Target, options: &Options) -> Result<Vec<PathBuf>> {
    let is_native = target == Target::NATIVE;
    let mut agents = Vec::new();
    if !options.native_only {
        agents.push((EMBED_AGENT_VARIABLE, artifacts::build_agent_for(target)?));
        agents.push((FOREIGN_AGENT_VARIABLE, artifacts::build_agent_for(target.other())?));
    }
    // One build per package selects the features that `cargo install` does, so the two can share a target directory.
    for package in [PROGRAM, "idunn"] {
        let arguments = ["build", "--release", "--locked", "--bins", "--package", package];
        let mut build = if is_native { user_cargo(&arguments) } else { cross::cargo_for(target, &arguments) };
        build.env_remove(EMBED_AGENT_VARIABLE).env_remove(FOREIGN_AGENT_VARIABLE).envs(agents.clone());
        run_step(&format!("building {package} for {}", target.architecture), &mut build, BUILD_HINT)?;
    }
    let directory = if is_native { target_directory() } else { target_directory().join(target.triple()) };
    let names = [PROGRAM].into_iter().chain(artifacts::IDUNN_PROGRAMS);
    Ok(names.map(|name| directory.join("release").join(name)).collect())
}

/// Installs the committed `HEAD` with cargo, builds and unpacks both packages, and runs a Pod from each installation.
pub(crate) fn test_installations() -> Result<Report> {
    // The build of `HEAD` and the build of the working tree share a target directory. Cargo compares only modification
    // times, so it could reuse the artifacts of `HEAD` for files with uncommitted changes.
    let mut git_diff = Command::new("git");
    git_diff.args(["diff", "--quiet", "HEAD"]).current_dir(workspace_root());
    run_step("checking for uncommitted changes", &mut git_diff, "Commit them: this test installs HEAD.")?;
    let install_dir = tempfile::tempdir()?;
    let url = format!("file://{}", workspace_root().display());
    let mut install = user_cargo(&["install", "--locked", "--git", &url, PROGRAM, "--root"]);
    install.arg(install_dir.path()).current_dir(install_dir.path()).env_remove(EMBED_AGENT_VARIABLE);
    run_step("cargo install", &mut install, BUILD_HINT)?;
    let mut programs = vec![install_dir.path().join("bin").join(PROGRAM)];
    run(&Options { native_only: true })?;
    for format in FORMATS {
        programs.push(format.unpack(&output_directory().join(format.file_name()), install_dir.path())?);
    }
    let mut tests = e2e::suite_tests("installed::long::the_installed_program")?;
    e2e::prepare(&mut tests)?;
    let mut report = Report::default();
    for program in programs {
        let name = format!("running a Pod with {}", program.display());
        report.append(tests.env(INSTALLED_PROGRAM_VARIABLE, program).run(&name)?);
    }
    Ok(report)
}
