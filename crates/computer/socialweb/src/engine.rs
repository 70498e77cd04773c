//! Builds, inspects and saves images, by running the local Docker or Podman.

mod build;
mod dotenv_files;

pub(crate) use build::{Build, BuildSecret, Builder, find_dockerfile};

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use oci::{DEFAULT_REGISTRY, Reference};
use serde_json::Value;
use std::fs::File;
use std::io::ErrorKind;
use std::process::{Command, Stdio};

/// A missing file with one of these endings is reported as missing, although its name is also a valid image name.
const ARCHIVE_SUFFIXES: [&str; 4] = [".tar", ".tgz", ".gz", ".zst"];
/// The length of the IDs that `docker images` shows.
const SHORT_ID_DIGITS: usize = 12;

/// A container engine on this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Engine {
    Docker,
    Podman,
}

impl Engine {
    pub fn program(self) -> &'static str {
        match self {
            Self::Docker => "docker",
            Self::Podman => "podman",
        }
    }
}

/// Whether the argument of `image import` has the form of an image name or ID, and not that of an archive's path.
pub fn is_image_name(argument: &str) -> bool {
    let is_path = argument.starts_with(['-', '.', '/']);
    let is_archive = !argument.contains(':') && ARCHIVE_SUFFIXES.iter().any(|suffix| argument.ends_with(suffix));
    !is_path && !is_archive && Reference::parse(argument, DEFAULT_REGISTRY).is_ok()
}

/// Writes an image to `archive`.
pub fn save(engine: Engine, image: &str, archive: &File) -> Result<()> {
    let image = if is_id(image) { image.to_owned() } else { with_tag(image) };
    run(Command::new(engine.program()).args(["save", &image]).stdout(archive.try_clone()?)).map(drop)
}

/// Returns the CPU architecture of an image. Fails if the engine does not have the image.
pub(crate) fn architecture(engine: Engine, image: &str) -> Result<String> {
    inspect(engine, image, "{{.Architecture}}")
}

/// Returns the ID of an image as `sha256:HEX`, and its CPU architecture.
pub(crate) fn identify(engine: Engine, image: &str) -> Result<(String, String)> {
    let output = inspect(engine, image, "{{.Id}} {{.Architecture}}")?;
    let (id, architecture) = output.split_once(' ').context("the image has no architecture")?;
    Ok((format!("sha256:{}", id.trim_start_matches("sha256:")), architecture.to_owned()))
}

/// Returns a configuration document with only the defaults that an image gives to containers.
pub(crate) fn configuration(engine: Engine, image: &str) -> Result<String> {
    let mut document: Value = serde_json::from_str(&inspect(engine, image, r#"{"config": {{json .Config}} }"#)?)?;
    // Podman reports the health check outside the configuration.
    if engine == Engine::Podman
        && let Some(Value::Object(config)) = document.get_mut("config")
        && let Ok(check) = inspect(engine, image, "{{json .HealthCheck}}")
    {
        config.entry("Healthcheck").or_insert(serde_json::from_str(&check).unwrap_or_default());
    }
    Ok(document.to_string())
}

fn inspect(engine: Engine, image: &str, format: &str) -> Result<String> {
    run(Command::new(engine.program()).args(["image", "inspect", "--format", format, image]))
}

/// Runs a command of an engine, and returns its output.
fn run(command: &mut Command) -> Result<String> {
    let output = match command.stdin(Stdio::null()).output() {
        Err(error) if error.kind() == ErrorKind::NotFound => bail!("not installed"),
        output => output?,
    };
    let errors = String::from_utf8_lossy(&output.stderr);
    let message = errors.trim().lines().last().unwrap_or_default();
    ensure!(output.status.success(), "{message} ({})", output.status);
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

pub fn is_id(image: &str) -> bool {
    let digits = image.strip_prefix("sha256:").unwrap_or(image);
    digits.len() >= SHORT_ID_DIGITS && digits.bytes().all(|digit| digit.is_ascii_hexdigit())
}

/// Adds the default tag, without which `docker save` writes every tag of the repository.
fn with_tag(image: &str) -> String {
    let has_tag_or_digest = image.rsplit('/').next().is_some_and(|last| last.contains(':'));
    if has_tag_or_digest { image.to_owned() } else { format!("{image}:latest") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_told_from_paths() {
        for name in ["app", "app:1", "localhost:5000/team/app", "app:1.tar", "0123456789ab"] {
            assert!(is_image_name(name), "{name}");
        }
        for path in ["app.tar", "out/app.tar.gz", "./app", "/tmp/app", "-", "--help", "My App"] {
            assert!(!is_image_name(path), "{path}");
        }
        assert_eq!(with_tag("localhost:5000/app"), "localhost:5000/app:latest");
        assert_eq!(with_tag("app:1"), "app:1");
        assert!(is_id("sha256:0123456789ab") && !is_id("cafe"));
    }
}
