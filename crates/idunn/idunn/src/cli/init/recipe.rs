//! Detects the kind of a repository and generates its recipe.
//!
//! `idunn init` calls this for programs and static sites. The recipe is the TOML file that says
//! how to build and start the project. `--odin` selects a fixed recipe for Odin, Idunn's discovery service.

use super::app_json::AppJson;
use super::language::Language;
use super::procfile::Procfile;
use super::site::Site;
use super::{
    CommandError, Init, Project, Result, git, go, node, notes, php, python, read_text, ruby, toml_array, toml_key,
    toml_string, trial,
};
use crate::config::declarations;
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

/// Directories in which programs usually keep data, relative to their working directory.
const DATA_DIRECTORIES: [&str; 4] = ["data", "sessions", "storage", "uploads"];

/// The settings of a program's recipe.
#[derive(Default)]
pub(super) struct DetectedProject {
    pub(super) build_commands: Vec<Vec<String>>,
    pub(super) command: Option<Vec<String>>,
    pub(super) before_release: Option<Vec<String>>,
    pub(super) environment: Vec<(&'static str, &'static str)>,
    /// Further variables, from `app.json`.
    pub(super) declared_environment: Vec<(String, String)>,
    /// The commands of the workers and jobs. Their lines are in `extra_lines`.
    pub(super) task_commands: Vec<Vec<String>>,
    /// Whether the commands name files relative to the project.
    pub(super) runs_in_source_tree: bool,
    pub(super) scratch_directories: Vec<&'static str>,
    /// Directories of the project that hold data. Without state, they become scratch directories.
    pub(super) state_directories: Vec<&'static str>,
    /// The evidence that the project uses an external database.
    pub(super) database: Option<String>,
    /// Another reason that the program may need an external database to start.
    pub(super) reason_to_skip_trial: Option<String>,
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
    for file in declarations::FILES {
        let content = read_text(&project.directory.join(file))?.unwrap_or_default();
        lines.extend(declarations::comment(file, content.as_bytes()));
    }
    if options.odin {
        return Ok((format!("{}\n{ODIN_RECIPE}", lines.join("\n")), Vec::new()));
    }
    let directory = &project.directory;
    let procfile = Procfile::read(directory)?;
    let mut files = Vec::new();
    let commands = if let Some(site) = find_site(project, &procfile, options)? {
        for file in ["Procfile", "app.json"].into_iter().filter(|file| directory.join(file).is_file()) {
            eprintln!("note: the recipe leaves out {file}, because a site has no processes");
        }
        lines.extend(site.recipe_lines(project));
        site.commands()
    } else {
        let app_json = AppJson::read(directory)?;
        let mut detected = detect(project, &procfile, options)?;
        files = std::mem::take(&mut detected.files);
        apply_procfile(&mut detected, procfile, &app_json, options);
        app_json.apply(&mut detected);
        if !options.command.is_empty() {
            detected.command = Some(qualify_paths(directory, &options.command));
        }
        let mut commands = [detected.build_commands.as_slice(), detected.task_commands.as_slice()].concat();
        commands.extend(detected.command.clone());
        commands.extend(detected.before_release.clone());
        lines.extend(program_table(project, detected, options)?);
        commands
    };
    let package_notes = node::notes(&node::read_package(directory)?, &commands);
    for note in package_notes.into_iter().chain(notes::for_unread_files(directory)) {
        eprintln!("note: {note}");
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
    match Language::of(&project.directory, &[]) {
        Some(Language::Node) => Site::detect_built(project),
        Some(_) => Ok(None),
        None => Site::detect_committed(project),
    }
}

fn apply_procfile(detected: &mut DetectedProject, procfile: Procfile, app_json: &AppJson, options: &Init) {
    let Procfile { mut web, mut release, workers } = procfile;
    if web.is_some() && !options.command.is_empty() {
        eprintln!("note: the given command replaces the Procfile's `web` line");
        web = None;
    } else if web.iter().flatten().any(|argument| argument.split_whitespace().any(php::is_buildpack_server)) {
        eprintln!(
            "note: the recipe leaves out the Procfile's `web` line, because only the PHP buildpack has that server"
        );
        web = None;
    }
    // These commands find their modules from any directory, and the SQLite file needs a writable one.
    let runs_in_state = detected.migrates_local_file
        && workers.is_empty()
        && !app_json.has_commands()
        && web.as_ref().is_none_or(|command| python::is_server(&command[0]))
        && release.as_ref().is_none_or(|command| command == &["alembic", "upgrade", "head"]);
    if runs_in_state {
        // The detected step is the same command, with the path of its configuration.
        release = None;
    } else if web.is_some() || release.is_some() || !workers.is_empty() || app_json.has_commands() {
        // These commands name files relative to the project, and expect all of them.
        detected.runs_in_source_tree = true;
        if let Some(binary) = detected.binary.take() {
            detected.command = Some(vec![app_path(&format!("target/release/{binary}"))]);
        }
    }
    if web.iter().flatten().any(|argument| argument.contains("gunicorn")) {
        // gunicorn would otherwise listen on all addresses, around the route.
        detected.environment.push(("GUNICORN_CMD_ARGS", "--bind=${HOST}:${PORT}"));
    }
    detected.command = web.or(detected.command.take());
    if release.is_some() {
        detected.reason_to_skip_trial = Some("the Procfile has a `release` command".to_owned());
    }
    detected.before_release = release.or(detected.before_release.take());
    for (name, command) in workers {
        detected.extra_lines.push(format!("workers.{}.command = {}", toml_key(name.as_str()), toml_array(&command)));
        detected.task_commands.push(command);
    }
}

fn program_table(project: &Project, mut detected: DetectedProject, options: &Init) -> Result<Vec<String>> {
    let directory = &project.directory;
    let command = detected.command.take().ok_or_else(|| {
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
    // npm runs scripts in the project, whatever the working directory is.
    let runs_in_source_tree = detected.runs_in_source_tree || command[0] == "npm";
    if runs_in_source_tree && !options.stateless {
        for name in DATA_DIRECTORIES {
            if is_for_data(directory, name) && !detected.state_directories.contains(&name) {
                detected.state_directories.push(name);
            }
        }
        eprintln!(
            "note: the commands run in the read-only source tree, and can write to $STATE_DIRECTORY and to the \
             directories that `program.state_directories` in the recipe lists"
        );
    }
    let directory_lines = directory_lines(&detected, options);
    lines.push(format!("command = {}", toml_array(command)));
    lines.extend(detected.before_release.map(|command| format!("before_release = {}", toml_array(command))));
    let declared = detected.declared_environment.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let variables = declared.chain(detected.environment.iter().map(|(name, value)| (*name, *value)));
    let variables: Vec<String> = variables.map(|(name, value)| format!("{name} = {}", toml_string(value))).collect();
    if !variables.is_empty() {
        lines.push(format!("environment = {{ {} }}", variables.join(", ")));
    }
    lines.extend(directory_lines);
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
        lines.extend(database.or(detected.reason_to_skip_trial).as_deref().map(trial::recipe_lines));
        lines.push(r#"state = "v1""#.to_owned());
    }
    if let Some(binary) = detected.binary {
        lines.push("\n[[artifacts]]\nid = \"program\"\nsource_kind = \"runner-output\"\nrunner = \"build\"".to_owned());
        lines.push(format!("source = {}", toml_string(project.in_repository(&format!("target/release/{binary}")))));
        lines.push(format!("destination = {}\nexecutable = true", toml_string(binary)));
    }
    Ok(lines)
}

/// Whether a project reserves a directory for data: it commits no more than a placeholder, and ignores the rest.
fn is_for_data(project: &Path, name: &str) -> bool {
    let Ok(files) = git(project, &["ls-files", "--", name], "") else { return false };
    let is_placeholder = |file: &str| ["/.gitignore", "/.gitkeep", "/.keep"].iter().any(|end| file.ends_with(end));
    if !files.is_empty() {
        return files.lines().all(is_placeholder);
    }
    git(project, &["check-ignore", "--quiet", &format!("{name}/file")], "").is_ok()
}

/// Returns the recipe's lines for the working directory and the writable directories.
fn directory_lines(detected: &DetectedProject, options: &Init) -> Vec<String> {
    let mut lines = Vec::new();
    if detected.runs_in_source_tree {
        lines.push(r#"directory = "${APP_DIRECTORY}""#.to_owned());
    }
    let mut scratch_directories = detected.scratch_directories.clone();
    if !detected.state_directories.is_empty() {
        let names = detected.state_directories.join(", ");
        if options.stateless {
            eprintln!("note: without state, each restart discards the data in {names}");
            scratch_directories.extend(&detected.state_directories);
        } else {
            eprintln!("note: the state directory holds {names}; only the first release copies its files there");
            lines.push(format!("state_directories = {}", toml_array(&detected.state_directories)));
        }
    }
    if !scratch_directories.is_empty() {
        lines.push(format!("scratch_directories = {}", toml_array(scratch_directories)));
    }
    lines
}

fn detect(project: &Project, procfile: &Procfile, options: &Init) -> Result<DetectedProject> {
    let directory = &project.directory;
    let command = if options.command.is_empty() {
        procfile.web.as_deref().unwrap_or_default()
    } else {
        options.command.as_slice()
    };
    let mut detected = match Language::of(directory, command) {
        // The release may be only the binary, so it would lack the output of npm.
        Some(Language::Rust) => return detect_rust(project),
        Some(Language::Node) => return node::detect(directory),
        Some(Language::Python) => python::detect(directory, options)?,
        Some(Language::Go) => go::detect(directory, procfile)?,
        Some(Language::Php) => php::detect(directory, options),
        Some(Language::Ruby) => ruby::detect(directory)?,
        None => DetectedProject::default(),
    };
    // A package beside another language builds assets, which later steps may collect or embed.
    let package = node::read_package(directory)?;
    let runs_node = procfile.words().any(|word| node::PROGRAMS.contains(&word));
    if runs_node {
        detected.environment.push(("NODE_ENV", "production"));
    }
    if runs_node || node::build_script(&package).is_string() {
        let npm_commands = node::npm_build_commands(directory, &package).into_iter().map(split_words);
        detected.build_commands = npm_commands.chain(std::mem::take(&mut detected.build_commands)).collect();
    }
    Ok(detected)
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

/// Returns the names of the directories in a directory, in order.
pub(super) fn subdirectories(directory: &Path) -> Vec<String> {
    let entries = directory.read_dir().into_iter().flatten().flatten().filter(|entry| entry.path().is_dir());
    let mut names: Vec<String> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort();
    names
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
