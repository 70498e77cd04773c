//! Detects how to install and start a Ruby project: Rails, another Rack application, or a script.

use super::recipe::{DetectedProject, app_path, first_existing, split_words};
use super::{Result, read_text};
use std::path::Path;

pub(super) const ENTRY_POINTS: [&str; 3] = ["app.rb", "server.rb", "main.rb"];

/// Uses the host's gems if they satisfy the Gemfile, and otherwise installs all gems into the release.
const INSTALL_GEMS: &str = "bundle check || { bundle config set --local path vendor/bundle && bundle install; }";

pub(super) fn detect(directory: &Path) -> Result<DetectedProject> {
    let mut project = DetectedProject {
        environment: vec![("RACK_ENV", "production"), ("RAILS_ENV", "production"), ("APP_ENV", "production")],
        ..DetectedProject::default()
    };
    let gemfile = read_text(&directory.join("Gemfile"))?;
    let mut launcher = Vec::new();
    if gemfile.is_some() {
        project.build_commands = vec![
            split_words("bundle config set --local without development:test"),
            ["sh", "-c", INSTALL_GEMS].map(str::to_owned).to_vec(),
        ];
        project.environment.push(("BUNDLE_GEMFILE", "${APP_DIRECTORY}/Gemfile"));
        launcher = split_words("bundle exec");
    }
    let has_puma = gemfile.is_some_and(|text| text.contains("'puma'") || text.contains("\"puma\""));
    let server = if directory.join("config/application.rb").is_file() && directory.join("bin/rails").is_file() {
        add_rails(&mut project, directory)?;
        Some(split_words("rails server --binding ${HOST} --port ${PORT}"))
    } else if directory.join("config.ru").is_file() {
        // A `config.ru` loads its files by relative paths.
        project.runs_in_source_tree = true;
        let line = if has_puma { "puma --bind tcp://${HOST}:${PORT}" } else { "rackup --host ${HOST} --port ${PORT}" };
        Some(split_words(line))
    } else {
        first_existing(directory, &ENTRY_POINTS).map(|entry| vec!["ruby".to_owned(), app_path(entry)])
    };
    project.command = server.map(|server| [launcher, server].concat());
    Ok(project)
}

fn add_rails(project: &mut DetectedProject, directory: &Path) -> Result<()> {
    project.runs_in_source_tree = true;
    project.environment.extend([("RAILS_LOG_TO_STDOUT", "1"), ("RAILS_SERVE_STATIC_FILES", "1")]);
    project.scratch_directories.extend(["tmp", "log"]);
    project.state_directories.push("storage");
    if directory.join("app/assets").is_dir() {
        // Rails does not load without a key, but the assets do not depend on it.
        project
            .build_commands
            .push(split_words("env RAILS_ENV=production SECRET_KEY_BASE=unused bundle exec rails assets:precompile"));
    }
    if let Some(settings) = read_text(&directory.join("config/database.yml"))? {
        project.before_release = Some(split_words("bundle exec rails db:prepare"));
        if settings.contains("db/production.sqlite3") {
            eprintln!("note: `db` is read-only, so name storage/production.sqlite3 in config/database.yml");
        }
    }
    eprintln!("note: Rails needs SECRET_KEY_BASE or RAILS_MASTER_KEY: set one with `idunn env set` before you deploy");
    Ok(())
}
