//! `cargo xtask dist` builds the release packages; `cargo xtask e2e install` tests every installation method.

use crate::artifacts::{self, EMBED_AGENT_VARIABLE};
use crate::step::{cargo, run_step, target_directory, workspace_root};
use crate::test;
use anyhow::{Context, Result};
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use test_artifacts::{INSTALLED_PROGRAM_VARIABLE, PackageFormat};

const FORMATS: [PackageFormat; 2] = [PackageFormat::Tarball, PackageFormat::Deb];
const PROGRAM: &str = "socialweb-computer";
const GZIP_LEVEL: u8 = 9;
const BUILD_HINT: &str = "Fix the errors that cargo reports.";

fn output_directory() -> PathBuf {
    workspace_root().join("target/dist")
}

/// Builds the tarball, the Debian package and their checksums, and prints the paths of the packages.
pub(crate) fn run() -> Result<()> {
    crate::host::install_build_packages()?;
    // One build per package selects the features that `cargo install` does, so the two can share a target directory.
    for package in [PROGRAM, "idunn"] {
        let mut build = cargo(&["build", "--release", "--locked", "--bins", "--package", package]);
        run_step(&format!("building {package}"), build.env_remove(EMBED_AGENT_VARIABLE), BUILD_HINT)?;
    }
    let names = [PROGRAM].into_iter().chain(artifacts::IDUNN_PROGRAMS);
    let programs: Vec<_> = names.map(|name| target_directory().join("release").join(name)).collect();
    let directory = output_directory();
    fs::create_dir_all(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
    for format in FORMATS {
        println!("{}", format.pack(&programs, GZIP_LEVEL, &directory)?.display());
    }
    let mut sha256sum = Command::new("sha256sum");
    sha256sum.args(FORMATS.map(PackageFormat::file_name)).current_dir(&directory);
    run_step("checksums", sha256sum.stdout(File::create(directory.join("SHA256SUMS"))?), "Check the free disk space.")
}

/// Installs the committed `HEAD` with cargo, builds and unpacks both packages, and runs a Pod from each installation.
pub(crate) fn test_installations() -> Result<()> {
    // The build of `HEAD` and the build of the working tree share a target directory. Cargo compares only modification
    // times, so it could reuse the artifacts of `HEAD` for files with uncommitted changes.
    let mut git_diff = Command::new("git");
    git_diff.args(["diff", "--quiet", "HEAD"]).current_dir(workspace_root());
    run_step("checking for uncommitted changes", &mut git_diff, "Commit them: this test installs HEAD.")?;
    let install_dir = tempfile::tempdir()?;
    let url = format!("file://{}", workspace_root().display());
    let mut install = cargo(&["install", "--locked", "--git", &url, PROGRAM, "--root"]);
    install.arg(install_dir.path()).current_dir(install_dir.path()).env_remove(EMBED_AGENT_VARIABLE);
    run_step("cargo install", &mut install, BUILD_HINT)?;
    let mut programs = vec![install_dir.path().join("bin").join(PROGRAM)];
    run()?;
    for format in FORMATS {
        programs.push(format.unpack(&output_directory().join(format.file_name()), install_dir.path())?);
    }
    let mut test_command = test::prepare_e2e_command(Some("installed::the_installed_program"))?;
    for program in programs {
        let name = format!("running a Pod with {}", program.display());
        run_step(&name, test_command.env(INSTALLED_PROGRAM_VARIABLE, program), "The server's log is printed above.")?;
    }
    Ok(())
}
