//! Detects how to install and start a PHP project.

use super::Init;
use super::recipe::{DetectedProject, app_path, split_words};
use std::path::Path;

/// PHP reads this file after the host's settings, whichever command starts it.
const SETTINGS_PATH: &str = "deployment/idunn/php.ini";
const SETTINGS_DIRECTORIES: (&str, &str) = ("PHP_INI_SCAN_DIR", ":${APP_DIRECTORY}/deployment/idunn");

const SETTINGS: &str = r#"; The settings of deployments with Idunn. They extend those of the host.
display_errors = Off
display_startup_errors = Off
log_errors = On
expose_php = Off
; The host's directory for sessions is read-only, and the host's timer does not clean this one.
session.gc_probability = 1
"#;

const SESSION_DIRECTORY: &str = ".php-sessions";

/// Returns the directory with the project's `index.php`. The project's root does not count, because PHP's server would
/// publish every other file in it.
pub(super) fn document_root(directory: &Path) -> Option<&'static str> {
    let roots = ["public", "web", "www", "public_html", "htdocs"];
    roots.into_iter().find(|root| directory.join(root).join("index.php").is_file())
}

/// Whether a word names one of the PHP buildpack's servers, which run only there.
pub(super) fn is_buildpack_server(word: &str) -> bool {
    word.ends_with("heroku-php-apache2") || word.ends_with("heroku-php-nginx")
}

pub(super) fn detect(directory: &Path, options: &Init) -> DetectedProject {
    let serve = |root| [split_words("php -S ${HOST}:${PORT} -t"), vec![app_path(root)]].concat();
    let mut project = DetectedProject {
        command: document_root(directory).map(serve),
        environment: vec![("PHP_CLI_SERVER_WORKERS", "4"), SETTINGS_DIRECTORIES],
        ..DetectedProject::default()
    };
    if project.command.is_some() {
        eprintln!("note: PHP's built-in server suits light traffic; `program.command` in the recipe can name another");
    }
    let mut install = "composer install --no-dev --no-interaction".to_owned();
    if directory.join("symfony.lock").is_file() {
        // The scripts of Composer would otherwise load the development packages.
        install.insert_str(0, "env APP_ENV=prod ");
        project.environment.extend([("APP_ENV", "prod"), ("APP_DEBUG", "0")]);
        project.scratch_directories.extend(["var/cache", "var/log"]);
    } else {
        project.environment.push(("APP_ENV", "production"));
    }
    if directory.join("artisan").is_file() {
        project.environment.extend([("APP_DEBUG", "false"), ("LOG_CHANNEL", "stderr")]);
        project.scratch_directories.push("bootstrap/cache");
        project.state_directories.push("storage");
        eprintln!(
            "note: set Laravel's APP_KEY with `idunn env set`. For SQLite, add `DB_DATABASE = \
             \"${{STATE_DIRECTORY}}/database.sqlite\"` to `program.environment`. To migrate, add `before_release = \
             [\"php\", \"${{APP_DIRECTORY}}/artisan\", \"migrate\", \"--force\"]`"
        );
    }
    if directory.join("composer.json").is_file() {
        project.build_commands.push(split_words(&install));
    }
    let mut session_path = "/tmp".to_owned();
    if !options.stateless {
        project.state_directories.push(SESSION_DIRECTORY);
        session_path = format!("${{STATE_DIRECTORY}}/{SESSION_DIRECTORY}");
    }
    project.files.push((directory.join(SETTINGS_PATH), format!("{SETTINGS}session.save_path = \"{session_path}\"\n")));
    project
}
