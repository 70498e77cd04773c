//! Reads a Compose file, and translates it into a project. `docs/reference/compose.md` has the rules.
//!
//! Compose itself parses, merges and interpolates. Only `program` and `files` perform effects.

mod binds;
mod builds;
mod files;
mod keys;
mod model;
mod mounts;
mod ports;
mod program;
mod references;
#[cfg(test)]
pub(crate) mod tests;
mod translate;

pub(crate) use files::git;
pub(crate) use translate::app_name;

use crate::engine::{self, Build};
use crate::remote::printable;
use anyhow::{Result, ensure};
use deploy::project::Project;
use node_api::Architecture;
use program::Compose;
use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

/// The names of a Compose file, in Compose's order of preference.
const FILE_NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const FILE_VARIABLE: &str = "COMPOSE_FILE";

/// A project whose images are not resolved yet.
pub(crate) struct Translation {
    pub(crate) project: Project,
    pub(crate) warnings: Vec<String>,
    /// The origin of each app's image. An app with `x-socialweb.image_volumes` has none, since its image is complete.
    pub(crate) origins: BTreeMap<String, Origin>,
    /// The apps that the file has, but whose profile is not active.
    pub(crate) inactive: Vec<String>,
}

/// The origin of a service's image.
pub(crate) enum Origin {
    Build(Build),
    Pull(PullPolicy),
}

/// When the registry of an image is contacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PullPolicy {
    Missing,
    Always,
    Never,
}

/// The warnings and refusals of a project.
#[derive(Default)]
struct Findings {
    /// The service to which new findings belong.
    service: Option<String>,
    warnings: Vec<String>,
    refusals: Vec<String>,
}

impl Findings {
    fn warn(&mut self, message: impl AsRef<str>) {
        let message = self.describe(message.as_ref());
        if !self.warnings.contains(&message) {
            self.warnings.push(message);
        }
    }

    fn refuse(&mut self, message: impl AsRef<str>) {
        let message = self.describe(message.as_ref());
        if !self.refusals.contains(&message) {
            self.refusals.push(message);
        }
    }

    /// Records an error as a refusal.
    fn accept<T>(&mut self, result: Result<T>) -> Option<T> {
        result.map_err(|error| self.refuse(format!("{error:#}"))).ok()
    }

    fn describe(&self, message: &str) -> String {
        match &self.service {
            Some(service) => printable(&format!("service {service}: {message}")),
            None => printable(message),
        }
    }

    fn ensure_no_refusals(&self) -> Result<()> {
        ensure!(self.refusals.is_empty(), "cannot deploy the project:\n  {}", self.refusals.join("\n  "));
        Ok(())
    }
}

/// Returns the path for [`read`], if the argument of `deploy` is a Compose file or a directory with one.
pub(crate) fn find(argument: &str) -> Option<PathBuf> {
    let path = Path::new(argument);
    let is_project = if path.is_dir() {
        let has_variable = std::env::var_os(FILE_VARIABLE).is_some_and(|files| !files.is_empty());
        !engine::is_image_name(argument) && (has_variable || default_file(path).is_some())
    } else {
        let has_tag = argument.contains(':') && engine::is_image_name(argument);
        !has_tag && [".yaml", ".yml"].iter().any(|suffix| argument.to_lowercase().ends_with(suffix))
    };
    is_project.then(|| path.to_owned())
}

/// Reads the project of a Compose file or a directory. The error lists all refusals.
pub(crate) fn read(
    path: &Path,
    name: Option<&str>,
    env_files: &[PathBuf],
    architecture: Option<Architecture>,
) -> Result<Translation> {
    ensure!(path.exists(), "{} does not exist", path.display());
    let path = absolute(path)?;
    let directory = if path.is_dir() { &path } else { path.parent().unwrap_or(&path) };
    let compose = Compose::find(directory, env_files)?;
    let mut findings = Findings::default();
    let file = select_file(&compose, &path, &mut findings)?;
    let document = compose.read(file.as_deref(), name, &mut findings)?;
    let definitions = document.secrets.values().chain(document.configs.values());
    let mut names: Vec<&str> = definitions.filter_map(|definition| definition.environment.as_deref()).collect();
    let written = compose.read_as_written(file.as_deref(), name);
    let text = match (&written, &file) {
        (Some(written), _) => written.to_string(),
        (None, Some(file)) => std::fs::read_to_string(file)?,
        (None, None) => String::new(),
    };
    let referenced = references::names_in(&text);
    names.extend(referenced.iter().map(String::as_str));
    let variables = compose.variables(&names)?;
    let mut with_env_files = None;
    if text.contains("env_file") {
        with_env_files = compose.read_with_env_files(file.as_deref(), name).or_else(|| written.clone());
    }
    let input = translate::Input {
        document: &document,
        with_env_files: with_env_files.unwrap_or_default(),
        written: written.unwrap_or_default(),
        referenced,
        directory,
        files: &files::HostFiles::new(directory),
        variables,
        architecture,
    };
    translate::translate(&input, findings)
}

/// Returns the file to read, or none if `COMPOSE_FILE` selects the files.
fn select_file(compose: &Compose, path: &Path, findings: &mut Findings) -> Result<Option<PathBuf>> {
    if !path.is_dir() {
        return Ok(Some(path.to_owned()));
    }
    if compose.variables(&[FILE_VARIABLE])?.get(FILE_VARIABLE).is_some_and(|files| !files.is_empty()) {
        return Ok(None);
    }
    for name in FILE_NAMES.map(|name| name.replace('.', ".override.")) {
        if path.join(&name).exists() {
            findings.warn(format!(
                "{name} is not merged, since it usually has development settings; to merge it, list both files in \
                 {FILE_VARIABLE}"
            ));
        }
    }
    Ok(default_file(path))
}

fn default_file(directory: &Path) -> Option<PathBuf> {
    FILE_NAMES.iter().map(|name| directory.join(name)).find(|file| file.is_file())
}

/// Makes a path absolute as Compose does, which removes `..` and resolves no symbolic link.
pub(crate) fn absolute(path: &Path) -> Result<PathBuf> {
    let mut result = PathBuf::new();
    for component in std::path::absolute(path)?.components() {
        if component == Component::ParentDir {
            result.pop();
        } else {
            result.push(component);
        }
    }
    Ok(result)
}

/// Whether a list that is separated by spaces contains `word`.
fn is_listed(list: &str, word: &str) -> bool {
    list.split(' ').any(|item| item == word)
}
