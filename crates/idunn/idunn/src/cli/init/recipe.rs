//! Detects the kind of a repository and generates its recipe.
//!
//! `idunn init` calls this for Rust, Python and Node projects and static sites. The recipe is the TOML file that says
//! how to build and start the project. `--odin` selects a fixed recipe for Odin, Idunn's discovery service.

use super::{CommandError, Init, Result, toml_array, toml_string};
use idunn_runtime::Name;
use serde_json::Value;
use std::path::Path;

const PYTHON_ENTRY_POINTS: [&str; 3] = ["app.py", "main.py", "server.py"];
const NODE_ENTRY_POINTS: [&str; 5] = ["server.js", "server.mjs", "index.js", "index.mjs", "app.js"];
const SITE_ROOTS: [&str; 6] = ["public", "dist", "site", "www", "docs", "."];

/// The release is read-only, so Python caches bytecode in `/tmp`. If the program gets a test run before its real start,
/// that run fills the cache.
const PYTHON_ENVIRONMENT: &str = r#"PYTHONPATH = "${APP_DIRECTORY}:${APP_DIRECTORY}/vendor", PYTHONUNBUFFERED = "1", PYTHONPYCACHEPREFIX = "/tmp/pyc""#;

const ODIN_RECIPE: &str = r#"[program]
command = ["idunn", "odin"]
health.http = "/healthz"

[[provides]]
schema = "odin.report.v1"
compatibility = "1"
"#;

#[derive(Default)]
struct DetectedProject {
    /// The build command lines. They are split at spaces, so no argument may contain one.
    build_commands: Vec<&'static str>,
    command: Option<Vec<String>>,
    environment: Option<&'static str>,
    /// The name of a Cargo binary, which is then the only artifact.
    binary: Option<String>,
}

pub(super) fn generate(worktree: &Path, target: &Name, options: &Init) -> Result<String> {
    let mut lines = vec![
        r#"schema = "gamecult.idunn.target_declaration.v1""#.to_owned(),
        format!("target = {}", toml_string(target)),
    ];
    if options.odin {
        let (head, capability) = (lines.join("\n"), toml_string(crate::odin::CAPABILITY));
        return Ok(format!("{head}\n{ODIN_RECIPE}capability = {capability}\n"));
    }
    let site_root = SITE_ROOTS.into_iter().find(|root| worktree.join(root).join("index.html").is_file());
    match (detect(worktree)?, site_root) {
        (None, Some(root)) if options.command.is_empty() => lines.extend([
            "static_release.artifact = \"www\"\n\n[[artifacts]]\nid = \"www\"".to_owned(),
            format!("source_kind = \"worktree-tree\"\nsource = {}\ndestination = \"www\"", toml_string(root)),
        ]),
        (detected, _) => lines.extend(program_table(worktree, detected.unwrap_or_default(), options)?),
    }
    Ok(lines.join("\n") + "\n")
}

fn program_table(worktree: &Path, detected: DetectedProject, options: &Init) -> Result<Vec<String>> {
    let command =
        if options.command.is_empty() { detected.command } else { Some(qualify_paths(worktree, &options.command)) };
    let command = command.ok_or_else(|| {
        CommandError::Other(format!(
            "cannot tell how to start {}: give the command, as in `idunn init -- python3 serve.py`",
            worktree.display()
        ))
    })?;
    let mut lines = vec!["[program]".to_owned()];
    if !detected.build_commands.is_empty() {
        let steps: Vec<String> = detected.build_commands.iter().map(|step| toml_array(step.split(' '))).collect();
        lines.push(format!("build = [{}]", steps.join(", ")));
    }
    if command[0] == "npm" && !options.stateless {
        eprintln!(
            "warning: npm runs scripts in the read-only source tree, so the program must write to $STATE_DIRECTORY"
        );
    }
    lines.push(format!("command = {}", toml_array(command)));
    lines.extend(detected.environment.map(|variables| format!("environment = {{ {variables} }}")));
    lines.extend((!options.stateless).then(|| r#"state = "v1""#.to_owned()));
    if let Some(binary) = detected.binary {
        lines.push("\n[[artifacts]]\nid = \"program\"\nsource_kind = \"runner-output\"\nrunner = \"build\"".to_owned());
        lines.push(format!("source = {}", toml_string(format!("target/release/{binary}"))));
        lines.push(format!("destination = {}\nexecutable = true", toml_string(binary)));
    }
    Ok(lines)
}

fn detect(worktree: &Path) -> Result<Option<DetectedProject>> {
    let has_any = |names: &[&str]| first_existing(worktree, names).is_some();
    Ok(if has_any(&["Cargo.toml"]) {
        Some(detect_rust(worktree)?)
    } else if has_any(&PYTHON_ENTRY_POINTS) {
        Some(detect_python(worktree))
    } else if has_any(&["package.json", "server.js", "server.mjs"])
        || has_any(&NODE_ENTRY_POINTS) && !has_any(&["index.html"])
    {
        Some(detect_node(worktree)?)
    } else {
        has_any(&["requirements.txt", "pyproject.toml"]).then(|| detect_python(worktree))
    })
}

fn detect_python(worktree: &Path) -> DetectedProject {
    let build_commands = match first_existing(worktree, &["requirements.txt", "pyproject.toml"]) {
        Some("requirements.txt") => vec!["python3 -m pip install --no-compile --target vendor -r requirements.txt"],
        Some(_) => vec!["python3 -m pip install --no-compile --target vendor ."],
        None => Vec::new(),
    };
    let command =
        first_existing(worktree, &PYTHON_ENTRY_POINTS).map(|entry| qualify_paths(worktree, &["python3", entry]));
    DetectedProject { build_commands, command, environment: Some(PYTHON_ENVIRONMENT), binary: None }
}

fn detect_node(worktree: &Path) -> Result<DetectedProject> {
    let package = read_manifest(&worktree.join("package.json"), |text| serde_json::from_str(text))?;
    let mut build_commands = Vec::new();
    if ["dependencies", "devDependencies"]
        .iter()
        .any(|key| package[key].as_object().is_some_and(|packages| !packages.is_empty()))
    {
        build_commands.push(if worktree.join("package-lock.json").exists() { "npm ci" } else { "npm install" });
    }
    if package["scripts"]["build"].is_string() {
        build_commands.push("npm run build");
    }
    let run_with_node = |entry| vec!["node".to_owned(), app_path(entry)];
    let command = match package["scripts"]["start"].as_str() {
        Some(script) => node_command(script)
            .or_else(|| Some(["npm", "start", "--prefix", "${APP_DIRECTORY}"].map(str::to_owned).to_vec())),
        None => first_existing(worktree, &NODE_ENTRY_POINTS).or(package["main"].as_str()).map(run_with_node),
    };
    Ok(DetectedProject { build_commands, command, environment: Some(r#"NODE_ENV = "production""#), binary: None })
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

fn detect_rust(worktree: &Path) -> Result<DetectedProject> {
    let cargo = read_manifest(&worktree.join("Cargo.toml"), |text| toml::from_str(text))?;
    let names = [&cargo["package"]["default-run"], &cargo["bin"][0]["name"], &cargo["package"]["name"]];
    let binary = names.into_iter().find_map(Value::as_str);
    let build_commands =
        if worktree.join("Cargo.lock").exists() { "cargo build --release --locked" } else { "cargo build --release" };
    Ok(DetectedProject {
        build_commands: vec![build_commands],
        command: binary.map(|binary| vec![app_path(binary)]),
        environment: None,
        binary: binary.map(str::to_owned),
    })
}

/// Parses a manifest. A missing one is null.
fn read_manifest<E: ToString>(path: &Path, parse: impl Fn(&str) -> std::result::Result<Value, E>) -> Result<Value> {
    if !path.exists() {
        return Ok(Value::Null);
    }
    let bytes = crate::config::document::read_bounded(path).map_err(|error| error.to_string());
    bytes
        .and_then(|bytes| {
            parse(String::from_utf8_lossy(&bytes).trim_start_matches('\u{feff}')).map_err(|error| error.to_string())
        })
        .map_err(|error| CommandError::Other(format!("cannot read {}: {error}", path.display())))
}

fn first_existing<'a>(worktree: &Path, names: &[&'a str]) -> Option<&'a str> {
    names.iter().copied().find(|name| worktree.join(name).is_file())
}

/// Prefixes each argument that names a file in the repository with `${APP_DIRECTORY}`, so that the command works from
/// any directory.
fn qualify_paths(worktree: &Path, arguments: &[impl AsRef<str>]) -> Vec<String> {
    let is_file = |argument: &str| !argument.starts_with('/') && worktree.join(argument).is_file();
    arguments
        .iter()
        .map(AsRef::as_ref)
        .map(|argument| if is_file(argument) { app_path(argument) } else { argument.to_owned() })
        .collect()
}

fn app_path(path: &str) -> String {
    format!("${{APP_DIRECTORY}}/{}", path.trim_start_matches("./"))
}
