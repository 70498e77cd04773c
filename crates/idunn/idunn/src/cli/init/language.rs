//! Tells the language of a project's program.

use super::recipe::first_existing;
use super::{go, node, php, python, ruby};
use std::path::Path;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Language {
    Rust,
    Python,
    Node,
    Go,
    Php,
    Ruby,
}

impl Language {
    /// `command` starts the program, and is empty if neither the user nor a Procfile gives one.
    pub(super) fn of(directory: &Path, command: &[String]) -> Option<Self> {
        let words = command.iter().flat_map(|argument| argument.split_whitespace());
        // The last program is the server in a line such as `npm run css && gunicorn app:app`.
        let of_command = words.rev().find_map(Self::of_program);
        let of_files = Self::of_files(directory);
        let has_requirements = first_existing(directory, &python::MANIFESTS).is_some();
        match of_command {
            // A script without requirements needs no settings.
            Some(Self::Python) if !has_requirements => of_files,
            // A package's script can start a program in any language.
            Some(Self::Node) if !command.iter().any(|argument| argument == "node") => of_files.or(of_command),
            _ => of_command.or(of_files),
        }
    }

    fn of_program(word: &str) -> Option<Self> {
        match word {
            "python3" | "gunicorn" | "uvicorn" | "hypercorn" | "daphne" | "flask" => Some(Self::Python),
            "ruby" | "bundle" | "puma" | "rackup" | "bin/rails" => Some(Self::Ruby),
            _ if node::PROGRAMS.contains(&word) => Some(Self::Node),
            _ if word == "php" || php::is_buildpack_server(word) => Some(Self::Php),
            _ => None,
        }
    }

    fn of_files(directory: &Path) -> Option<Self> {
        let has_any = |names: &[&str]| first_existing(directory, names).is_some();
        let has_requirements = has_any(&python::MANIFESTS);
        let has_gemfile = has_any(&["Gemfile"]);
        if has_any(&["Cargo.toml"]) {
            Some(Self::Rust)
        } else if has_any(&python::ENTRY_POINTS)
            || has_any(&["manage.py"])
            || !has_any(&["server.js", "server.mjs"]) && python::has_application(directory)
            || has_requirements && has_any(&["Procfile"])
        {
            Some(Self::Python)
        } else if !go::main_packages(directory).is_empty() {
            Some(Self::Go)
        } else if php::document_root(directory).is_some() {
            Some(Self::Php)
        } else if has_any(&["config.ru"]) || has_gemfile && has_any(&ruby::ENTRY_POINTS) {
            Some(Self::Ruby)
        } else if has_any(&["package.json", "server.js", "server.mjs"])
            || has_any(&node::ENTRY_POINTS) && !has_any(&["index.html"])
        {
            Some(Self::Node)
        } else if has_gemfile && has_any(&["Procfile"]) {
            Some(Self::Ruby)
        } else {
            has_requirements.then_some(Self::Python)
        }
    }
}
