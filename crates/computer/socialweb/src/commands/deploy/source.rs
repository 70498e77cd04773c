//! Finds the image that `deploy` names or builds, and uploads it if it is on this host.

use crate::arguments::deploy::ImageSource;
use crate::commands::cluster::Backend;
use crate::commands::registry::{self, DefaultTag};
use crate::compose;
use crate::engine::{self, Build, Builder, Engine};
use crate::output::Progress;
use crate::platform::TEMP_VARIABLE;
use crate::program;
use anyhow::{Context, Result, bail, ensure};
use deploy::{ImageDefaults, ImageDocument};
use node_api::Architecture;
use oci::ImageOptions;
use oci::archive::Archive;
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};

/// Stands for the digest or the tag that only an upload determines.
const PLACEHOLDER_TAG: &str = "not-uploaded";

/// The origin of an image.
pub(super) enum Source {
    /// The server pulls this reference.
    Registry(String),
    Archive(PathBuf),
    Engine(Engine, String),
    /// The absolute path of a directory with a Dockerfile, which is not built yet.
    Directory(PathBuf),
}

impl Source {
    /// `selected` is the architecture of the nodes, if the user has chosen one.
    pub(super) fn find(argument: &str, from: Option<ImageSource>, selected: Option<Architecture>) -> Result<Self> {
        let path = Path::new(argument);
        if from.is_none() && path.is_file() {
            return Ok(Self::Archive(path.to_owned()));
        }
        // A project's directory often has the name of its image, and such a name means the image.
        if !engine::is_image_name(argument) {
            ensure!(path.is_dir(), "{argument:?} is neither a file nor an image reference such as nginx:1.27");
            ensure!(
                engine::find_dockerfile(path).is_some(),
                "{argument} is a directory without a compose.yaml or a Dockerfile; add one, or deploy an image"
            );
            ensure!(from.is_none(), "{argument} is a directory, and --from applies only to an image");
            return Ok(Self::Directory(compose::absolute(path)?));
        }
        let engines: &[Engine] = match from {
            None => &[Engine::Docker, Engine::Podman],
            Some(ImageSource::Docker) => &[Engine::Docker],
            Some(ImageSource::Podman) => &[Engine::Podman],
            Some(ImageSource::Registry) => &[],
        };
        for engine in engines {
            let program = engine.program();
            let architecture = match engine::architecture(*engine, argument) {
                Ok(architecture) => architecture,
                Err(_) if from.is_none() => continue,
                Err(error) => return Err(error.context(format!("cannot find {argument} in {program}"))),
            };
            let expected = selected.unwrap_or_default();
            ensure!(
                architecture == expected.as_str(),
                "{argument} in {program} is built for {architecture}, but nodes need {expected}; build it with \
                 --platform linux/{expected}, or pass --architecture or --from registry"
            );
            return Ok(Self::Engine(*engine, argument.to_owned()));
        }
        Ok(Self::Registry(argument.to_owned()))
    }

    /// Builds the image of a directory. Any other source is returned unchanged.
    pub(super) fn build(self, selected: Option<Architecture>) -> Result<Self> {
        let Self::Directory(context) = self else { return Ok(self) };
        let name = context.display().to_string();
        let mut builder = Builder::find(selected.unwrap_or_default())?;
        let id = builder.build(&name, &Build { context, ..Build::default() })?;
        Ok(Self::Engine(builder.engine, id))
    }

    pub(super) fn is_uploaded(&self) -> bool {
        !matches!(self, Self::Registry(_))
    }

    /// Call this before [`Self::build`], whose result has only an ID.
    pub(super) fn default_name(&self) -> Option<String> {
        match self {
            Self::Registry(image) | Self::Engine(_, image) => deploy::default_name(image),
            Self::Archive(path) => deploy::default_name(path.file_name()?.to_str()?.split('.').next()?),
            Self::Directory(path) => compose::app_name(path.file_name()?.to_str()?),
        }
    }

    /// Returns the name that an image to upload has on this host. Call this before [`Self::build`].
    pub(super) fn own_name(&self, selected: Option<Architecture>) -> Option<String> {
        match self {
            Self::Registry(_) => None,
            Self::Engine(_, image) => Some(image.clone()).filter(|image| !engine::is_id(image)),
            Self::Archive(path) => name_in_archive(path, selected).or_else(|| self.default_name()),
            Self::Directory(_) => self.default_name(),
        }
    }

    /// Reads the declarations of an image on this host. A gateway reads those of the images in its registry.
    pub(super) fn image_defaults(&self, selected: Option<Architecture>) -> Result<Option<ImageDefaults>> {
        let document: ImageDocument = match self {
            Self::Registry(_) | Self::Directory(_) => return Ok(None),
            Self::Archive(path) => {
                read_document(path, selected).with_context(|| format!("cannot read {}", path.display()))?
            }
            Self::Engine(engine, image) => {
                let document = engine::configuration(*engine, image).and_then(|json| Ok(serde_json::from_str(&json)?));
                document.with_context(|| format!("cannot inspect {image} in {}", engine.program()))?
            }
        };
        Ok(Some(document.into()))
    }

    /// Returns the reference for the manifests before the upload.
    pub(super) fn preview_reference(&self, backend: &Backend, name: &str) -> String {
        match self {
            Self::Registry(reference) => reference.clone(),
            _ => format!("{}/{name}:{PLACEHOLDER_TAG}", registry::upload_host(&backend.session.login)),
        }
    }

    /// Makes the image available to the server as `name`. The returned reference keeps meaning this image after later
    /// uploads, so that a rollback works.
    pub(super) async fn upload(&self, backend: &Backend, name: &str, selected: Option<Architecture>) -> Result<String> {
        let mut progress = Progress::new();
        let archive = match self {
            Self::Registry(reference) => return Ok(reference.clone()),
            Self::Directory(path) => bail!("{} has not been built", path.display()),
            Self::Archive(path) => File::open(path).with_context(|| format!("cannot read {}", path.display()))?,
            Self::Engine(engine, image) => {
                progress.update(&format!("reading {image} from {}", engine.program()));
                let archive = tempfile::tempfile()
                    .with_context(|| format!("cannot create a temporary file; set {TEMP_VARIABLE}"))?;
                engine::save(*engine, image, &archive).with_context(|| format!("cannot save {image}"))?;
                archive
            }
        };
        let tag = DefaultTag::OfDeployment;
        registry::push_archive(&backend.session.login, archive, name, tag, selected, &mut progress).await
    }
}

fn name_in_archive(path: &Path, selected: Option<Architecture>) -> Option<String> {
    let options = ImageOptions::default();
    let archive = Archive::open_any(File::open(path).ok()?, &options, tempfile::tempfile).ok()?;
    let image = registry::select_images(&archive, selected, &options).ok()?.into_iter().next()?;
    image.names.into_iter().find(|name| engine::is_image_name(name))
}

/// Reads the configuration of the first image in an archive.
fn read_document(path: &Path, selected: Option<Architecture>) -> Result<ImageDocument> {
    let options = ImageOptions::default();
    let archive = Archive::open_any(File::open(path)?, &options, tempfile::tempfile)?;
    let images = registry::select_images(&archive, selected, &options)?;
    let image = images.first().context("the archive contains no image")?;
    if selected.is_none()
        && program::is_client()
        && let Some(actual) = archive.architecture(image)?
        && actual != Architecture::default()
    {
        eprintln!(
            "warning: the image is built for {actual}; pass --architecture {actual} to run it on such nodes, or build it \
             with --platform linux/{}",
            Architecture::default()
        );
    }
    Ok(serde_json::from_reader(BufReader::new(archive.content(&archive.configuration_path(image)?)?))?)
}
