//! Detects the kind of a repository and generates its recipe.

use super::{CommandError, Init, Result, array, quote};
use idunn_runtime::Name;
use serde_json::Value;
use std::path::Path;

const PYTHON_ENTRIES: [&str; 3] = ["app.py", "main.py", "server.py"];
const NODE_ENTRIES: [&str; 5] = ["server.js", "server.mjs", "index.js", "index.mjs", "app.js"];
const SITE_ROOTS: [&str; 6] = ["public", "dist", "site", "www", "docs", "."];

/// The release is read-only, so Python caches bytecode in `/tmp`, where the trial run prepares it for the real start.
const PYTHON_ENVIRONMENT: &str = r#"PYTHONPATH = "${APP_DIRECTORY}:${APP_DIRECTORY}/vendor", PYTHONUNBUFFERED = "1", PYTHONPYCACHEPREFIX = "/tmp/pyc""#;

const ODIN: &str = r#"[program]
command = ["idunn", "odin"]
health.http = "/healthz"

[[provides]]
schema = "odin.report.v1"
compatibility = "1"
"#;

#[derive(Default)]
struct Detected {
    /// Command lines whose words contain no spaces.
    build: Vec<&'static str>,
    command: Option<Vec<String>>,
    environment: Option<&'static str>,
    /// The name of a Cargo binary, which is then the only artifact.
    binary: Option<String>,
}

pub(super) fn generate(tree: &Path, target: &Name, options: &Init) -> Result<String> {
    let mut lines =
        vec![r#"schema = "gamecult.idunn.target_declaration.v1""#.to_owned(), format!("target = {}", quote(target))];
    if options.odin {
        let (head, capability) = (lines.join("\n"), quote(crate::odin::CAPABILITY));
        return Ok(format!("{head}\n{ODIN}capability = {capability}\n"));
    }
    let site = SITE_ROOTS.into_iter().find(|root| tree.join(root).join("index.html").is_file());
    match (detect(tree)?, site) {
        (None, Some(root)) if options.command.is_empty() => lines.extend([
            "static_release.artifact = \"www\"\n\n[[artifacts]]\nid = \"www\"".to_owned(),
            format!("source_kind = \"worktree-tree\"\nsource = {}\ndestination = \"www\"", quote(root)),
        ]),
        (detected, _) => lines.extend(program(tree, detected.unwrap_or_default(), options)?),
    }
    Ok(lines.join("\n") + "\n")
}

fn program(tree: &Path, detected: Detected, options: &Init) -> Result<Vec<String>> {
    let command = if options.command.is_empty() { detected.command } else { Some(anchor(tree, &options.command)) };
    let command = command.ok_or_else(|| {
        CommandError::Other(format!(
            "cannot tell how to start {}: give the command, as in `idunn init -- python3 serve.py`",
            tree.display()
        ))
    })?;
    let mut lines = vec!["[program]".to_owned()];
    if !detected.build.is_empty() {
        let steps: Vec<String> = detected.build.iter().map(|step| array(step.split(' '))).collect();
        lines.push(format!("build = [{}]", steps.join(", ")));
    }
    if command[0] == "npm" && !options.stateless {
        eprintln!(
            "warning: npm runs scripts in the read-only source tree, so the program must write to $STATE_DIRECTORY"
        );
    }
    lines.push(format!("command = {}", array(command)));
    lines.extend(detected.environment.map(|variables| format!("environment = {{ {variables} }}")));
    lines.extend((!options.stateless).then(|| r#"state = "v1""#.to_owned()));
    if let Some(binary) = detected.binary {
        lines.push("\n[[artifacts]]\nid = \"program\"\nsource_kind = \"runner-output\"\nrunner = \"build\"".to_owned());
        lines.push(format!("source = {}", quote(format!("target/release/{binary}"))));
        lines.push(format!("destination = {}\nexecutable = true", quote(binary)));
    }
    Ok(lines)
}

fn detect(tree: &Path) -> Result<Option<Detected>> {
    let has = |names: &[&str]| first(tree, names).is_some();
    Ok(if has(&["Cargo.toml"]) {
        Some(rust(tree)?)
    } else if has(&PYTHON_ENTRIES) {
        Some(python(tree))
    } else if has(&["package.json", "server.js", "server.mjs"]) || has(&NODE_ENTRIES) && !has(&["index.html"]) {
        Some(node(tree)?)
    } else {
        has(&["requirements.txt", "pyproject.toml"]).then(|| python(tree))
    })
}

fn python(tree: &Path) -> Detected {
    let build = match first(tree, &["requirements.txt", "pyproject.toml"]) {
        Some("requirements.txt") => vec!["python3 -m pip install --no-compile --target vendor -r requirements.txt"],
        Some(_) => vec!["python3 -m pip install --no-compile --target vendor ."],
        None => Vec::new(),
    };
    let command = first(tree, &PYTHON_ENTRIES).map(|entry| anchor(tree, &["python3", entry]));
    Detected { build, command, environment: Some(PYTHON_ENVIRONMENT), binary: None }
}

fn node(tree: &Path) -> Result<Detected> {
    let package = manifest(&tree.join("package.json"), |text| serde_json::from_str(text))?;
    let mut build = Vec::new();
    if ["dependencies", "devDependencies"].iter().any(|key| package[key].as_object().is_some_and(|all| !all.is_empty()))
    {
        build.push(if tree.join("package-lock.json").exists() { "npm ci" } else { "npm install" });
    }
    if package["scripts"]["build"].is_string() {
        build.push("npm run build");
    }
    let run = |entry| vec!["node".to_owned(), in_app(entry)];
    let command = match package["scripts"]["start"].as_str() {
        Some(script) => node_command(script)
            .or_else(|| Some(["npm", "start", "--prefix", "${APP_DIRECTORY}"].map(str::to_owned).to_vec())),
        None => first(tree, &NODE_ENTRIES).or(package["main"].as_str()).map(run),
    };
    Ok(Detected { build, command, environment: Some(r#"NODE_ENV = "production""#), binary: None })
}

/// Converts a script of the form `[NAME=value...] node FILE`, so that it can run in the state directory.
fn node_command(script: &str) -> Option<Vec<String>> {
    let words: Vec<&str> = script.split_whitespace().collect();
    let [variables @ .., "node", entry] = &words[..] else { return None };
    let needs_no_shell =
        script.chars().all(|character| character.is_ascii_alphanumeric() || "-_./= ".contains(character));
    let env = (!variables.is_empty()).then_some(&"env");
    let command = env.into_iter().chain(variables).chain(&["node"]).map(ToString::to_string).chain([in_app(entry)]);
    (needs_no_shell && variables.iter().all(|word| word.contains('='))).then(|| command.collect())
}

fn rust(tree: &Path) -> Result<Detected> {
    let cargo = manifest(&tree.join("Cargo.toml"), |text| toml::from_str(text))?;
    let names = [&cargo["package"]["default-run"], &cargo["bin"][0]["name"], &cargo["package"]["name"]];
    let binary = names.into_iter().find_map(Value::as_str);
    let build =
        if tree.join("Cargo.lock").exists() { "cargo build --release --locked" } else { "cargo build --release" };
    Ok(Detected {
        build: vec![build],
        command: binary.map(|binary| vec![in_app(binary)]),
        environment: None,
        binary: binary.map(str::to_owned),
    })
}

/// Parses a manifest. A missing one is null.
fn manifest<E: ToString>(path: &Path, parse: impl Fn(&str) -> std::result::Result<Value, E>) -> Result<Value> {
    if !path.exists() {
        return Ok(Value::Null);
    }
    let bytes = crate::config::document::contents(path).map_err(|error| error.to_string());
    bytes
        .and_then(|bytes| {
            parse(String::from_utf8_lossy(&bytes).trim_start_matches('\u{feff}')).map_err(|error| error.to_string())
        })
        .map_err(|error| CommandError::Other(format!("cannot read {}: {error}", path.display())))
}

fn first<'a>(tree: &Path, names: &[&'a str]) -> Option<&'a str> {
    names.iter().copied().find(|name| tree.join(name).is_file())
}

/// Makes the words that name files of the repository independent of the working directory.
fn anchor(tree: &Path, words: &[impl AsRef<str>]) -> Vec<String> {
    let is_file = |word: &str| !word.starts_with('/') && tree.join(word).is_file();
    words.iter().map(AsRef::as_ref).map(|word| if is_file(word) { in_app(word) } else { word.to_owned() }).collect()
}

fn in_app(path: &str) -> String {
    format!("${{APP_DIRECTORY}}/{}", path.trim_start_matches("./"))
}
