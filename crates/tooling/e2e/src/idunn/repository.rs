//! Creates the Git repositories that the scenarios deploy (the service `ledger` and the static site `pages`), and a
//! Rust toolchain for building them offline.
//!
//! Each repository contains a *recipe*, whose schema is named `target_declaration`. This TOML file tells Idunn, the
//! deployment daemon, how to build and run the repository's contents.

use crate::program;
use anyhow::{Context, Result};
use std::fs::{self, hard_link};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

/// The workspace crates that the service depends on.
const LEDGER_DEPENDENCIES: [&str; 6] = [
    "common/durable-files",
    "common/transport",
    "idunn/cultcache",
    "idunn/cultmesh",
    "idunn/idunn-runtime",
    "common/os-linux",
];

const LEDGER_MANIFEST: &str = r#"[package]
name = "ledger"
version = "0.1.0"
edition.workspace = true

[[bin]]
name = "ledger"
path = "ledger/main.rs"

[dependencies]
idunn-runtime.workspace = true
"#;

const LEDGER_RECIPE: &str = r#"schema = "gamecult.idunn.target_declaration.v1"
target = "ledger"

# Reset the mtimes of vendored crates, so that Cargo does not rebuild them.
[[steps]]
id = "reset-mtimes"
phase = "prepare"
runner = "rust"
argv = ["find", "vendor", "-exec", "touch", "--date=@1", "{}", "+"]

[[steps]]
id = "compile"
runner = "rust"
argv = ["cargo", "build", "--offline", "--locked"]
required_environment = ["PATH", "CARGO_HOME", "CARGO_TARGET_DIR"]

[[steps]]
id = "collect"
runner = "rust"
argv = ["cp", "/cache/target/debug/ledger", "program"]

[[artifacts]]
id = "ledger"
source_kind = "runner-output"
runner = "rust"
source = "program"
destination = "ledger"
executable = true
"#;

/// The recipe for a prebuilt executable. Its only step patches a string in the executable.
const PREBUILT_RECIPE: &str = r#"schema = "gamecult.idunn.target_declaration.v1"
target = "ledger"

[[steps]]
id = "patch-greeting"
runner = "host"
argv = ["sed", "--in-place", "--file=greeting.sed", "ledger"]

[[artifacts]]
id = "ledger"
source_kind = "runner-output"
runner = "host"
source = "ledger"
destination = "ledger"
executable = true
"#;

/// The part that both recipes share: how the service runs and where it stores its state.
const LEDGER_SERVICE_SECTIONS: &str = r#"
[service]
executable_artifact = "ledger"
arguments = [{ kind = "binding", name = "state_root" }]
transport = "http"
route_required = true
health.contract = "ledger.health.v1"

[state]
schema_generation = "ledger-v1"

[[state.slots]]
id = "journal"
relative_path = "journal"
kind = "external-file"
schema = "ledger.journal.v1"
writer = "process-bound-single-writer"
recovery = "preserve"
startup = "create-or-open-after-write-lease"
"#;

const PAGES_RECIPE: &str = r#"schema = "gamecult.idunn.target_declaration.v1"
target = "pages"

[[artifacts]]
id = "pages"
source_kind = "worktree-tree"
source = "public"
destination = "www"

[static_release]
artifact = "pages"
"#;

/// Makes Cargo use the vendored crates.
const VENDOR_CONFIG: &str = r#"[source.crates-io]
replace-with = "vendored-sources"

[source.vendored-sources]
directory = "vendor"
"#;

/// The default path of a recipe.
const RECIPE_PATH: &str = "deployment/idunn/recipe.toml";

/// Removes optional dependencies and the features that enable them, because `cargo vendor` would copy them all.
fn remove_optional_dependencies(manifest: &str) -> String {
    let is_feature = |line: &str| line.split_once(" = ").is_some_and(|(_, value)| value.starts_with("[\""));
    let is_required = |line: &&str| !line.contains("optional = true") && !is_feature(line);
    manifest.split_inclusive('\n').filter(is_required).collect()
}

/// A repository on this host.
#[derive(Debug)]
pub(super) struct Repository(PathBuf);

impl Repository {
    /// Creates a repository with the source of the stateful example service and all its dependencies.
    pub(super) fn ledger(path: PathBuf) -> Result<Self> {
        let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
        for name in LEDGER_DEPENDENCIES {
            let (from, to) = (workspace.join("crates").join(name), path.join("crates").join(name));
            copy_directory(&from.join("src"), &to.join("src"))?;
            let manifest = remove_optional_dependencies(&fs::read_to_string(from.join("Cargo.toml"))?);
            fs::write(to.join("Cargo.toml"), remove_dev_dependencies(&manifest))?;
        }
        let examples = workspace.join("crates/idunn/idunn-runtime/examples");
        for name in ["ledger", "http"] {
            copy_directory(&examples.join(name), &path.join("crates/app/ledger").join(name))?;
        }
        fs::write(path.join("crates/app/ledger/Cargo.toml"), LEDGER_MANIFEST)?;
        let manifest = fs::read_to_string(workspace.join("Cargo.toml"))?;
        // Reuse the workspace's package settings, dependencies and lints, which precede its profiles.
        let shared_range = manifest.find("[workspace.package]").zip(manifest.find("[profile."));
        let (start, end) = shared_range.context("the workspace's Cargo.toml has no package or profile section")?;
        let members = "[workspace]\nresolver = \"3\"\nmembers = [\"crates/*/*\"]\n\n";
        fs::write(
            path.join("Cargo.toml"),
            format!("{members}{}[profile.dev]\ndebug = false\n", &manifest[start..end]),
        )?;
        fs::copy(workspace.join("Cargo.lock"), path.join("Cargo.lock"))?;
        vendor_dependencies(&path)?;
        Self::new(path, &[LEDGER_RECIPE, LEDGER_SERVICE_SECTIONS].concat())
    }

    /// Creates a repository with the prebuilt service. `sed_script` is the `sed` script that patches it.
    pub(super) fn prebuilt_ledger(path: PathBuf, program: &Path, sed_script: &str) -> Result<Self> {
        fs::create_dir_all(&path)?;
        fs::copy(program, path.join("ledger"))?;
        fs::write(path.join("greeting.sed"), sed_script)?;
        Self::new(path, &[PREBUILT_RECIPE, LEDGER_SERVICE_SECTIONS].concat())
    }

    /// Creates a repository with a one-page site.
    pub(super) fn pages(path: PathBuf, text: &str) -> Result<Self> {
        fs::create_dir_all(path.join("public"))?;
        fs::write(path.join("public/index.html"), text)?;
        Self::new(path, PAGES_RECIPE)
    }

    fn new(path: PathBuf, recipe: &str) -> Result<Self> {
        let file = path.join(RECIPE_PATH);
        fs::create_dir_all(file.parent().context("the recipe path has no parent")?)?;
        fs::write(file, recipe)?;
        let repository = Self(path);
        repository.git(&["init", "--quiet", "--initial-branch=main"])?;
        // The repository is read only once, so compression would only cost time.
        repository.git(&["config", "core.compression", "0"])?;
        repository.commit("Initial commit")?;
        Ok(repository)
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Replaces `from`, which must occur in the file, and commits the change.
    pub(super) fn replace_and_commit(&self, file: &str, from: &str, to: &str, message: &str) -> Result<()> {
        let path = self.0.join(file);
        let text = fs::read_to_string(&path)?;
        anyhow::ensure!(text.contains(from), "{file} has no {from:?}");
        fs::write(path, text.replace(from, to))?;
        self.commit(message)
    }

    /// The newest commit.
    pub(super) fn head(&self) -> Result<String> {
        Ok(self.git(&["rev-parse", "HEAD"])?.trim().to_owned())
    }

    fn commit(&self, message: &str) -> Result<()> {
        self.git(&["add", "--all", "--force"])?;
        self.git(&["commit", "--quiet", "--message", message]).map(drop)
    }

    fn git(&self, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new("git");
        command.args(["-c", "user.name=Test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false"]);
        command.args(arguments).current_dir(&self.0).env("GIT_CONFIG_GLOBAL", "/dev/null");
        program::run(&mut command, b"", COMMAND_TIMEOUT)?.ok()
    }
}

/// Vendors all dependencies into the repository.
fn vendor_dependencies(path: &Path) -> Result<()> {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.args(["vendor", "--quiet", "--versioned-dirs", "vendor"]).current_dir(path);
    program::run(&mut command, b"", COMMAND_TIMEOUT)?.ok()?;
    // Cargo needs the manifests of Windows crates, but never builds them here.
    for entry in fs::read_dir(path.join("vendor"))? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("windows") {
            for large_directory in ["lib", "src/Windows"] {
                let _ = fs::remove_dir_all(entry.path().join(large_directory));
            }
        }
    }
    fs::create_dir_all(path.join(".cargo"))?;
    Ok(fs::write(path.join(".cargo/config.toml"), VENDOR_CONFIG)?)
}

/// Removes `[dev-dependencies]` from a manifest.
fn remove_dev_dependencies(manifest: &str) -> String {
    let mut keep = true;
    let lines = manifest.lines().filter(|line| {
        if line.starts_with('[') {
            keep = !line.ends_with("dev-dependencies]");
        }
        keep
    });
    lines.flat_map(|line| [line, "\n"]).collect()
}

fn copy_directory(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from).with_context(|| format!("cannot list {}", from.display()))? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_directory(&entry.path(), &to)?;
        } else {
            fs::copy(entry.path(), to)?;
        }
    }
    Ok(())
}

/// Returns the path of a Rust toolchain that every user can run. A toolchain outside `/usr` may be in a private home
/// directory, so it is hard-linked into `destination`.
pub(super) fn share_toolchain(destination: PathBuf) -> Result<PathBuf> {
    let mut command = Command::new("rustc");
    let sysroot = program::run(command.args(["--print", "sysroot"]), b"", COMMAND_TIMEOUT)?.ok()?;
    let sysroot = PathBuf::from(sysroot.trim());
    if sysroot.starts_with("/usr") {
        return Ok(sysroot);
    }
    for name in ["cargo", "rustc"] {
        link_or_copy(&sysroot.join("bin").join(name), &destination.join("bin").join(name))?;
    }
    link_or_copy(&sysroot.join("lib"), &destination.join("lib"))?;
    Ok(destination)
}

fn link_or_copy(from: &Path, to: &Path) -> Result<()> {
    if from.is_dir() {
        fs::create_dir_all(to)?;
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            // The standard library's source is large and not needed.
            if entry.file_name() != "src" {
                link_or_copy(&entry.path(), &to.join(entry.file_name()))?;
            }
        }
        return Ok(());
    }
    to.parent().map_or(Ok(()), fs::create_dir_all)?;
    hard_link(from, to)
        .or_else(|_| fs::copy(from, to).map(drop))
        .with_context(|| format!("cannot share {}", from.display()))
}
