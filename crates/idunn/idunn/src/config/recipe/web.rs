//! The recipe's fields for web serving: static files, and the assets that outlive their release.

use super::Recipe;
use crate::config::document::Document;
use crate::config::document::text::{RelativePath, ServedDirectory};
use schemars::JsonSchema;
use serde::Deserialize;
use std::path::{Path, PathBuf};

/// The fields of `[static_release]` that [`super::StaticRelease`] lacks.
#[derive(Default, Deserialize, JsonSchema)]
pub(super) struct SiteFields {
    /// Directories of the artifact in which the previous release's files stay available.
    #[serde(default)]
    keep_previous: Vec<RelativePath>,
    /// The page for paths that match no file, such as `index.html` for a site that routes in the browser.
    fallback: Option<ServedDirectory>,
}

impl Recipe {
    /// Returns the directory of a release that holds the site, or the program's files. It is relative to the release,
    /// and empty if no artifact contains the program's source tree.
    pub(crate) fn content_directory(&self) -> &Path {
        let artifact = match (&self.static_release, &self.program) {
            (Some(site), _) => self.artifact(&site.artifact),
            (None, Some(program)) => self.artifacts.iter().find(|artifact| artifact.source == program.source_root()),
            (None, None) => None,
        };
        Path::new(artifact.map_or("", |artifact| artifact.destination.as_str()))
    }
}

impl Document<Recipe> {
    /// Returns `static_release.fallback`.
    pub(crate) fn site_fallback(&self) -> Option<ServedDirectory> {
        self.extension::<SiteFields>(&["static_release"]).fallback
    }

    /// Returns the directories of `keep_previous`, relative to the release.
    pub(crate) fn kept_directories(&self) -> Vec<PathBuf> {
        let directories = match &self.program {
            Some(program) => program.keep_previous.clone(),
            None => self.extension::<SiteFields>(&["static_release"]).keep_previous,
        };
        let below_content = |directory: &RelativePath| match directory.as_str() {
            "." => self.content_directory().to_owned(),
            directory => self.content_directory().join(directory),
        };
        directories.iter().map(below_content).collect()
    }
}
