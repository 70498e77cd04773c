//! Detects the kind of a repository and generates its recipe.
//!
//! `idunn init` calls this for programs and static sites. The recipe is the TOML file that says
//! how to build and start the project. `--odin` selects a fixed recipe for Odin, Idunn's discovery service.

use super::procfile::Procfile;
use super::site::Site;
use super::{
    CommandError, Init, Project, Result, go, node, php, python, read_text, toml_array, toml_key, toml_string, trial,
};
use idunn_runtime::Name;
use serde_json::Value;
use std::path::{Path, PathBuf};

const ODIN_RECIPE: &str = r#"[program]
command = ["idunn", "odin"]
health.http = "/healthz"

[[provides]]
capability = "odin.verse-rendezvous"
schema = "odin.report.v1"
compatibility = "1"

[[provides]]
capability = "odin.verse-rendezvous"
schema = "odin.verse-topology.v1"
compatibility = "v1"
"#;

/// The settings of a program's recipe.
#[derive(Default)]
pub(super) struct DetectedProject {
    pub(super) build_commands: Vec<Vec<String>>,
    pub(super) command: Option<Vec<String>>,
    pub(super) before_release: Option<Vec<String>>,
    pub(super) environment: Vec<(&'static str, &'static str)>,
    /// The evidence that the project uses an external database.
    pub(super) database: Option<String>,
    /// Another reason that a trial run could change data outside the state directory.
    pub(super) trial_risk: Option<String>,
    /// Whether Alembic migrates an SQLite file in the working directory.
    pub(super) migrates_local_file: bool,
    /// Further lines of the `[program]` table.
    pub(super) extra_lines: Vec<String>,
    /// Files to add to the repository, with their text.
    pub(super) files: Vec<(PathBuf, String)>,
    /// The name of a Cargo binary, which is then the only artifact.
    pub(super) binary: Option<String>,
}

/// Returns the text of the recipe, and the other files that it needs.
pub(super) fn generate(project: &Project, target: &Name, options: &Init) -> Result<(String, Vec<(PathBuf, String)>)> {
    let mut lines = vec![
        r#"schema = "gamecult.idunn.target_declaration.v1""#.to_owned(),
        format!("target = {}", toml_string(target)),
    ];
    if options.odin {
        return Ok((format!("{}\n{ODIN_RECIPE}", lines.join("\n")), Vec::new()));
    }
    let procfile = Procfile::read(&project.directory)?;
    let mut files = Vec::new();
    if let Some(site) = find_site(project, &procfile, options)? {
        lines.extend(site.recipe_lines(project));
    } else {
        let mut detected = detect(project, options)?;
        files = std::mem::take(&mut detected.files);
        apply_procfile(&mut detected, procfile, options);
        lines.extend(program_table(project, detected, options)?);
    }
    Ok((lines.join("\n") + "\n", files))
}

fn find_site(project: &Project, procfile: &Procfile, options: &Init) -> Result<Option<Site>> {
    if let Some(directory) = &options.site {
        return Site::named(project, directory).map(Some);
    }
    if !options.command.is_empty() || procfile.web.is_some() {
        return Ok(None);
    }
    match Language::of(&project.directory) {
        Some(Language::Node) => Site::detect_built(project),
        Some(_) => Ok(None),
        None => Site::detect_committed(project),
    }
}

fn apply_procfile(detected: &mut DetectedProject, procfile: Procfile, options: &Init) {
    let Procfile { web, mut release, workers } = procfile;
    let web = web.filter(|_| options.command.is_empty());
    // These commands find their modules from any directory, and the SQLite file needs a writable one.
    let runs_in_state = detected.migrates_local_file
        && workers.is_empty()
        && web.as_ref().is_none_or(|command| python::is_server(&command[0]))
        && release.as_ref().is_none_or(|command| command == &["alembic", "upgrade", "head"]);
    if runs_in_state {
        // The detected step is the same command, with the path of its configuration.
        release = None;
    } else if web.is_some() || release.is_some() || !workers.is_empty() {
        // These commands name files relative to the project, and expect all of them.
        detected.extra_lines.push(r#"directory = "${APP_DIRECTORY}""#.to_owned());
        if let Some(binary) = detected.binary.take() {
            detected.command = Some(vec![app_path(&format!("target/release/{binary}"))]);
        }
        if !options.stateless {
            eprintln!("note: Procfile commands run in the read-only source tree, and can write to $STATE_DIRECTORY");
        }
    }
    if web.iter().flatten().any(|argument| argument.contains("gunicorn")) {
        // gunicorn would otherwise listen on all addresses, around the route.
        detected.environment.push(("GUNICORN_CMD_ARGS", "--bind=${HOST}:${PORT}"));
    }
    detected.command = web.or(detected.command.take());
    if release.is_some() {
        detected.trial_risk = Some("the Procfile has a `release` command".to_owned());
    }
    detected.before_release = release.or(detected.before_release.take());
    for (name, command) in workers {
        detected.extra_lines.push(format!("workers.{}.command = {}", toml_key(name.as_str()), toml_array(command)));
    }
}

fn program_table(project: &Project, detected: DetectedProject, options: &Init) -> Result<Vec<String>> {
    let directory = &project.directory;
    let command =
        if options.command.is_empty() { detected.command } else { Some(qualify_paths(directory, &options.command)) };
    let command = command.ok_or_else(|| {
        CommandError::Other(format!(
            "cannot tell how to start {}: give the command, as in `idunn init -- python3 serve.py`, or pass `--site \
             DIRECTORY` for a static site",
            directory.display()
        ))
    })?;
    let mut lines = vec!["[program]".to_owned()];
    lines.extend(project.subdirectory.iter().map(|path| format!("source_directory = {}", toml_string(path))));
    if !detected.build_commands.is_empty() {
        let steps: Vec<String> = detected.build_commands.iter().map(toml_array).collect();
        lines.push(format!("build = [{}]", steps.join(", ")));
    }
    if command[0] == "npm" && !options.stateless {
        eprintln!(
            "warning: npm runs scripts in the read-only source tree, so the program must write to $STATE_DIRECTORY"
        );
    }
    lines.push(format!("command = {}", toml_array(command)));
    lines.extend(detected.before_release.map(|command| format!("before_release = {}", toml_array(command))));
    if !detected.environment.is_empty() {
        let variables = detected.environment.iter().map(|(name, value)| format!("{name} = {}", toml_string(value)));
        lines.push(format!("environment = {{ {} }}", variables.collect::<Vec<_>>().join(", ")));
    }
    lines.extend(detected.extra_lines);
    let database = detected.database.or(trial::find_database_client(directory)?);
    if let Some(evidence) = &database {
        eprintln!(
            "note: {evidence}, and snapshots cover that database only if you add `dump` and `load` commands to \
             `external_database` in the recipe"
        );
        lines.push("external_database = {}".to_owned());
    }
    if !options.stateless {
        lines.extend(trial::recipe_lines(database.or(detected.trial_risk)));
        lines.push(r#"state = "v1""#.to_owned());
    }
    if let Some(binary) = detected.binary {
        lines.push("\n[[artifacts]]\nid = \"program\"\nsource_kind = \"runner-output\"\nrunner = \"build\"".to_owned());
        lines.push(format!("source = {}", toml_string(project.in_repository(&format!("target/release/{binary}")))));
        lines.push(format!("destination = {}\nexecutable = true", toml_string(binary)));
    }
    Ok(lines)
}

enum Language {
    Rust,
    Python,
    Node,
    Go,
    Php,
}

impl Language {
    fn of(directory: &Path) -> Option<Self> {
        let has_any = |names: &[&str]| first_existing(directory, names).is_some();
        let has_requirements = has_any(&["requirements.txt", "pyproject.toml"]);
        if has_any(&["Cargo.toml"]) {
            Some(Self::Rust)
        } else if has_any(&python::ENTRY_POINTS)
            || has_any(&["manage.py"])
            || has_requirements && has_any(&["Procfile"])
        {
            Some(Self::Python)
        } else if go::main_package(directory).is_some() {
            Some(Self::Go)
        } else if php::document_root(directory).is_some() {
            Some(Self::Php)
        } else if has_any(&["package.json", "server.js", "server.mjs"])
            || has_any(&node::ENTRY_POINTS) && !has_any(&["index.html"])
        {
            Some(Self::Node)
        } else {
            has_requirements.then_some(Self::Python)
        }
    }
}

fn detect(project: &Project, options: &Init) -> Result<DetectedProject> {
    match Language::of(&project.directory) {
        Some(Language::Rust) => detect_rust(project),
        Some(Language::Python) => python::detect(&project.directory, options),
        Some(Language::Node) => node::detect(&project.directory),
        Some(Language::Go) => go::detect(&project.directory),
        Some(Language::Php) => Ok(php::detect(&project.directory)),
        None => Ok(DetectedProject::default()),
    }
}

fn detect_rust(project: &Project) -> Result<DetectedProject> {
    let cargo = read_manifest(&project.directory.join("Cargo.toml"), |text| toml::from_str(text))?;
    let names = [&cargo["package"]["default-run"], &cargo["bin"][0]["name"], &cargo["package"]["name"]];
    let binary = names.into_iter().find_map(Value::as_str);
    let mut build = split_words("cargo build --release");
    if [&project.directory, &project.worktree].iter().any(|directory| directory.join("Cargo.lock").exists()) {
        build.push("--locked".to_owned());
    }
    if project.subdirectory.is_some() {
        // A member of a workspace would otherwise build in the workspace's directory.
        build.push("--target-dir=target".to_owned());
    }
    Ok(DetectedProject {
        build_commands: vec![build],
        command: binary.map(|binary| vec![app_path(binary)]),
        binary: binary.map(str::to_owned),
        ..DetectedProject::default()
    })
}

/// Parses a manifest. A missing one is null.
pub(super) fn read_manifest<E: std::fmt::Display>(
    path: &Path,
    parse: impl Fn(&str) -> std::result::Result<Value, E>,
) -> Result<Value> {
    let Some(text) = read_text(path)? else { return Ok(Value::Null) };
    parse(&text).map_err(|error| CommandError::Other(format!("cannot read {}: {error}", path.display())))
}

/// Splits a command line in which no argument contains a space.
pub(super) fn split_words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

pub(super) fn first_existing<'a>(worktree: &Path, names: &[&'a str]) -> Option<&'a str> {
    names.iter().copied().find(|name| worktree.join(name).is_file())
}

/// Prefixes each argument that names a file or directory of the project with `${APP_DIRECTORY}`, so that the command works
/// from any directory. A bare word that equals a directory's name may be a module or a subcommand, unless it is the value
/// of an option.
pub(super) fn qualify_paths(worktree: &Path, arguments: &[impl AsRef<str>]) -> Vec<String> {
    let mut previous = "";
    let qualify = |argument: &'_ str, previous: &str| {
        let is_option_value = previous.starts_with('-') && !matches!(previous, "-m" | "--app");
        let may_be_directory = is_option_value || argument.contains('/') || argument == ".";
        let path = worktree.join(argument);
        let is_in_project = path.is_file() || may_be_directory && !argument.is_empty() && path.is_dir();
        if is_in_project && !argument.starts_with('/') { app_path(argument) } else { argument.to_owned() }
    };
    let arguments = arguments.iter().map(AsRef::as_ref);
    arguments.map(|argument| qualify(argument, std::mem::replace(&mut previous, argument))).collect()
}

pub(super) fn app_path(path: &str) -> String {
    format!("${{APP_DIRECTORY}}/{}", path.trim_start_matches("./"))
}
