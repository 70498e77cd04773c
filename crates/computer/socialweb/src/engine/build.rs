//! Builds images with the local Docker or Podman.

use super::dotenv_files::{Leak, find_leak};
use super::{Engine, identify, is_id, run};
use anyhow::{Context, Result, bail, ensure};
use node_api::Architecture;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{fs, io};

const DOCKERFILE: &str = "Dockerfile";
/// The local repository of the images that other builds use as a context.
const BASE_REPOSITORY: &str = "localhost/socialweb-base";

/// The input of a build.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Build {
    /// An absolute path, or a URL.
    pub(crate) context: PathBuf,
    /// A path that is relative to the context.
    pub(crate) dockerfile: Option<String>,
    pub(crate) inline_dockerfile: Option<String>,
    /// Further flags, which both engines accept.
    pub(crate) flags: Vec<String>,
    pub(crate) secrets: BTreeMap<String, BuildSecret>,
    /// The builds whose images are named contexts of this one.
    pub(crate) bases: BTreeMap<String, Build>,
}

/// The content of a secret that a build can mount.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum BuildSecret {
    File(PathBuf),
    Text(String),
}

/// An engine that can build. It runs equal builds once.
pub(crate) struct Builder {
    pub(crate) engine: Engine,
    flags: &'static [&'static str],
    architecture: Architecture,
    built: Vec<(Build, String)>,
}

impl Builder {
    /// Selects Docker if its daemon answers, and otherwise Podman.
    pub(crate) fn find(architecture: Architecture) -> Result<Self> {
        let docker_version = run(Command::new("docker").args(["info", "--format", "{{.ServerVersion}}"]));
        let engine =
            if docker_version.is_ok_and(|version| !version.is_empty()) { Engine::Docker } else { Engine::Podman };
        let flags: &[&str] = if engine == Engine::Podman {
            let has_podman = run(Command::new("podman").arg("--version")).is_ok();
            ensure!(has_podman, "a build needs Docker or Podman; install one of them, or start Docker's daemon");
            // The default format drops `HEALTHCHECK`.
            &["--format=docker"]
        } else if run(Command::new("docker").args(["buildx", "version"])).is_ok() {
            // Some drivers keep no image by default, and an attestation would give each build another ID.
            &["--load", "--provenance=false"]
        } else {
            &[]
        };
        Ok(Self { engine, flags, architecture, built: Vec::new() })
    }

    /// Returns the ID of the image. The engine's output goes to standard error.
    pub(crate) fn build(&mut self, name: &str, build: &Build) -> Result<String> {
        if let Some((_, id)) = self.built.iter().find(|(earlier, _)| earlier == build) {
            return Ok(id.clone());
        }
        let program = self.engine.program();
        let work_dir = tempfile::tempdir().context("cannot create a temporary directory")?;
        let mut command = self.command(build, work_dir.path())?;
        for (context, base) in &build.bases {
            let id = self.build(context, base)?;
            let tag = format!("{BASE_REPOSITORY}:{}", id.trim_start_matches("sha256:"));
            run(Command::new(program).args(["tag", &id, &tag]))?;
            command.arg(format!("--build-context={context}=docker-image://{tag}"));
        }
        let id_file = work_dir.path().join("id");
        command.arg("--iidfile").arg(&id_file).arg("--").arg(&build.context);
        eprintln!("building {name} with {program} for linux/{}", self.architecture);
        let status = command.stdin(Stdio::null()).stdout(io::stderr()).status()?;
        ensure!(status.success(), "`{program} build` failed ({status}); see its output above");
        let id = fs::read_to_string(&id_file).unwrap_or_default();
        ensure!(is_id(id.trim()), "`{program} build` reported no image ID");
        let (id, actual) = identify(self.engine, id.trim())?;
        let expected = self.architecture.as_str();
        ensure!(actual == expected, "the image is built for {actual}; use a base image for linux/{expected}");
        self.built.push((build.clone(), id.clone()));
        Ok(id)
    }

    fn command(&self, build: &Build, work_dir: &Path) -> Result<Command> {
        let mut command = Command::new(self.engine.program());
        command.arg("build").arg(format!("--platform=linux/{}", self.architecture)).args(self.flags).args(&build.flags);
        let name = build.dockerfile.as_deref().unwrap_or(DOCKERFILE);
        let dockerfile = if let Some(text) = &build.inline_dockerfile {
            fs::write(work_dir.join(DOCKERFILE), text)?;
            work_dir.join(DOCKERFILE)
        } else if !build.context.is_absolute() {
            PathBuf::from(name)
        } else if name == DOCKERFILE {
            find_dockerfile(&build.context).with_context(|| format!("{} has no Dockerfile", build.context.display()))?
        } else {
            build.context.join(name)
        };
        if let Some(Leak { file, ignore_file }) = find_leak(self.engine, &build.context, &dockerfile) {
            bail!(
                "the build would copy {file} into the image, where everyone who can pull it reads its passwords; add the \
                 line `{file}` to {}, or `!{file}` if the image needs the file",
                ignore_file.display()
            );
        }
        command.arg("--file").arg(dockerfile);
        for (index, (id, secret)) in build.secrets.iter().enumerate() {
            match secret {
                BuildSecret::File(path) => {
                    let path = path.to_string_lossy();
                    ensure!(!path.contains([',', '"']), "the path of the secret {id} has a comma or a quote; move it");
                    command.arg(format!("--secret=id={id},src={path}"));
                }
                BuildSecret::Text(text) => {
                    let variable = format!("SOCIALWEB_BUILD_SECRET_{index}");
                    command.arg(format!("--secret=id={id},env={variable}")).env(variable, text);
                }
            }
        }
        Ok(command)
    }
}

pub(crate) fn find_dockerfile(directory: &Path) -> Option<PathBuf> {
    [DOCKERFILE, "Containerfile"].iter().map(|name| directory.join(name)).find(|path| path.is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_that_would_copy_a_dotenv_file_does_not_start() {
        let directory = test_support::tempdir();
        let context = directory.path();
        fs::write(context.join(".env"), "A=1").unwrap();
        fs::write(context.join(DOCKERFILE), "FROM scratch\nCOPY . .").unwrap();
        let builder =
            Builder { engine: Engine::Podman, flags: &[], architecture: Architecture::Amd64, built: Vec::new() };
        let build = Build { context: context.to_owned(), ..Build::default() };
        let error = builder.command(&build, context).unwrap_err().to_string();
        assert!(error.contains("add the line `.env` to"), "{error}");
        fs::write(context.join(".dockerignore"), ".env").unwrap();
        builder.command(&build, context).unwrap();
    }
}
