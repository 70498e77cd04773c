//! `cargo xtask dist` builds the release packages; `cargo xtask e2e install` tests every installation method.

use crate::artifacts::{self, EMBED_AGENT};
use crate::step::{cargo, root, step, target_directory};
use crate::test;
use anyhow::{Context, Result};
use e2e::{INSTALLED_PROGRAM_VARIABLE, PackageFormat};
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

const FORMATS: [PackageFormat; 2] = [PackageFormat::Tarball, PackageFormat::Deb];
const PROGRAM: &str = "socialweb-computer";
const GZIP_LEVEL: u8 = 9;
const BUILD_HINT: &str = "Fix the errors that cargo reports.";

fn output_directory() -> PathBuf {
    root().join("target/dist")
}

/// Builds the tarball, the Debian package and their checksums, and prints the paths of the packages.
pub(crate) fn run() -> Result<()> {
    // One build per package selects the features that `cargo install` does, so the two can share a target directory.
    for package in [PROGRAM, "idunn"] {
        let mut build = cargo(&["build", "--release", "--locked", "--bins", "--package", package]);
        step(&format!("building {package}"), build.env_remove(EMBED_AGENT), BUILD_HINT)?;
    }
    let names = [PROGRAM].into_iter().chain(artifacts::IDUNN_PROGRAMS);
    let programs: Vec<_> = names.map(|name| target_directory().join("release").join(name)).collect();
    let directory = output_directory();
    fs::create_dir_all(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
    for format in FORMATS {
        println!("{}", format.pack(&programs, GZIP_LEVEL, &directory)?.display());
    }
    let mut checksums = Command::new("sha256sum");
    checksums.args(FORMATS.map(PackageFormat::file_name)).current_dir(&directory);
    step("checksums", checksums.stdout(File::create(directory.join("SHA256SUMS"))?), "Check the free disk space.")
}

/// Installs the committed `HEAD` with cargo, builds and unpacks both packages, and runs a Pod from each installation.
pub(crate) fn test_installations() -> Result<()> {
    // Cargo compares modification times across both source trees, so it would take the artifacts of `HEAD` as fresh.
    let mut diff = Command::new("git");
    diff.args(["diff", "--quiet", "HEAD"]).current_dir(root());
    step("checking for uncommitted changes", &mut diff, "Commit them: this test installs HEAD.")?;
    let outside = tempfile::tempdir()?;
    let url = format!("file://{}", root().display());
    let mut install = cargo(&["install", "--locked", "--git", &url, PROGRAM, "--root"]);
    install.arg(outside.path()).current_dir(outside.path()).env_remove(EMBED_AGENT);
    step("cargo install", &mut install, BUILD_HINT)?;
    let mut programs = vec![outside.path().join("bin").join(PROGRAM)];
    run()?;
    for format in FORMATS {
        programs.push(format.unpack(&output_directory().join(format.file_name()), outside.path())?);
    }
    let mut tests = test::suite_command(Some("installed::the_installed_program"))?;
    for program in programs {
        let name = format!("running a Pod with {}", program.display());
        step(&name, tests.env(INSTALLED_PROGRAM_VARIABLE, program), "The server's log is printed above.")?;
    }
    Ok(())
}
