//! Detects how to install and start a Python project: a script, an ASGI or WSGI application, or Django.

use super::recipe::{
    DetectedProject, app_path, first_existing, qualify_paths, read_manifest, split_words, subdirectories,
};
use super::{Init, Result, django, read_text};
use std::path::Path;

pub(super) const ENTRY_POINTS: [&str; 3] = ["app.py", "main.py", "server.py"];

pub(super) const MANIFESTS: [&str; 2] = ["requirements.txt", "pyproject.toml"];

/// The files of a directory that may define an application object.
const APPLICATION_FILES: [&str; 6] = ["app.py", "main.py", "server.py", "asgi.py", "wsgi.py", "__init__.py"];

/// Directories whose applications are not the project's.
const IGNORED_DIRECTORIES: [&str; 7] = ["docs", "example", "examples", "test", "tests", "vendor", "venv"];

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
const PYTHON_ENVIRONMENT: [(&str, &str); 2] = [("PYTHONUNBUFFERED", "1"), ("PYTHONPYCACHEPREFIX", "/tmp/pyc")];

const MODULE_PATH: &str = "${APP_DIRECTORY}:${APP_DIRECTORY}/vendor";
const MODULE_PATH_WITH_SRC: &str = "${APP_DIRECTORY}:${APP_DIRECTORY}/src:${APP_DIRECTORY}/vendor";

/// An ASGI or WSGI application.
struct Application {
    /// The path of its file in the project.
    file: String,
    /// The module and the object, as in `shop.main:app`.
    reference: String,
    servers: &'static [(&'static str, &'static str)],
    /// Whether the file is a script that starts a server itself.
    starts_server: bool,
}

/// Makes the commands that pip installs available by name.
const PIP_PATH: (&str, &str) = ("PATH", "${APP_DIRECTORY}/vendor/bin:/usr/local/bin:/usr/bin:/bin");

pub(super) fn detect(directory: &Path, options: &Init) -> Result<DetectedProject> {
    let build_commands = install_commands(directory)?;
    let has_src = directory
        .join("src")
        .read_dir()
        .is_ok_and(|mut entries| entries.any(|entry| entry.is_ok_and(|entry| contains_python(&entry.path()))));
    let mut environment = vec![("PYTHONPATH", if has_src { MODULE_PATH_WITH_SRC } else { MODULE_PATH })];
    environment.extend(PYTHON_ENVIRONMENT);
    if !build_commands.is_empty() {
        environment.push(PIP_PATH);
    }
    let mut project = DetectedProject {
        command: script_command(directory),
        environment,
        build_commands,
        ..DetectedProject::default()
    };
    if !django::extend(&mut project, directory, options)? {
        let application = find_application(directory)?;
        if let Some(application) = &application {
            add_server(&mut project, directory, application)?;
        }
        add_alembic(&mut project, directory, options)?;
        add_flask(&mut project, directory, application.as_ref())?;
    }
    Ok(project)
}

/// Whether a path is a Python file, or a directory with one.
fn contains_python(path: &Path) -> bool {
    let is_source = |path: &Path| path.extension().is_some_and(|extension| extension == "py");
    is_source(path) || path.read_dir().into_iter().flatten().flatten().any(|entry| is_source(&entry.path()))
}

/// Returns the directories that may hold the program, as prefixes of paths. The usual ones come first.
fn source_directories(directory: &Path) -> Vec<String> {
    let mut prefixes = vec![String::new(), "app/".to_owned()];
    // Without a manifest, another directory is more likely a project of its own.
    if first_existing(directory, &MANIFESTS).is_none() {
        return prefixes;
    }
    prefixes.push("src/".to_owned());
    for parent in ["src/", ""] {
        for name in subdirectories(&directory.join(parent)) {
            let prefix = format!("{parent}{name}/");
            let is_own_project = first_existing(&directory.join(&prefix), &MANIFESTS).is_some();
            let is_candidate = is_identifier(&name) && !IGNORED_DIRECTORIES.contains(&name.as_str());
            if is_candidate && !is_own_project && !prefixes.contains(&prefix) {
                prefixes.push(prefix);
            }
        }
    }
    prefixes
}

fn is_identifier(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_')
}

/// Returns the module of a file of the project. `src` is on the module path, and is a package only with `__init__.py`.
fn module_name(directory: &Path, file: &str) -> String {
    let mut path = file.trim_end_matches(".py").trim_end_matches("/__init__").trim_end_matches("/__main__");
    if !directory.join("src/__init__.py").is_file() {
        path = path.strip_prefix("src/").unwrap_or(path);
    }
    path.replace('/', ".")
}

/// Returns the command for a script in the project's root, or else for a module that is a program.
fn script_command(directory: &Path) -> Option<Vec<String>> {
    if let Some(entry) = first_existing(directory, &ENTRY_POINTS) {
        return Some(qualify_paths(directory, &["python3", entry]));
    }
    source_directories(directory).iter().filter(|prefix| !prefix.is_empty()).find_map(|prefix| {
        let names: &[&str] = if prefix == "src/" { &ENTRY_POINTS } else { &["__main__.py"] };
        let name = first_existing(&directory.join(prefix), names)?;
        Some(vec!["python3".to_owned(), "-m".to_owned(), module_name(directory, &format!("{prefix}{name}"))])
    })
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

pub(super) fn has_application(directory: &Path) -> bool {
    find_application(directory).is_ok_and(|application| application.is_some())
}

fn find_application(directory: &Path) -> Result<Option<Application>> {
    for prefix in source_directories(directory) {
        for name in APPLICATION_FILES {
            let file = format!("{prefix}{name}");
            if !directory.join(&file).is_file() {
                continue;
            }
            let source = read_text(&directory.join(&file))?.unwrap_or_default();
            let Some((object, servers)) = find_object(&source) else { continue };
            return Ok(Some(Application {
                reference: format!("{}:{object}", module_name(directory, &file)),
                servers,
                starts_server: ENTRY_POINTS.contains(&file.as_str())
                    && source.contains("__main__")
                    && source.contains("PORT"),
                file,
            }));
        }
    }
    Ok(None)
}

fn add_server(project: &mut DetectedProject, directory: &Path, application: &Application) -> Result<()> {
    if application.starts_server {
        return Ok(());
    }
    let mut selected = application.servers[0];
    for server in application.servers.iter().rev() {
        if requires(directory, server.0)? {
            selected = *server;
        }
    }
    let (server, server_options) = selected;
    install(project, directory, server)?;
    project.command = Some(split_words(&format!("python3 -m {server} {server_options} {}", application.reference)));
    Ok(())
}

/// Keeps Flask's instance folder and sessions in the state directory, and runs the migrations of Flask-Migrate.
fn add_flask(project: &mut DetectedProject, directory: &Path, application: Option<&Application>) -> Result<()> {
    let flask_application = application.filter(|application| application.servers == WSGI_SERVERS);
    if flask_application.is_none() && !requires(directory, "flask")? {
        return Ok(());
    }
    // The instance folder is beside the top-level module or package.
    let is_in_src = flask_application.is_some_and(|application| application.file.starts_with("src/"))
        && !directory.join("src/__init__.py").is_file();
    project.state_directories.push(if is_in_src { "src/instance" } else { "instance" });
    if requires(directory, "flask-session")? || requires(directory, "flask_session")? {
        project.state_directories.push("flask_session");
    }
    if let Some(application) = flask_application
        && directory.join("migrations/alembic.ini").is_file()
    {
        let flask = format!("python3 -m flask --app {}", application.reference);
        project.before_release =
            Some(split_words(&format!("{flask} db upgrade --directory {}", app_path("migrations"))));
    }
    Ok(())
}

/// Finds a line such as `app = FastAPI()`, or Flask's factory. Returns the object and the servers that can run it.
fn find_object(source: &str) -> Option<(&str, &'static [(&'static str, &'static str)])> {
    let assigned = source.lines().find_map(|line| {
        let (name, value) = line.split_once('=')?;
        let name = name.split(':').next()?.trim_end();
        let servers: &[_] = match value.trim().split_once('(')?.0.rsplit('.').next()? {
            "FastAPI" | "Starlette" | "Quart" | "Litestar" => &ASGI_SERVERS,
            "Flask" => &WSGI_SERVERS,
            _ => return None,
        };
        is_identifier(name).then_some((name, servers))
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
