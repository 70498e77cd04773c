//! Points out the parts of a project that its recipe and binding leave out.

use super::{Project, git};
use crate::config::binding::Binding;
use crate::config::document::text::Origin;
use crate::config::recipe::Recipe;
use std::path::Path;

/// The files that list dependencies, and the programs that install them.
const MANIFESTS: [(&str, &str); 8] = [
    ("requirements.txt", "pip"),
    ("Gemfile", "bundle"),
    ("go.mod", "go"),
    ("composer.json", "composer"),
    ("pom.xml", "mvn"),
    ("build.gradle", "gradle"),
    ("mix.exs", "mix"),
    ("Pipfile", "pipenv"),
];

/// Files that configure other platforms or select a runtime, and the way to get the same result.
const UNREAD_FILES: [(&[&str], &str); 6] = [
    (
        &[".node-version", ".nvmrc", ".python-version", ".ruby-version", ".tool-versions", "runtime.txt"],
        "builds and programs use the host's runtime, so check its version",
    ),
    (&["Aptfile", "apt-packages"], "install those packages on the host"),
    (&[".buildpacks", "heroku.yml", "project.toml"], "the recipe has the build commands"),
    (&["CHECKS"], "set `program.health.http` in the recipe"),
    (&["DOKKU_SCALE", "SCALING"], "the program and each of `program.workers` run once"),
    (&[".profile", "ENV"], "set the variables with `idunn env`"),
];

/// Returns a note for each file of a project that `idunn init` does not translate.
pub(super) fn for_unread_files(directory: &Path) -> Vec<String> {
    let mut notes = Vec::new();
    for (files, advice) in UNREAD_FILES {
        for file in files.iter().filter(|file| directory.join(file).is_file()) {
            notes.push(format!("the recipe leaves out {file}: {advice}"));
        }
    }
    notes
}

/// Directories that programs usually name by a relative path.
const ASSET_DIRECTORIES: [&str; 4] = ["public", "views", "static", "templates"];

pub(super) fn for_project(project: &Project, recipe: &Recipe, binding: &Binding) -> Vec<String> {
    let mut notes = Vec::new();
    let target = &binding.target;
    let remote =
        git(&project.worktree, &["config", "remote.origin.url"], "").ok().and_then(|url| url.parse::<Origin>().ok());
    if let Some(remote) = remote.filter(|remote| remote.is_ssh() && binding.repository.origin.is_local()) {
        notes.push(format!(
            "{target} deploys from {}, because Idunn has no key for {remote}: to deploy what is pushed there, set \
             `repository.origin` to it and `repository.ssh_key_file` to a private key that can read it",
            binding.repository.origin
        ));
    }
    let Some(program) = &recipe.program else { return notes };
    for (file, installer) in MANIFESTS.into_iter().filter(|(file, _)| project.directory.join(file).is_file()) {
        if !recipe.steps.iter().flat_map(|step| &step.argv).any(|word| word.as_str().contains(installer)) {
            notes.push(format!(
                "nothing installs the dependencies in {file}: add a command to `program.build` in the recipe"
            ));
        }
    }
    if project.directory.join(".env").is_file() {
        notes.push(format!(
            "Idunn does not read .env by itself: `idunn env import {target} .env` gives the program its variables"
        ));
    }
    // npm runs scripts in the project, and Django and PHP find their files by absolute paths.
    let finds_its_files = program.directory.is_some()
        || !program.static_files.is_empty()
        || program.command.first().is_some_and(|word| matches!(word.as_str(), "npm" | "php"));
    let assets = ASSET_DIRECTORIES.into_iter().find(|name| project.directory.join(name).is_dir());
    let may_miss_its_files = program.state.is_some() && !finds_its_files;
    if may_miss_its_files && let Some(assets) = assets {
        notes.push(format!(
            "the program starts in its state directory, where the relative path `{assets}` does not exist: if it uses that \
             path, set `directory = \"${{APP_DIRECTORY}}\"` in the recipe, and write data to $STATE_DIRECTORY"
        ));
    }
    notes
}
