//! `cargo xtask dist` builds the release packages.

mod install;

pub(crate) use install::test_installations;

use crate::artifacts::{self, EMBED_AGENT_VARIABLE};
use crate::cross;
use crate::step::{cargo, run_step, target_directory, workspace_root};
use anyhow::{Context, Result, ensure};
use clap::Args;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use test_artifacts::{CLIENT, ClientArchive, PackageFormat, Target};

const PROGRAM: &str = "socialweb-computer";
/// The cargo packages whose programs are in the server's packages.
const PACKAGES: [&str; 3] = [CLIENT, PROGRAM, "idunn"];
const FOREIGN_AGENT_VARIABLE: &str = "SOCIALWEB_EMBED_FOREIGN_AGENT";
const GZIP_LEVEL: u8 = 9;
const BUILD_HINT: &str = "Fix the errors that cargo reports.";

#[derive(Args)]
pub(crate) struct Options {
    /// Build only for this host's architecture, without a cross toolchain. The program then has only one node agent
    #[arg(long)]
    native_only: bool,
    /// Build only the client's archive
    #[arg(long, conflicts_with = "native_only")]
    client: bool,
    /// The client's Rust target, such as x86_64-pc-windows-gnu [default: this host's]
    #[arg(long, value_name = "TRIPLE", requires = "client")]
    target: Option<String>,
    /// Pack this client instead of building one, such as an executable from a macOS host
    #[arg(long, value_name = "FILE", requires = "target")]
    prebuilt: Option<PathBuf>,
}

/// Builds the packages and their checksums, and prints the paths of the packages.
pub(crate) fn run(options: &Options) -> Result<()> {
    let directory = output_directory()?;
    if options.client {
        build_client_archive(options, &directory)?;
    } else {
        build_packages(options, &directory)?;
    }
    write_checksums(&directory)
}

/// Builds this host's release of `socialweb-computer`, and returns its path.
pub(crate) fn build_native_program() -> Result<PathBuf> {
    Ok(build(PROGRAM, Target::NATIVE, &[])?.join(PROGRAM))
}

fn build_packages(options: &Options, directory: &Path) -> Result<()> {
    crate::host::install_build_packages()?;
    let mut targets = vec![Target::NATIVE];
    if !options.native_only {
        cross::install_toolchain().context("cannot build for both architectures; --native-only builds for one")?;
        targets.push(Target::NATIVE.other());
    }
    for target in targets {
        let mut agents = Vec::new();
        if !options.native_only {
            agents.push((EMBED_AGENT_VARIABLE, artifacts::build_agent_for(target)?));
            agents.push((FOREIGN_AGENT_VARIABLE, artifacts::build_agent_for(target.other())?));
        }
        // One build per package selects the features that `cargo install` does.
        for package in PACKAGES {
            build(package, target, &agents)?;
        }
        pack(target, &release_directory(target), directory)?;
    }
    Ok(())
}

fn build_client_archive(options: &Options, directory: &Path) -> Result<()> {
    let triple = options.target.clone().unwrap_or_else(|| Target::NATIVE.triple());
    let archive = ClientArchive::for_triple(&triple)?;
    let program = match &options.prebuilt {
        Some(program) => program.clone(),
        None => build_client(&triple)?.join(archive.program_name()),
    };
    ensure!(program.is_file(), "{} is not a file; --prebuilt needs the client's executable", program.display());
    println!("{}", archive.pack(&program, GZIP_LEVEL, directory)?.display());
    Ok(())
}

/// Builds the client for a Rust target, and returns its directory.
fn build_client(triple: &str) -> Result<PathBuf> {
    if triple == Target::NATIVE.triple() {
        return build(CLIENT, Target::NATIVE, &[]);
    }
    if triple == Target::NATIVE.other().triple() {
        cross::install_toolchain()?;
        return build(CLIENT, Target::NATIVE.other(), &[]);
    }
    let mut build = user_cargo(&["build", "--release", "--locked", "--package", CLIENT, "--target", triple]);
    build.env("RUSTC", cross::cross_rustc());
    build.env("CARGO_TARGET_X86_64_PC_WINDOWS_GNU_RUSTFLAGS", crate::platforms::MINGW_FLAG);
    let hint = format!("This needs `rustup target add {triple}` and a C toolchain for it. See also --prebuilt.");
    run_step(&format!("building {CLIENT} for {triple}"), &mut build, &hint)?;
    Ok(target_directory().join(triple).join("release"))
}

/// Builds the programs of a cargo package for Linux, and returns their directory. `agents` are the variables that name
/// prebuilt node agents.
fn build(package: &str, target: Target, agents: &[(&str, PathBuf)]) -> Result<PathBuf> {
    let arguments = ["build", "--release", "--locked", "--bins", "--package", package];
    let mut build =
        if target == Target::NATIVE { user_cargo(&arguments) } else { cross::cargo_for(target, &arguments) };
    build.env_remove(EMBED_AGENT_VARIABLE).env_remove(FOREIGN_AGENT_VARIABLE).envs(agents.iter().cloned());
    run_step(&format!("building {package} for {}", target.architecture), &mut build, BUILD_HINT)?;
    Ok(release_directory(target))
}

/// Returns a cargo command that compiles as a user's does. In CI, [`cargo`] compiles with clippy.
fn user_cargo(arguments: &[&str]) -> Command {
    let mut command = cargo(arguments);
    command.env_remove("RUSTC_WORKSPACE_WRAPPER");
    command
}

fn release_directory(target: Target) -> PathBuf {
    let parent = if target == Target::NATIVE { target_directory() } else { target_directory().join(target.triple()) };
    parent.join("release")
}

fn output_directory() -> Result<PathBuf> {
    let directory = workspace_root().join("target/dist");
    fs::create_dir_all(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
    Ok(directory)
}

/// Packs the programs in `bin_dir` into the server's packages and the client's archive, and prints their paths.
fn pack(target: Target, bin_dir: &Path, directory: &Path) -> Result<()> {
    let names = [PROGRAM, CLIENT].into_iter().chain(artifacts::IDUNN_PROGRAMS);
    let programs: Vec<PathBuf> = names.map(|name| bin_dir.join(name)).collect();
    for format in [PackageFormat::Tarball, PackageFormat::Deb] {
        println!("{}", format.pack_for(target, &programs, GZIP_LEVEL, directory)?.display());
    }
    println!("{}", ClientArchive::linux(target).pack(&bin_dir.join(CLIENT), GZIP_LEVEL, directory)?.display());
    Ok(())
}

/// Writes `SHA256SUMS` for all packages in `directory`, because each platform's client is added by a run of its own.
fn write_checksums(directory: &Path) -> Result<()> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.path().extension().is_some_and(|extension| matches!(extension.to_str(), Some("deb" | "gz" | "zip"))) {
            names.push(entry.file_name());
        }
    }
    names.sort();
    let mut sha256sum = Command::new("sha256sum");
    sha256sum.args(names).current_dir(directory).stdout(File::create(directory.join("SHA256SUMS"))?);
    run_step("checksums", &mut sha256sum, "Check the free disk space.")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prebuilt_client(triple: &str, program: &str) -> Options {
        Options { native_only: false, client: true, target: Some(triple.to_owned()), prebuilt: Some(program.into()) }
    }

    #[test]
    fn the_packages_contain_the_published_client_and_have_checksums() {
        let work_dir = tempfile::tempdir().unwrap();
        let directory = work_dir.path();
        for name in [PROGRAM, CLIENT].into_iter().chain(artifacts::IDUNN_PROGRAMS) {
            fs::copy("/bin/true", directory.join(name)).unwrap();
        }
        pack(Target::NATIVE, directory, directory).unwrap();
        build_client_archive(&prebuilt_client("x86_64-pc-windows-msvc", "/bin/true"), directory).unwrap();
        write_checksums(directory).unwrap();
        let checksums = fs::read_to_string(directory.join("SHA256SUMS")).unwrap();
        assert_eq!(checksums.lines().count(), 4, "{checksums}");

        let archive = ClientArchive::linux(Target::NATIVE).file_name();
        for format in [PackageFormat::Tarball, PackageFormat::Deb] {
            let program = format.unpack(&directory.join(format.file_name()), directory).unwrap();
            assert!(program.with_file_name(CLIENT).is_file(), "{format:?}");
            let download = program.with_file_name("../share/socialweb-computer/downloads").join(&archive);
            assert!(fs::read(download).unwrap() == fs::read(directory.join(&archive)).unwrap(), "{format:?}");
        }
    }

    #[test]
    fn an_unknown_target_and_a_missing_client_are_rejected() {
        let directory = tempfile::tempdir().unwrap();
        for (triple, expected) in [
            ("windows", "x86_64 or aarch64"),
            ("x86_64-unknown-freebsd", "Linux, macOS or Windows"),
            ("aarch64-apple-darwin", "is not a file"),
        ] {
            let error = build_client_archive(&prebuilt_client(triple, "missing"), directory.path()).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
