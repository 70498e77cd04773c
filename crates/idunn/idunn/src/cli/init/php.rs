//! Detects how to install and start a PHP project.

use super::recipe::{DetectedProject, app_path, split_words};
use std::path::Path;

/// Returns the directory with the project's `index.php`. The project's root does not count, because PHP's server would
/// publish every other file in it.
pub(super) fn document_root(directory: &Path) -> Option<&'static str> {
    ["public", "web", "www"].into_iter().find(|root| directory.join(root).join("index.php").is_file())
}

pub(super) fn detect(directory: &Path) -> DetectedProject {
    eprintln!(
        "note: the recipe uses PHP's built-in server, which suits light traffic; `program.command` can name another"
    );
    let install =
        directory.join("composer.json").is_file().then(|| split_words("composer install --no-dev --no-interaction"));
    let serve = |root| [split_words("php -S ${HOST}:${PORT} -t"), vec![app_path(root)]].concat();
    DetectedProject {
        build_commands: install.into_iter().collect(),
        command: document_root(directory).map(serve),
        environment: vec![("PHP_CLI_SERVER_WORKERS", "4")],
        ..DetectedProject::default()
    }
}
