//! Detects how to build and start a Go module.

use super::procfile::Procfile;
use super::recipe::{DetectedProject, app_path, subdirectories};
use super::{Result, read_text};
use std::path::Path;

/// The usual names of a module's server, if it has several programs.
const SERVER_NAMES: [&str; 4] = ["server", "web", "api", "app"];

/// Returns the paths of the module's programs: its root, and the directories in `cmd`.
pub(super) fn main_packages(directory: &Path) -> Vec<String> {
    if !directory.join("go.mod").is_file() {
        return Vec::new();
    }
    let commands = subdirectories(&directory.join("cmd")).into_iter().map(|name| format!("./cmd/{name}"));
    std::iter::once(".".to_owned()).chain(commands).filter(|path| is_main_package(&directory.join(path))).collect()
}

fn is_main_package(directory: &Path) -> bool {
    let files = directory.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let mut sources = files.filter(|path| path.extension().is_some_and(|extension| extension == "go"));
    sources.any(|path| {
        read_text(&path)
            .is_ok_and(|text| text.is_some_and(|text| text.lines().any(|line| line.trim() == "package main")))
    })
}

/// Returns the name that `go build` gives a package's program. It omits a major version, as in `example.org/shop/v2`.
fn binary_name<'a>(module: &'a str, package: &'a str) -> &'a str {
    let path = if package == "." { module } else { package };
    let is_version = |name: &str| name.strip_prefix('v').is_some_and(|number| number.parse::<u32>().is_ok());
    path.rsplit('/').find(|name| package != "." || !is_version(name)).unwrap_or(path)
}

pub(super) fn detect(directory: &Path, procfile: &Procfile) -> Result<DetectedProject> {
    let packages = main_packages(directory);
    let manifest = read_text(&directory.join("go.mod"))?.unwrap_or_default();
    let module = manifest.lines().find_map(|line| line.strip_prefix("module ")?.split_whitespace().next());
    let module = module.unwrap_or("program").trim_matches('"');
    let mut names = [binary_name(module, ".")].into_iter().chain(SERVER_NAMES);
    let server = match packages.as_slice() {
        [only] => Some(only),
        _ => names.find_map(|name| packages.iter().find(|package| binary_name(module, package) == name)),
    };
    let mut project = DetectedProject::default();
    // The Go buildpack builds every program into `bin`, which is on `PATH`.
    let uses_bin = procfile.words().next().is_some() || packages.len() > 1;
    if uses_bin {
        project.environment.push(("PATH", "${APP_DIRECTORY}/bin:/usr/local/bin:/usr/bin:/bin"));
    }
    for package in &packages {
        let name = binary_name(module, package);
        let is_run_in_root = procfile.words().any(|word| word.strip_prefix("./") == Some(name));
        let mut binary = if uses_bin && !is_run_in_root { format!("bin/{name}") } else { name.to_owned() };
        if directory.join(&binary).is_dir() {
            binary += ".bin";
        }
        if server == Some(package) {
            project.command = Some(vec![app_path(&binary)]);
        }
        project.build_commands.push(["go", "build", "-o", &binary, package].map(str::to_owned).to_vec());
    }
    if manifest.contains("github.com/gin-gonic/gin") {
        project.environment.push(("GIN_MODE", "release"));
    }
    Ok(project)
}
