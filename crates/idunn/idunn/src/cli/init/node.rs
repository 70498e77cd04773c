//! Detects how to build and start a Node project.

use super::app_json::entries;
use super::recipe::{DetectedProject, app_path, first_existing, read_manifest, split_words};
use super::{CommandError, Result};
use crate::util::text::sanitize;
use serde_json::Value;
use std::path::Path;
use std::process::Command;

pub(super) const ENTRY_POINTS: [&str; 5] = ["server.js", "server.mjs", "index.js", "index.mjs", "app.js"];

pub(super) const PROGRAMS: [&str; 4] = ["node", "npm", "npx", "yarn"];

const NESTED_ENTRY_POINTS: [&str; 3] = ["src/server.js", "src/index.js", "src/app.js"];

/// Next.js writes renewed pages, resized images and fetched data there. The rest of `.next/cache` serves only builds.
const NEXT_SCRATCH_DIRECTORIES: [&str; 3] = [".next/server", ".next/cache/images", ".next/cache/fetch-cache"];

/// The scripts that npm runs when it installs the dependencies.
const INSTALL_SCRIPTS: [&str; 4] = ["preinstall", "install", "postinstall", "prepare"];

/// Parses `package.json`. A missing one is null.
pub(super) fn read_package(directory: &Path) -> Result<Value> {
    read_manifest(&directory.join("package.json"), |text| serde_json::from_str(text))
}

/// Returns the script that builds a package. The Node buildpack runs `heroku-postbuild` in place of `build`.
pub(super) fn build_script(package: &Value) -> &Value {
    let script = &package["scripts"]["heroku-postbuild"];
    if script.is_string() { script } else { &package["scripts"]["build"] }
}

/// Returns the command lines that install a package's dependencies and build it.
pub(super) fn npm_build_commands(directory: &Path, package: &Value) -> Vec<&'static str> {
    let has_script = |name: &str| package["scripts"][name].is_string();
    let has_dependencies =
        ["dependencies", "devDependencies"].iter().any(|key| entries(&package[key]).next().is_some());
    let mut build_commands = Vec::new();
    if has_script("heroku-prebuild") {
        build_commands.push("npm run heroku-prebuild");
    }
    if has_dependencies || INSTALL_SCRIPTS.into_iter().any(has_script) {
        build_commands.push(if directory.join("package-lock.json").exists() { "npm ci" } else { "npm install" });
    }
    if has_script("heroku-postbuild") {
        build_commands.push("npm run heroku-postbuild");
    } else if has_script("build") {
        build_commands.push("npm run build");
    }
    if has_script("heroku-cleanup") {
        build_commands.push("npm run heroku-cleanup");
    }
    build_commands
}

/// Returns notes on the engines of a package, and on the scripts that none of the recipe's `commands` runs.
pub(super) fn notes(package: &Value, commands: &[Vec<String>]) -> Vec<String> {
    let mut notes = Vec::new();
    let unused = unused_scripts(package, commands);
    if !unused.is_empty() {
        notes.push(format!(
            "the recipe leaves out these scripts of package.json: {}. To run one in each build, add [\"npm\", \"run\", \
             \"NAME\"] to its build commands",
            sanitize(&unused.join(", "))
        ));
    }
    for (engine, versions) in entries(&package["engines"]) {
        let installed =
            installed_version(engine).map(|version| format!(", which is {version} here")).unwrap_or_default();
        notes.push(sanitize(&format!(
            "the recipe leaves out `engines.{engine}` of package.json, which asks for {versions}: Idunn uses the host's \
             {engine}{installed}. If that does not match, install another in /usr/local"
        )));
    }
    notes
}

fn unused_scripts<'a>(package: &'a Value, commands: &[Vec<String>]) -> Vec<&'a str> {
    let mut lines: Vec<String> = commands.iter().map(|command| command.join(" ")).collect();
    let mut unused: Vec<(&str, &str)> =
        entries(&package["scripts"]).map(|(name, script)| (name, script.as_str().unwrap_or_default())).collect();
    // A script that runs can run further ones.
    while let Some(line) = lines.pop() {
        unused.retain(|(name, script)| {
            let is_inlined = *name == "start" && node_command(script).is_some_and(|command| command.join(" ") == line);
            let is_used = is_inlined || *script == line || runs_script(&line, name);
            if is_used {
                lines.push((*script).to_owned());
            }
            !is_used
        });
    }
    unused.into_iter().map(|(name, _)| name).collect()
}

/// Whether a command line runs a script, or the one whose `pre` or `post` script it is.
fn runs_script(line: &str, name: &str) -> bool {
    let main_script = name.strip_prefix("pre").or(name.strip_prefix("post")).unwrap_or(name);
    let words: Vec<&str> = line.split([' ', ';', '&', '\'']).filter(|word| !matches!(*word, "" | "run")).collect();
    words.windows(2).any(|pair| match pair {
        ["npm", "ci" | "install"] => INSTALL_SCRIPTS.contains(&name),
        ["npm" | "yarn" | "pnpm", script] => *script == name || *script == main_script,
        _ => false,
    })
}

/// Returns the version of Node or npm that builds and programs would find on this computer.
fn installed_version(engine: &str) -> Option<String> {
    if !matches!(engine, "node" | "npm") {
        return None;
    }
    let mut command = Command::new(engine);
    let output = command.arg("--version").env("PATH", "/usr/local/bin:/usr/bin").current_dir("/").output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

pub(super) fn detect(worktree: &Path) -> Result<DetectedProject> {
    let package = read_package(worktree)?;
    let build_commands = npm_build_commands(worktree, &package).into_iter().map(split_words).collect();
    let run_with_node = |entry| vec!["node".to_owned(), app_path(entry)];
    let command = match package["scripts"]["start"].as_str() {
        // Only npm runs the scripts before and after `start`.
        Some(script) if package["scripts"]["prestart"].is_string() || package["scripts"]["poststart"].is_string() => {
            Some(npm_start(script))
        }
        Some(script) => node_command(script).or_else(|| Some(npm_start(script))),
        None if depends_on(&package, "@sveltejs/adapter-node") => Some(run_with_node("build/index.js")),
        None if depends_on(&package, "@sveltejs/kit") => {
            return Err(CommandError::Other(
                "SvelteKit needs `@sveltejs/adapter-node` or `@sveltejs/adapter-static` for this host: install and configure one".to_owned(),
            ));
        }
        None => {
            let entry = first_existing(worktree, &ENTRY_POINTS).or(package["main"].as_str());
            entry.or(first_existing(worktree, &NESTED_ENTRY_POINTS)).map(run_with_node)
        }
    };
    let mut scratch_directories = Vec::new();
    if depends_on(&package, "next") {
        scratch_directories.extend(NEXT_SCRATCH_DIRECTORIES);
    }
    Ok(DetectedProject {
        scratch_directories,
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
