//! Provides Rust's standard library for macOS and Windows.
//!
//! A target that rustup has installed takes precedence. Otherwise the library is compiled from conda-forge's sources into
//! a sysroot in the cache directory, which leaves the toolchain unchanged.

use super::{WINDOWS, build_directory};
use crate::clients::create_if_missing;
use crate::conda;
use crate::step::{cache_directory, cargo, read_output, run_step};
use anyhow::Result;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Only the compiler of the same release can compile the sources.
const SOURCE_VERSION: &str = "1.95.0";
const SOURCE_PACKAGE: &str = "rust-src-1.95.0-unix_1";
const SOURCE_SHA256: &str = "a7b1e29ef7ed01394b4df8a74dc26a75b51107cad1a9a3140b784ae12e78c97e";
const SOURCE_DIRECTORY: &str = "lib/rustlib/src/rust/library";

/// Whether the library is installed or can be compiled.
pub(super) fn is_available(triple: &str) -> bool {
    let version = read_output(Command::new("rustc").arg("--version")).unwrap_or_default();
    is_installed(triple) || version.split(' ').nth(1) == Some(SOURCE_VERSION)
}

fn is_installed(triple: &str) -> bool {
    let directory = read_output(Command::new("rustc").args(["--print", "target-libdir", "--target", triple]));
    directory.is_ok_and(|directory| Path::new(directory.trim()).is_dir())
}

/// Returns a sysroot with the library, or `None` if the toolchain has it.
pub(super) fn sysroot(triple: &str) -> Result<Option<PathBuf>> {
    if is_installed(triple) {
        return Ok(None);
    }
    let sysroot = cache_directory().join(format!("rust-std-{SOURCE_VERSION}")).join(triple);
    create_if_missing(&sysroot, |directory| compile(triple, directory))?;
    Ok(Some(sysroot))
}

fn compile(triple: &str, sysroot: &Path) -> Result<()> {
    // Cargo does not track the sysroot, and rustc rejects crates that were built against an earlier one.
    let stale_crates = build_directory().join(triple);
    if stale_crates.exists() {
        fs::remove_dir_all(stale_crates)?;
    }
    let work_dir = tempfile::tempdir()?;
    conda::extract("noarch", SOURCE_PACKAGE, SOURCE_SHA256, SOURCE_DIRECTORY, work_dir.path())?;
    let sources = work_dir.path().join(SOURCE_DIRECTORY);
    let hint = format!("`rustup target add {triple}` makes this step unnecessary.");
    // A type check needs only the metadata.
    let subcommand = if triple == WINDOWS { "build" } else { "check" };
    let mut build = cargo(&[subcommand, "--release", "--locked", "--package", "std", "--target", triple]);
    build.args(["--features", "std/panic-unwind,std/backtrace", "--manifest-path"]);
    build.arg(sources.join("sysroot/Cargo.toml")).env("CARGO_TARGET_DIR", work_dir.path());
    build.env("RUSTC_BOOTSTRAP", "1").env("RUSTFLAGS", "-Zforce-unstable-if-unmarked --cap-lints=allow");
    run_step(&format!("compiling std for {triple}"), build.env_remove("RUSTC_WORKSPACE_WRAPPER"), &hint)?;

    let libraries = sysroot.join("lib/rustlib").join(triple).join("lib");
    fs::create_dir_all(&libraries)?;
    for entry in fs::read_dir(work_dir.path().join(triple).join("release/deps"))? {
        let entry = entry?;
        if entry.path().extension().is_some_and(|extension| extension == "rlib" || extension == "rmeta") {
            fs::copy(entry.path(), libraries.join(entry.file_name()))?;
        }
    }
    if triple == WINDOWS {
        // rustc links these objects into every program.
        for name in ["rsbegin", "rsend"] {
            let mut rustc = Command::new("rustc");
            rustc.env("RUSTC_BOOTSTRAP", "1").args(["--target", triple, "--emit=obj", "--out-dir"]).arg(&libraries);
            run_step(&format!("compiling {name}"), rustc.arg(sources.join(format!("rtstartup/{name}.rs"))), &hint)?;
        }
    }
    Ok(())
}
