//! Detects how to build and start a Go module.

use super::recipe::{DetectedProject, app_path};
use super::{Result, read_text};
use std::path::Path;

/// Returns the path of the module's program: the module's root, or else its only directory in `cmd`.
pub(super) fn main_package(directory: &Path) -> Option<String> {
    if !directory.join("go.mod").is_file() {
        return None;
    }
    if is_main_package(directory) {
        return Some(".".to_owned());
    }
    let mut programs = directory.join("cmd").read_dir().ok()?.flatten().filter(|entry| is_main_package(&entry.path()));
    let name = programs.next()?.file_name().into_string().ok()?;
    programs.next().is_none().then(|| format!("./cmd/{name}"))
}

fn is_main_package(directory: &Path) -> bool {
    let files = directory.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let mut sources = files.filter(|path| path.extension().is_some_and(|extension| extension == "go"));
    sources.any(|path| {
        read_text(&path)
            .is_ok_and(|text| text.is_some_and(|text| text.lines().any(|line| line.trim() == "package main")))
    })
}

pub(super) fn detect(directory: &Path) -> Result<DetectedProject> {
    let package = main_package(directory).unwrap_or_else(|| ".".to_owned());
    let manifest = read_text(&directory.join("go.mod"))?.unwrap_or_default();
    let module =
        manifest.lines().find_map(|line| line.strip_prefix("module ")?.split_whitespace().next()).unwrap_or("program");
    // This is the name that `go build` would choose, and that a Procfile therefore uses.
    let path = if package == "." { module.trim_matches('"') } else { &package };
    let mut binary = path.rsplit('/').next().unwrap_or(path).to_owned();
    if directory.join(&binary).is_dir() {
        binary += ".bin";
    }
    Ok(DetectedProject {
        command: Some(vec![app_path(&binary)]),
        build_commands: vec![["go", "build", "-o", &binary, &package].map(str::to_owned).to_vec()],
        ..DetectedProject::default()
    })
}
