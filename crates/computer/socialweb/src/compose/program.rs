//! Runs `docker compose config`, which needs no daemon.
//!
//! The output is YAML, because the JSON form omits the `x-` keys of services and volumes.

use super::model::Document;
use super::{Findings, absolute};
use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Seek, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const INSTALL_HINT: &str = "install `docker compose` or the standalone `docker-compose`, which needs no Docker daemon: \
                            https://docs.docker.com/compose/install/";
/// In an error of Compose, a variable's value follows each of these.
const VALUE_PREFIXES: [&str; 4] =
    ["unterminated quoted value", "Invalid template", "unexpected character", "with another $."];

/// The installed Compose, with the settings of one project.
pub(super) struct Compose {
    words: &'static [&'static str],
    directory: PathBuf,
    env_files: Vec<PathBuf>,
}

impl Compose {
    pub(super) fn find(directory: &Path, env_files: &[PathBuf]) -> Result<Self> {
        let env_files = env_files.iter().map(|file| absolute(file)).collect::<Result<_>>()?;
        let mut cause = "Compose is not installed";
        for words in [&["docker", "compose"][..], &["docker-compose"]] {
            match Command::new(words[0]).args(&words[1..]).args(["version", "--short"]).output() {
                Ok(output) if output.stdout.starts_with(b"1.") => cause = "version 1 of Compose is too old",
                Ok(output) if output.status.success() => {
                    return Ok(Self { words, directory: directory.to_owned(), env_files });
                }
                _ => {}
            }
        }
        bail!("cannot read the Compose file, because {cause}; {INSTALL_HINT}")
    }

    /// Returns the normalized form of `file`, or of the files in `COMPOSE_FILE`.
    pub(super) fn read(&self, file: Option<&Path>, name: Option<&str>, findings: &mut Findings) -> Result<Document> {
        run(self.command_for(file, name), findings)
    }

    /// Like [`Self::read`], without interpolation. Some versions of Compose fail at that if a port has a variable.
    pub(super) fn read_as_written(&self, file: Option<&Path>, name: Option<&str>) -> Option<Value> {
        self.read_with("--no-interpolate", file, name)
    }

    /// Like [`Self::read`], with the `env_file` of each service. Only recent versions of Compose can do that.
    pub(super) fn read_with_env_files(&self, file: Option<&Path>, name: Option<&str>) -> Option<Value> {
        self.read_with("--no-env-resolution", file, name)
    }

    fn read_with(&self, flag: &str, file: Option<&Path>, name: Option<&str>) -> Option<Value> {
        let output = self.command_for(file, name).args(["config", flag]).output().ok()?;
        if !output.status.success() {
            return None;
        }
        yaml_serde::from_str(&with_indentation_indicators(&String::from_utf8_lossy(&output.stdout))).ok()
    }

    fn command_for(&self, file: Option<&Path>, name: Option<&str>) -> Command {
        let mut command = self.command();
        if let Some(file) = file {
            command.arg("--file").arg(file);
        }
        command.args(name.map(|name| format!("--project-name={name}")));
        command
    }

    /// Returns those of the variables that the environment or the project's dotenv files set.
    pub(super) fn variables(&self, names: &[&str]) -> Result<BTreeMap<String, String>> {
        if names.is_empty() {
            return Ok(BTreeMap::new());
        }
        // `config --environment` is ambiguous for values with several lines.
        let query = json!({"services": {"query": {"image": "query", "environment": BTreeSet::from_iter(names)}}});
        let mut input = tempfile::tempfile().context("cannot create a temporary file")?;
        input.write_all(query.to_string().as_bytes())?;
        input.rewind()?;
        let mut command = self.command();
        command.args(["--file=-", "--project-name=query"]).stdin(input);
        let services = run(command, &mut Findings::default())?.services;
        let variables = services.into_values().flat_map(|service| service.environment);
        Ok(variables.filter_map(|(name, value)| Some((name, value?))).collect())
    }

    fn command(&self) -> Command {
        let mut command = Command::new(self.words[0]);
        // Without `PWD`, the paths in the output would have their symbolic links resolved.
        command.args(&self.words[1..]).current_dir(&self.directory).env("PWD", &self.directory);
        // Both variables change the format of warnings.
        command.env("COMPOSE_ANSI", "never").env("COMPOSE_PROGRESS", "plain").stdin(Stdio::null());
        for file in &self.env_files {
            command.arg("--env-file").arg(file);
        }
        command
    }
}

fn run(mut command: Command, findings: &mut Findings) -> Result<Document> {
    let output = command.arg("config").output().context("cannot run Compose")?;
    let message = record_warnings(&String::from_utf8_lossy(&output.stderr), findings);
    if !output.status.success() {
        findings.refuse(format!("Compose failed ({}): {message}", output.status));
        findings.ensure_no_refusals()?;
    }
    if !message.is_empty() {
        findings.warn(format!("Compose: {message}"));
    }
    // Compose doubles every `$` of its output.
    let text = String::from_utf8_lossy(&output.stdout).replace("$$", "$");
    ensure!(!text.contains(": !!binary "), "a variable is not UTF-8 text; save the project's dotenv files as UTF-8");
    yaml_serde::from_str(&with_indentation_indicators(&text))
        .context("cannot use the output of `docker compose config`")
}

/// States the indentation of each block scalar, which is always 2. Compose omits it for a value that starts with a
/// newline or a tab, so a parser would drop the value's leading spaces, or fail.
fn with_indentation_indicators(yaml: &str) -> String {
    let mut result = String::new();
    let mut block_indent: Option<String> = None;
    for line in yaml.split_inclusive('\n') {
        if block_indent.as_ref().is_some_and(|indent| line == "\n" || line.starts_with(indent)) {
            result.push_str(line);
            continue;
        }
        block_indent = None;
        let header = line.trim_end_matches(['\n', '-', '+', '2']);
        let node = header.trim_start_matches(' ').trim_start_matches("- ");
        if node == "|" || node.ends_with(": |") {
            let column = header.len() - node.len();
            block_indent = Some(" ".repeat(if node == "|" { column } else { column + 2 }));
            result.extend([header, "2", line[header.len()..].trim_start_matches('2')]);
        } else {
            result.push_str(line);
        }
    }
    result
}

/// Records the warnings in Compose's standard error, and returns the remaining text without values.
fn record_warnings(stderr: &str, findings: &mut Findings) -> String {
    let end = VALUE_PREFIXES.iter().filter_map(|prefix| Some(stderr.find(prefix)? + prefix.len())).min();
    let mut other_lines = Vec::new();
    for line in stderr[..end.unwrap_or(stderr.len())].lines() {
        if let Some((start, _)) = line.split_once(" variable is not set") {
            let name = start.rsplit(' ').next().unwrap_or_default().trim_matches(['"', '\\']);
            findings.refuse(format!(
                "the variable {name} is not set; set it, write ${{{name}:-}} if it may be empty, or write a literal $ \
                 as $$"
            ));
        } else if let Some((_, quoted)) = line.split_once("level=warning msg=") {
            let message: String = serde_json::from_str(quoted).unwrap_or_else(|_| quoted.to_owned());
            findings.warn(format!("Compose: {message}"));
        } else {
            other_lines.push(line);
        }
    }
    other_lines.join(" ").trim().to_owned()
}
