//! Runs cargo and other commands as named, timed steps.

use anyhow::{Context, Result, bail, ensure};
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Instant;

/// The path of clippy's compiler, after [`compile_with_clippy`].
static CLIPPY_DRIVER: OnceLock<PathBuf> = OnceLock::new();

/// A failure that a summary has already described, so that nothing is printed after the summary.
#[derive(Debug)]
pub(crate) struct Reported;

impl fmt::Display for Reported {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("see the summary above")
    }
}

impl std::error::Error for Reported {}

/// Whether this is a run of continuous integration, which builds everything once and keeps nothing.
fn is_ci() -> bool {
    std::env::var_os("CI").is_some_and(|value| value == "true")
}

/// Whether clippy's compiler builds the workspace: in CI, or if the user has made it cargo's wrapper.
pub(crate) fn lints_while_compiling() -> bool {
    let wrapper = std::env::var_os("RUSTC_WORKSPACE_WRAPPER").map(PathBuf::from);
    is_ci() || wrapper.is_some_and(|path| path.ends_with("clippy-driver"))
}

/// Makes later cargo commands compile the workspace with clippy, and deny warnings. This saves the type check of every
/// crate and dependency that a separate `cargo clippy` needs, but shares no crate of the workspace with other builds.
pub(crate) fn compile_with_clippy() -> Result<()> {
    let sysroot = read_output(Command::new("rustc").args(["--print", "sysroot"]).current_dir(workspace_root()))?;
    let driver = Path::new(sysroot.trim()).join("bin/clippy-driver");
    ensure!(driver.exists(), "{} is missing; run `rustup component add clippy`", driver.display());
    CLIPPY_DRIVER.get_or_init(|| driver);
    Ok(())
}

/// The root of the workspace.
pub(crate) fn workspace_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask lives in the workspace").to_owned()
}

/// Creates a cargo command that runs in the workspace and builds into [`target_directory`].
pub(crate) fn cargo(arguments: &[&str]) -> Command {
    let program = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = cargo_subcommand(Path::new(&program));
    command.args(arguments);
    command
}

/// Like [`cargo`], for a program that runs cargo.
pub(crate) fn cargo_subcommand(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.current_dir(workspace_root()).env("CARGO_TARGET_DIR", target_directory());
    // `cargo run` sets these variables for xtask. Build scripts that track them would otherwise rerun, and their
    // dependents rebuild, on every switch between `cargo xtask` and `cargo test`.
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
            command.env_remove(name);
        }
    }
    // rustc allocates with jemalloc, and is faster with transparent huge pages.
    if std::env::var_os("MALLOC_CONF").is_none() {
        command.env("MALLOC_CONF", "thp:always,metadata_thp:always");
    }
    if is_ci() {
        command.env("CARGO_INCREMENTAL", "0");
    }
    if let Some(driver) = CLIPPY_DRIVER.get() {
        // `cargo clippy -- -D warnings` sets the same variables.
        command.env("RUSTC_WORKSPACE_WRAPPER", driver).env("CLIPPY_ARGS", "-Dwarnings__CLIPPY_HACKERY__");
    }
    command
}

/// Returns a command that runs `command` through `wrapper`, which is a program such as `nice` and its arguments.
pub(crate) fn wrap(wrapper: &[&str], command: &Command) -> Command {
    let mut wrapped = Command::new(wrapper[0]);
    wrapped.args(&wrapper[1..]).arg(command.get_program()).args(command.get_args()).current_dir(workspace_root());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => wrapped.env(name, value),
            None => wrapped.env_remove(name),
        };
    }
    wrapped
}

/// Runs a command, and returns its standard output.
pub(crate) fn read_output(command: &mut Command) -> Result<String> {
    let name = command.get_args().next().unwrap_or(command.get_program()).display().to_string();
    let output = command.output().with_context(|| format!("cannot start {:?}", command.get_program()))?;
    ensure!(output.status.success(), "`{name}` failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Returns `CARGO_TARGET_DIR`, or `<cache>/socialweb-computer/target` if it exists, or else `target`. The cached
/// directory lets a fresh clone reuse an earlier build.
pub(crate) fn target_directory() -> PathBuf {
    if let Some(configured) = std::env::var_os("CARGO_TARGET_DIR") {
        return workspace_root().join(configured);
    }
    let cached = cache_directory().join("target");
    if cached.is_dir() { cached } else { workspace_root().join("target") }
}

/// The project's directory in the user's cache directory.
pub(crate) fn cache_directory() -> PathBuf {
    let user_cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).or_else(|| {
        let home = std::env::var_os("HOME")?;
        Some(Path::new(&home).join(".cache"))
    });
    user_cache.unwrap_or_else(|| workspace_root().join("target")).join("socialweb-computer")
}

/// Runs a command as a named step and prints its time.
///
/// # Errors
/// If the command cannot start or fails. `hint` is appended to the message as a suggested fix.
pub(crate) fn run_step(name: &str, command: &mut Command, hint: &str) -> Result<()> {
    eprintln!("==> {name}");
    let start_time = Instant::now();
    let status = command.status().with_context(|| format!("{name}: cannot start {:?}", command.get_program()))?;
    if !status.success() {
        bail!("{name} failed ({status}). {hint}");
    }
    eprintln!("    {name}: ok, {:.1} s", start_time.elapsed().as_secs_f32());
    Ok(())
}
