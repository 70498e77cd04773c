//! Recognizes a Django project, and generates the settings with which it runs from a read-only release.

use super::recipe::{DetectedProject, app_path, split_words};
use super::{CommandError, Init, Result, python, read_text};
use std::path::Path;

/// The variable that selects the settings, and the module that `idunn init` generates.
pub(super) const SETTINGS_VARIABLE: &str = "DJANGO_SETTINGS_MODULE";
pub(super) const SETTINGS_MODULE: &str = "idunn_settings";

/// The variable from which that module reads further host names.
pub(super) const HOSTS_VARIABLE: &str = "DJANGO_ALLOWED_HOSTS";

const SETTINGS: &str = r#""""The settings of deployments with Idunn. They extend those of the project."""

import os

from PROJECT_SETTINGS import *

DEBUG = False
ALLOWED_HOSTS = [
    *globals().get("ALLOWED_HOSTS", []),
    *os.environ.get("IDUNN_HOST_NAMES", "").replace(",", " ").split(),
    *os.environ.get("DJANGO_ALLOWED_HOSTS", "").replace(",", " ").split(),
    "127.0.0.1",
    "localhost",
]
SECURE_PROXY_SSL_HEADER = ("HTTP_X_FORWARDED_PROTO", "https")

# `program.static_files` in the recipe names the same path and directory.
STATIC_URL = "/static/"
STATIC_ROOT = os.path.join(os.path.dirname(os.path.abspath(__file__)), "staticfiles")
if "django.contrib.staticfiles" not in INSTALLED_APPS:
    INSTALLED_APPS = [*INSTALLED_APPS, "django.contrib.staticfiles"]

# Without DEBUG, Django would only mail errors. This sends them to `idunn logs`.
if "LOGGING" not in globals():
    LOGGING = {
        "version": 1,
        "disable_existing_loggers": False,
        "handlers": {"stderr": {"class": "logging.StreamHandler", "level": "WARNING"}},
        "root": {"handlers": ["stderr"]},
    }
"#;

const STATE_SETTINGS: &str = r#"
# The release is read-only, so data lives in the state directory. A build has none.
if _state := os.environ.get("STATE_DIRECTORY"):
    for _database in globals().get("DATABASES", {}).values():
        if _database.get("ENGINE", "").endswith("sqlite3"):
            _database["NAME"] = os.path.join(_state, os.path.basename(_database["NAME"]))
    MEDIA_ROOT = os.path.join(_state, "media")

    # Replace the committed development key with one that only this host knows.
    if globals().get("SECRET_KEY", "").startswith("django-insecure-"):
        _key_path = os.path.join(_state, "secret-key")
        if not os.path.exists(_key_path):
            with open(_key_path + ".new", "w") as _file:
                _file.write(os.urandom(32).hex())
                _file.flush()
                os.fsync(_file.fileno())
            os.replace(_key_path + ".new", _key_path)
        with open(_key_path) as _file:
            SECRET_KEY = _file.read()

# A trial run has a copy of the state directory, and must change nothing else.
if os.environ.get("IDUNN_TRIAL"):
    for _name, _database in globals().get("DATABASES", {}).items():
        if _database and not _database.get("ENGINE", "").endswith("sqlite3"):
            raise SystemExit(f"the database {_name!r} is not in the state directory: set `trial = false` in the recipe")
    # Django rejects settings that configure mail in both ways.
    if "MAILERS" in globals():
        MAILERS = {_name: {"BACKEND": "django.core.mail.backends.dummy.EmailBackend"} for _name in MAILERS}
    else:
        EMAIL_BACKEND = "django.core.mail.backends.dummy.EmailBackend"
    CACHES = {
        _name: {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}
        for _name in globals().get("CACHES", ["default"])
    }
"#;

/// Adds Django's commands and settings to a Python project, if its `manage.py` is Django's. Returns whether it is.
pub(super) fn extend(project: &mut DetectedProject, directory: &Path, options: &Init) -> Result<bool> {
    let manage = read_text(&directory.join("manage.py"))?.unwrap_or_default();
    if !manage.contains("django") {
        return Ok(false);
    }
    let module = settings_module(&manage).ok_or_else(|| {
        CommandError::Other(format!(
            "cannot tell the settings of the Django project in {}: make manage.py set {SETTINGS_VARIABLE} to a literal name",
            directory.display()
        ))
    })?;
    python::install(project, directory, "gunicorn")?;
    if !options.uses_nginx() {
        eprintln!("note: only the route driver `nginx-http` serves the static files; `--nginx` selects it");
    }
    project.build_commands.push(split_words(&format!(
        "env PYTHONPATH=vendor {SETTINGS_VARIABLE}={SETTINGS_MODULE} python3 -B manage.py collectstatic --noinput"
    )));
    let manage_command =
        |arguments| [vec!["python3".to_owned(), app_path("manage.py")], split_words(arguments)].concat();
    project.command = Some(split_words(
        "python3 -m gunicorn --bind ${HOST}:${PORT} --threads 4 django.core.wsgi:get_wsgi_application()",
    ));
    let package = module.split('.').next().unwrap_or(module);
    if let Some(command) = project.command.as_mut().filter(|_| directory.join(package).join("wsgi.py").is_file()) {
        command.pop();
        command.push(format!("{package}.wsgi"));
    }
    project.before_release = Some(manage_command("migrate --noinput"));
    project.environment.push((SETTINGS_VARIABLE, SETTINGS_MODULE));
    project.extra_lines.push(r#"static_files."/static" = "staticfiles""#.to_owned());
    project.extra_lines.push(r#"keep_previous = ["staticfiles"]"#.to_owned());
    let settings = read_text(&directory.join(module.replace('.', "/") + ".py"))?.unwrap_or_default();
    project.database = super::trial::find_database(module, &settings);
    if settings.contains("django.contrib.sessions") {
        let command = super::toml_array(manage_command("clearsessions"));
        project.extra_lines.push(format!(r#"jobs.clearsessions = {{ schedule = "@daily", command = {command} }}"#));
    }
    let state_settings = if options.stateless { "" } else { STATE_SETTINGS };
    let text = SETTINGS.replace("PROJECT_SETTINGS", module) + state_settings;
    project.files.push((directory.join(format!("{SETTINGS_MODULE}.py")), text));
    Ok(true)
}

/// Extracts the module from a call such as `setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")`.
fn settings_module(manage: &str) -> Option<&str> {
    let code = manage.match_indices(SETTINGS_VARIABLE).map(|(start, name)| &manage[start + name.len()..]);
    let is_module = |text: &&str| {
        text.split('.')
            .all(|part| !part.is_empty() && part.chars().all(|letter| letter.is_alphanumeric() || letter == '_'))
    };
    code.filter_map(|after_name| after_name.split(['"', '\'']).nth(2)).find(is_module)
}
