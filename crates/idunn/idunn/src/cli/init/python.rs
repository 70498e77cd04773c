//! Detects how to install and start a Python project: a script, an ASGI or WSGI application, or Django.

use super::recipe::{DetectedProject, app_path, first_existing, qualify_paths, read_manifest, split_words};
use super::{Init, Result, django, read_text};
use std::path::Path;

pub(super) const ENTRY_POINTS: [&str; 3] = ["app.py", "main.py", "server.py"];

/// The files that may define an application object, and their modules.
const APPLICATION_FILES: [(&str, &str); 7] = [
    ("app.py", "app"),
    ("main.py", "main"),
    ("server.py", "server"),
    ("asgi.py", "asgi"),
    ("wsgi.py", "wsgi"),
    ("app/main.py", "app.main"),
    ("app/__init__.py", "app"),
];

/// The servers of each interface and their options. The first is installed if the project names none.
const ASGI_SERVERS: [(&str, &str); 2] =
    [("uvicorn", "--host ${HOST} --port ${PORT}"), ("hypercorn", "--bind ${HOST}:${PORT}")];
const WSGI_SERVERS: [(&str, &str); 1] = [("gunicorn", "--bind ${HOST}:${PORT} --threads 4")];

const PIP_INSTALL: &str = "python3 -m pip install --no-compile --target vendor";

/// Installs the dependencies that `pyproject.toml` lists, for a project that is not a package itself.
const INSTALL_DEPENDENCIES: &str = "import os, sys, tomllib; \
    os.execvp(sys.argv[1], sys.argv[1:] + tomllib.load(open('pyproject.toml', 'rb'))['project']['dependencies'])";

/// Prints the versions in `uv.lock` to a file, with a copy of uv that does not become part of the release.
const EXPORT_LOCK_FILE: &str = "python3 -m pip install --quiet --target .uv uv && \
    .uv/bin/uv export --quiet --frozen --no-dev --no-emit-project --no-hashes --output-file uv-requirements.txt && rm -r .uv";

/// The release is read-only, so Python caches bytecode in `/tmp`. If the program gets a test run before its real start,
/// that run fills the cache.
const PYTHON_ENVIRONMENT: [(&str, &str); 3] = [
    ("PYTHONPATH", "${APP_DIRECTORY}:${APP_DIRECTORY}/vendor"),
    ("PYTHONUNBUFFERED", "1"),
    ("PYTHONPYCACHEPREFIX", "/tmp/pyc"),
];

/// Makes the commands that pip installs available by name.
const PIP_PATH: (&str, &str) = ("PATH", "${APP_DIRECTORY}/vendor/bin:/usr/local/bin:/usr/bin:/bin");

pub(super) fn detect(directory: &Path, options: &Init) -> Result<DetectedProject> {
    let build_commands = install_commands(directory)?;
    let mut project = DetectedProject {
        command: first_existing(directory, &ENTRY_POINTS).map(|entry| qualify_paths(directory, &["python3", entry])),
        environment: PYTHON_ENVIRONMENT.into_iter().chain((!build_commands.is_empty()).then_some(PIP_PATH)).collect(),
        build_commands,
        ..DetectedProject::default()
    };
    if !django::extend(&mut project, directory, options)? {
        add_server(&mut project, directory)?;
        add_alembic(&mut project, directory, options)?;
    }
    Ok(project)
}

/// Returns the build commands. The last one takes further packages as arguments.
fn install_commands(directory: &Path) -> Result<Vec<Vec<String>>> {
    let pip = |packages: &str| split_words(&format!("{PIP_INSTALL} {packages}"));
    if directory.join("requirements.txt").is_file() {
        return Ok(vec![pip("-r requirements.txt")]);
    }
    let manifest = read_manifest(&directory.join("pyproject.toml"), |text| toml::from_str(text))?;
    let is_package = manifest["build-system"].is_object() || directory.join("setup.py").is_file();
    let has_dependencies = manifest["project"]["dependencies"].as_array().is_some_and(|list| !list.is_empty());
    Ok(if manifest.is_null() {
        Vec::new()
    } else if directory.join("uv.lock").is_file() {
        let packages = if is_package { "-r uv-requirements.txt ." } else { "-r uv-requirements.txt" };
        vec![["sh", "-c", EXPORT_LOCK_FILE].map(str::to_owned).to_vec(), pip(packages)]
    } else if is_package {
        vec![pip(".")]
    } else if has_dependencies {
        vec![[["python3", "-c", INSTALL_DEPENDENCIES].map(str::to_owned).to_vec(), split_words(PIP_INSTALL)].concat()]
    } else {
        Vec::new()
    })
}

/// Returns whether the project's requirements mention a package.
fn requires(directory: &Path, package: &str) -> Result<bool> {
    let manifests = [read_text(&directory.join("requirements.txt"))?, read_text(&directory.join("pyproject.toml"))?];
    Ok(manifests.iter().flatten().any(|text| text.to_ascii_lowercase().contains(package)))
}

/// Makes the build install a package that the requirements do not mention. Call it before adding other build commands.
pub(super) fn install(project: &mut DetectedProject, directory: &Path, package: &str) -> Result<()> {
    match project.build_commands.last_mut() {
        Some(install) if !requires(directory, package)? => install.push(package.to_owned()),
        Some(_) => {}
        None => {
            eprintln!("note: the project lists no requirements, so it needs the host's {package} and other packages")
        }
    }
    Ok(())
}

pub(super) fn is_server(program: &str) -> bool {
    ASGI_SERVERS.iter().chain(&WSGI_SERVERS).any(|(server, _)| *server == program)
}

fn add_server(project: &mut DetectedProject, directory: &Path) -> Result<()> {
    for (file, module) in APPLICATION_FILES {
        let source = read_text(&directory.join(file))?.unwrap_or_default();
        let Some((object, servers)) = find_application(&source) else { continue };
        if ENTRY_POINTS.contains(&file) && source.contains("__main__") && source.contains("PORT") {
            // The script starts a server itself.
            return Ok(());
        }
        let mut selected = servers[0];
        for server in servers.iter().rev() {
            if requires(directory, server.0)? {
                selected = *server;
            }
        }
        let (server, server_options) = selected;
        install(project, directory, server)?;
        project.command = Some(split_words(&format!("python3 -m {server} {server_options} {module}:{object}")));
        break;
    }
    Ok(())
}

/// Finds a line such as `app = FastAPI()`, or Flask's factory. Returns the object and the servers that can run it.
fn find_application(source: &str) -> Option<(&str, &'static [(&'static str, &'static str)])> {
    let assigned = source.lines().find_map(|line| {
        let (name, value) = line.split_once('=')?;
        let name = name.split(':').next()?.trim_end();
        let servers: &[_] = match value.trim().split_once('(')?.0.rsplit('.').next()? {
            "FastAPI" | "Starlette" | "Quart" | "Litestar" => &ASGI_SERVERS,
            "Flask" => &WSGI_SERVERS,
            _ => return None,
        };
        let is_global = !name.is_empty() && name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_');
        is_global.then_some((name, servers))
    });
    let has_factory = source.contains("Flask(") && source.lines().any(|line| line.starts_with("def create_app("));
    assigned.or(has_factory.then_some(("create_app()", &WSGI_SERVERS[..])))
}

fn add_alembic(project: &mut DetectedProject, directory: &Path, options: &Init) -> Result<()> {
    let Some(settings) = read_text(&directory.join("alembic.ini"))? else { return Ok(()) };
    let setting = |name: &str| {
        settings
            .lines()
            .filter_map(|line| line.split_once('='))
            .find(|(key, _)| key.trim() == name)
            .map(|(_, value)| value.trim())
    };
    let has_state = !options.stateless;
    if has_state && setting("script_location").is_some_and(|location| directory.join(location).is_dir()) {
        eprintln!(
            "note: Alembic runs in the state directory, so begin `script_location` in alembic.ini with `%(here)s/`"
        );
    }
    project.before_release = Some(
        [split_words("python3 -m alembic -c"), vec![app_path("alembic.ini")], split_words("upgrade head")].concat(),
    );
    let file = setting("sqlalchemy.url").and_then(|url| url.strip_prefix("sqlite:///"));
    project.migrates_local_file = has_state && file.is_some_and(|file| !file.starts_with(['/', '%']));
    Ok(())
}
