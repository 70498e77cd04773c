//! Embeds the node agent in the program. `cargo install` cannot install the agent separately, because it builds only
//! one package, with one set of compiler flags.
//!
//! `SOCIALWEB_EMBED_AGENT` is `build`, `off`, or the absolute path of a prebuilt agent. The default is `build` for the
//! release profile, and `off` otherwise.
//!
//! `SOCIALWEB_EMBED_FOREIGN_AGENT` is the absolute path of a prebuilt agent for the other architecture.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hasher as _};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, fs, io};

const EMBED_AGENT_VARIABLE: &str = "SOCIALWEB_EMBED_AGENT";
const FOREIGN_AGENT_VARIABLE: &str = "SOCIALWEB_EMBED_FOREIGN_AGENT";
const AGENT_PACKAGE: &str = "socialweb-node";
/// The workspace root, relative to this package's directory, in which cargo runs the script.
const WORKSPACE_ROOT: &str = "../../..";

fn main() -> ExitCode {
    match embed_agents() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("cannot embed the node agent: {error}");
            eprintln!(
                "Set {EMBED_AGENT_VARIABLE} to `build`, to `off`, or to the absolute path of a prebuilt static agent."
            );
            ExitCode::FAILURE
        }
    }
}

fn embed_agents() -> Result<(), String> {
    let out_dir = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let agent = match read_setting(EMBED_AGENT_VARIABLE)?.as_str() {
        "off" => Vec::new(),
        "" if !is_release => Vec::new(),
        "" | "build" => read_file(&build_agent(&out_dir.join("target"))?)?,
        path => read_prebuilt(path)?,
    };
    let foreign_agent = match read_setting(FOREIGN_AGENT_VARIABLE)?.as_str() {
        "" => Vec::new(),
        path => read_prebuilt(path).map_err(|error| format!("{FOREIGN_AGENT_VARIABLE} is invalid: {error}"))?,
    };
    for (name, content) in [("AGENT", agent), ("FOREIGN_AGENT", foreign_agent)] {
        let mut hasher = DefaultHasher::new();
        hasher.write(&content);
        println!("cargo::rustc-env=EMBEDDED_{name}_ID={:016x}", hasher.finish());
        fs::write(out_dir.join(name), content)
            .map_err(|error| format!("cannot write to {}: {error}", out_dir.display()))?;
    }
    Ok(())
}

fn read_setting(variable: &str) -> Result<String, String> {
    println!("cargo::rerun-if-env-changed={variable}");
    env::var_os(variable).unwrap_or_default().into_string().map_err(|_| format!("{variable} is not UTF-8"))
}

fn read_file(path: &Path) -> Result<Vec<u8>, String> {
    fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
}

fn read_prebuilt(path: &str) -> Result<Vec<u8>, String> {
    if !Path::new(path).is_absolute() {
        return Err(format!("{path:?} is not an absolute path"));
    }
    println!("cargo::rerun-if-changed={path}");
    let agent = read_file(Path::new(path))?;
    if agent.starts_with(b"\x7fELF") { Ok(agent) } else { Err(format!("{path} is not an executable")) }
}

/// Builds the static agent with a nested cargo. It needs its own target directory, because the outer cargo has locked
/// the main one.
fn build_agent(target_dir: &Path) -> Result<PathBuf, String> {
    let architecture = env::var("CARGO_CFG_TARGET_ARCH").map_err(|_| "CARGO_CFG_TARGET_ARCH is not set")?;
    let guest_target = format!("{architecture}-unknown-linux-gnu");
    let mut cargo = Command::new(env::var_os("CARGO").ok_or("CARGO is not set")?);
    // An explicit target keeps `crt-static` away from build scripts and procedural macros.
    cargo.args(["build", "--locked", "--profile", "node", "--target", &guest_target, "--package", AGENT_PACKAGE]);
    cargo.arg("--target-dir").arg(target_dir).env("CARGO_BUILD_BUILD_DIR", target_dir).current_dir(WORKSPACE_ROOT);
    // These variables describe this package, so the agent's build must not see them. Registry settings and the jobserver
    // are inherited.
    let prefixes = ["CARGO_CFG_", "CARGO_FEATURE_", "CARGO_MANIFEST_", "CARGO_PKG_", "DEP_", "OUT_DIR"];
    for (name, _) in env::vars_os() {
        if prefixes.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            cargo.env_remove(name);
        }
    }
    // Overrides RUSTFLAGS and all configuration files: flags such as `target-cpu=native` are wrong for a guest.
    cargo.env("CARGO_ENCODED_RUSTFLAGS", "-Ctarget-feature=+crt-static").env_remove("RUSTC_WORKSPACE_WRAPPER");
    // The outer cargo reads this script's standard output as instructions.
    let status = cargo.stdout(io::stderr()).status().map_err(|error| format!("cannot run cargo: {error}"))?;
    if !status.success() {
        return Err(format!(
            "cargo failed ({status}). The agent needs the Rust target {guest_target} and a static glibc (libc6-dev on \
             Debian, glibc-static on Fedora)"
        ));
    }
    let agent = target_dir.join(&guest_target).join("node").join(AGENT_PACKAGE);
    watch_inputs(&agent.with_extension("d"))?;
    Ok(agent)
}

/// Makes cargo rerun this script when one of the agent's source files or manifests changes. `dep_info` has the form
/// `OUTPUT: INPUT INPUT`, with a backslash before each space in a path.
fn watch_inputs(dep_info: &Path) -> Result<(), String> {
    let text = fs::read_to_string(dep_info).map_err(|error| format!("cannot read {}: {error}", dep_info.display()))?;
    let mut inputs = BTreeSet::from(["Cargo.toml", "Cargo.lock"].map(|name| Path::new(WORKSPACE_ROOT).join(name)));
    for source in text.trim_end().replace("\\ ", "\0").split(' ').skip(1) {
        let source = PathBuf::from(source.replace('\0', " "));
        inputs.extend(source.ancestors().map(|directory| directory.join("Cargo.toml")).find(|path| path.exists()));
        inputs.insert(source);
    }
    for input in inputs {
        println!("cargo::rerun-if-changed={}", input.display());
    }
    Ok(())
}
