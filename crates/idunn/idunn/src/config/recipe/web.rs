//! The recipe's fields for web serving: static files, and the assets that outlive their release.

use super::Recipe;
use crate::config::document::text::{RelativePath, ServedDirectory};
use std::path::{Path, PathBuf};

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

    /// Returns `static_release.fallback`.
    pub(crate) fn site_fallback(&self) -> Option<&ServedDirectory> {
        self.static_release.as_ref()?.fallback.as_ref()
    }

    /// Returns the directories of `keep_previous`, relative to the release.
    pub(crate) fn kept_directories(&self) -> Vec<PathBuf> {
        let directories = match (&self.program, &self.static_release) {
            (Some(program), _) => &program.keep_previous,
            (None, Some(site)) => &site.keep_previous,
            (None, None) => return Vec::new(),
        };
        let below_content = |directory: &RelativePath| match directory.as_str() {
            "." => self.content_directory().to_owned(),
            directory => self.content_directory().join(directory),
        };
        directories.iter().map(below_content).collect()
    }
}
