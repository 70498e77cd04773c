//! `registry install-helper`: writes the credential helper's program, and selects it in Docker's configuration, which
//! Podman and skopeo also read.

use super::host;
use crate::output::Format;
use crate::paths::{expand_home, home};
use crate::platform::HOME_VARIABLE;
use crate::remote::{Login, LoginStore};
use anyhow::{Context, Result, ensure};
use durable_files::{AtomicFile, ignore_not_found, parent_directory};
use serde_json::{Map, Value, json};
use std::path::{Path, PathBuf};
use std::{env, fs};

/// Clients run the program `docker-credential-NAME`.
const HELPER_NAME: &str = "socialweb";

pub(super) fn run(output: Format, store: &LoginStore, login: &Login, directory: Option<PathBuf>) -> Result<()> {
    let directory = match directory {
        Some(directory) => std::path::absolute(expand_home(directory)?)?,
        None => {
            let home = home().with_context(|| format!("{HOME_VARIABLE} is not set; pass --directory"))?;
            home.join(".local").join("bin")
        }
    };
    let docker_directory = env::var_os("DOCKER_CONFIG").filter(|path| !path.is_empty()).map(PathBuf::from);
    let docker_directory = docker_directory.or_else(|| Some(home()?.join(".docker")));
    let config_file = docker_directory
        .with_context(|| format!("neither DOCKER_CONFIG nor {HOME_VARIABLE} is set"))?
        .join("config.json");
    // Replacing a symbolic link would detach the file from the user's dotfiles.
    let config_file = config_file.canonicalize().unwrap_or(config_file);

    let registry = host(&login.gateway);
    let config = ignore_not_found(fs::read_to_string(&config_file));
    let config = config.with_context(|| format!("cannot read {}", config_file.display()))?;
    let config = select_helper(&config.unwrap_or_default(), &registry)
        .with_context(|| format!("{} is not a valid Docker configuration; fix or delete it", config_file.display()))?;
    let program = env::current_exe().context("cannot locate this program")?;
    let mut helper = directory.join(format!("docker-credential-{HELPER_NAME}"));
    let script = if cfg!(windows) {
        helper.set_extension("cmd");
        let program = batch_quote(&program, home().as_deref())?;
        let logins = batch_quote(store.config_directory(), home().as_deref())?;
        format!("@{program} registry credential-helper --config {logins} %*\r\n")
    } else {
        let program = shell_quote(&program)?;
        let logins = shell_quote(store.config_directory())?;
        format!("#!/bin/sh\nexec {program} registry credential-helper --config {logins} \"$@\"\n")
    };
    write(&helper, &script, 0o755)?;
    write(&config_file, &config, 0o600)?;

    if !env::split_paths(&env::var_os("PATH").unwrap_or_default()).any(|entry| entry == directory) {
        eprintln!("warning: add {} to PATH, or clients will not find the helper", directory.display());
    }
    output.print(&json!({"registry": registry, "helper": helper, "dockerConfig": config_file}), || {
        format!("Docker, Podman and skopeo now use your login for {registry}; try `docker push {registry}/NAME:TAG`")
    })
}

/// Returns Docker's configuration with the helper selected for `registry`, or `None` if it is malformed.
fn select_helper(config: &str, registry: &str) -> Option<String> {
    let mut config: Map<String, Value> =
        if config.trim().is_empty() { Map::new() } else { serde_json::from_str(config).ok()? };
    let helpers = config.entry("credHelpers").or_insert_with(|| json!({}));
    helpers.as_object_mut()?.insert(registry.to_owned(), HELPER_NAME.into());
    Some(format!("{:#}\n", Value::Object(config)))
}

fn shell_quote(path: &Path) -> Result<String> {
    let text = path.to_str().with_context(|| format!("{} is not valid UTF-8", path.display()))?;
    Ok(format!("'{}'", text.replace('\'', r"'\''")))
}

/// Quotes a path for a batch file. cmd reads that file in the console's code page, so only ASCII is safe. The home
/// directory, which contains the user's name, is therefore written as a variable.
fn batch_quote(path: &Path, home: Option<&Path>) -> Result<String> {
    let (prefix, rest) = match home.map(|home| path.strip_prefix(home)) {
        Some(Ok(rest)) if rest.is_relative() => (r"%USERPROFILE%\", rest),
        _ => ("", path),
    };
    let text = format!("{prefix}{}", rest.to_string_lossy().replace('%', "%%"));
    ensure!(text.is_ascii(), "a batch file cannot name {}; move it to a path of ASCII characters", path.display());
    // A backslash would escape the closing quote.
    let suffix = if text.ends_with('\\') { "." } else { "" };
    Ok(format!("\"{text}{suffix}\""))
}

fn write(path: &Path, content: &str, mode: u32) -> Result<()> {
    fs::create_dir_all(parent_directory(path))
        .and_then(|()| AtomicFile::new(path).mode(mode).write(content))
        .with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_file_has_only_ascii() {
        let quote = |path: &str| batch_quote(Path::new(path), Some(Path::new("/Users/José")));
        assert_eq!(quote("/Users/José/a & b").unwrap(), r#""%USERPROFILE%\a & b""#);
        assert_eq!(quote(r"D:\100%\").unwrap(), r#""D:\100%%\.""#);
        assert!(quote("/Users/Zoë").unwrap_err().to_string().contains("ASCII"));
    }

    #[test]
    fn the_other_settings_of_docker_are_kept() {
        let config = json!({"auths": {"a.test": {"auth": "x"}}, "credHelpers": {"b.test": "pass"}});
        let mut expected = config.clone();
        expected["credHelpers"]["k8s.test"] = HELPER_NAME.into();
        let changed = select_helper(&config.to_string(), "k8s.test").unwrap();
        assert_eq!(serde_json::from_str::<Value>(&changed).unwrap(), expected);
        for malformed in ["{", "[]", r#"{"credHelpers": 1}"#] {
            assert_eq!(select_helper(malformed, "k8s.test"), None, "{malformed}");
        }
    }
}
