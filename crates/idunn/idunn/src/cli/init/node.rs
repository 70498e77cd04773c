//! Detects how to build and start a Node project.

use super::recipe::{DetectedProject, app_path, first_existing, read_manifest, split_words};
use super::{CommandError, Result};
use serde_json::Value;
use std::path::Path;

pub(super) const ENTRY_POINTS: [&str; 5] = ["server.js", "server.mjs", "index.js", "index.mjs", "app.js"];

/// Next.js writes renewed pages, resized images and fetched data there. The rest of `.next/cache` serves only builds.
const NEXT_SCRATCH_DIRECTORIES: &str =
    r#"scratch_directories = [".next/server", ".next/cache/images", ".next/cache/fetch-cache"]"#;

/// Parses `package.json`. A missing one is null.
pub(super) fn read_package(directory: &Path) -> Result<Value> {
    read_manifest(&directory.join("package.json"), |text| serde_json::from_str(text))
}

/// Returns the command lines that install a package's dependencies and build it.
pub(super) fn npm_build_commands(directory: &Path, package: &Value) -> Vec<&'static str> {
    let mut build_commands = Vec::new();
    if ["dependencies", "devDependencies"]
        .iter()
        .any(|key| package[key].as_object().is_some_and(|packages| !packages.is_empty()))
    {
        build_commands.push(if directory.join("package-lock.json").exists() { "npm ci" } else { "npm install" });
    }
    if package["scripts"]["build"].is_string() {
        build_commands.push("npm run build");
    }
    build_commands
}

pub(super) fn detect(worktree: &Path) -> Result<DetectedProject> {
    let package = read_package(worktree)?;
    let build_commands = npm_build_commands(worktree, &package).into_iter().map(split_words).collect();
    let run_with_node = |entry| vec!["node".to_owned(), app_path(entry)];
    let command = match package["scripts"]["start"].as_str() {
        Some(script) => node_command(script).or_else(|| Some(npm_start(script))),
        None if depends_on(&package, "@sveltejs/adapter-node") => Some(run_with_node("build/index.js")),
        None if depends_on(&package, "@sveltejs/kit") => {
            return Err(CommandError::Other(
                "SvelteKit needs `@sveltejs/adapter-node` or `@sveltejs/adapter-static` for this host: install and configure one".to_owned(),
            ));
        }
        None => first_existing(worktree, &ENTRY_POINTS).or(package["main"].as_str()).map(run_with_node),
    };
    let mut extra_lines = Vec::new();
    if depends_on(&package, "next") {
        extra_lines.push(NEXT_SCRATCH_DIRECTORIES.to_owned());
    }
    Ok(DetectedProject {
        extra_lines,
        build_commands,
        command,
        environment: vec![("NODE_ENV", "production")],
        ..DetectedProject::default()
    })
}

/// Converts a script of the form `[NAME=value...] node FILE`, so that it can run in the state directory.
fn node_command(script: &str) -> Option<Vec<String>> {
    let arguments: Vec<&str> = script.split_whitespace().collect();
    let [variables @ .., "node", entry] = &arguments[..] else { return None };
    let needs_no_shell =
        script.chars().all(|character| character.is_ascii_alphanumeric() || "-_./= ".contains(character));
    let env = (!variables.is_empty()).then_some(&"env");
    let command = env.into_iter().chain(variables).chain(&["node"]).map(ToString::to_string).chain([app_path(entry)]);
    (needs_no_shell && variables.iter().all(|argument| argument.contains('='))).then(|| command.collect())
}

pub(super) fn depends_on(package: &Value, name: &str) -> bool {
    ["dependencies", "devDependencies"].iter().any(|key| package[key][name].is_string())
}

fn npm_start(script: &str) -> Vec<String> {
    // Next.js ignores `$HOST`, and would listen on all addresses.
    let host = if script.trim() == "next start" { " -- --hostname ${HOST}" } else { "" };
    split_words(&format!("npm start --prefix ${{APP_DIRECTORY}}{host}"))
}
