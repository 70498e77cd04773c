//! Runs cargo and other commands as named, timed steps.

use anyhow::{Context, Result, bail};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

static IS_SINGLE_BUILD: AtomicBool = AtomicBool::new(false);

/// Makes later cargo commands omit incremental state and debug information, which only repay their time in an edit loop.
pub(crate) fn use_single_build_profile() {
    IS_SINGLE_BUILD.store(true, Ordering::Relaxed);
}

/// The root of the workspace.
pub(crate) fn workspace_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask lives in the workspace").to_owned()
}

/// Creates a cargo command that runs in the workspace and builds into [`target_directory`].
pub(crate) fn cargo(arguments: &[&str]) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(workspace_root()).args(arguments).env("CARGO_TARGET_DIR", target_directory());
    // `cargo run` sets these variables for xtask. Build scripts that track them would otherwise rerun, and their
    // dependents rebuild, on every switch between `cargo xtask` and `cargo test`.
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
            command.env_remove(name);
        }
    }
    if IS_SINGLE_BUILD.load(Ordering::Relaxed) {
        command.env("CARGO_INCREMENTAL", "0").env("CARGO_PROFILE_DEV_DEBUG", "0");
    }
    command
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
