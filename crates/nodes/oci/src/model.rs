//! OCI manifests, indexes and image configurations. Unused fields are ignored.

use std::collections::BTreeMap;

use node_api::Architecture;
use serde::{Deserialize, Deserializer, Serialize};

use crate::digest::Digest;
use crate::error::Error;

/// Maximum number of indexes that are read to find one image, whether they are nested or beside each other.
const MAX_INDEXES: usize = 8;

/// User and password for a registry, or a token.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RegistryAuth {
    /// `auth` of a `.dockerconfigjson`.
    Basic {
        /// User name.
        username: String,
        /// Password.
        password: String,
    },
    /// `registrytoken` of a `.dockerconfigjson`.
    Bearer(String),
}

impl std::fmt::Debug for RegistryAuth {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(match self {
            Self::Basic { .. } => "Basic(..)",
            Self::Bearer(_) => "Bearer(..)",
        })
    }
}

/// Defaults that an image gives to containers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageConfig {
    /// The program and its leading arguments.
    #[serde(deserialize_with = "nullable")]
    pub entrypoint: Vec<String>,
    /// Arguments, or program and arguments when there is no entrypoint.
    #[serde(deserialize_with = "nullable")]
    pub cmd: Vec<String>,
    /// Environment variables, as `NAME=value`.
    #[serde(deserialize_with = "nullable")]
    pub env: Vec<String>,
    /// Working directory; empty is `/`.
    #[serde(deserialize_with = "nullable")]
    pub working_dir: String,
    /// The user, as `user`, `uid`, `user:group` or `uid:gid`. Empty means root.
    #[serde(deserialize_with = "nullable")]
    pub user: String,
    /// The signal that stops a container; empty means SIGTERM.
    #[serde(deserialize_with = "nullable")]
    pub stop_signal: String,
    /// Labels.
    #[serde(deserialize_with = "nullable")]
    pub labels: BTreeMap<String, String>,
    /// Directories that stay writable when the root file system is read-only. The values have no meaning.
    #[serde(deserialize_with = "nullable")]
    pub volumes: BTreeMap<String, serde_json::Value>,
}

fn nullable<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// The configuration document of an image.
#[derive(Debug, Clone, Deserialize)]
pub struct Document {
    /// Defaults for containers.
    #[serde(default, deserialize_with = "nullable")]
    pub config: ImageConfig,
    /// The layers.
    pub rootfs: RootFs,
}

/// The layers that a configuration lists.
#[derive(Debug, Clone, Deserialize)]
pub struct RootFs {
    /// Digests of the uncompressed layers, lowest first.
    #[serde(default, deserialize_with = "nullable")]
    pub diff_ids: Vec<Digest>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Descriptor {
    #[serde(default)]
    pub(crate) media_type: String,
    pub(crate) digest: Digest,
    #[serde(default)]
    pub(crate) size: u64,
    #[serde(default)]
    pub(crate) platform: Option<Platform>,
    #[serde(default, deserialize_with = "nullable")]
    pub(crate) annotations: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Platform {
    #[serde(default)]
    pub(crate) architecture: String,
    #[serde(default)]
    pub(crate) os: String,
}

/// An index or a manifest, distinguished by which fields are present.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ManifestOrIndex {
    #[serde(default)]
    pub(crate) manifests: Option<Vec<Descriptor>>,
    #[serde(default)]
    pub(crate) config: Option<Descriptor>,
    #[serde(default)]
    pub(crate) layers: Option<Vec<Descriptor>>,
}

/// One image of `manifest.json` in a `docker save` archive.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct SavedImage {
    pub(crate) config: String,
    #[serde(default, deserialize_with = "nullable")]
    pub(crate) repo_tags: Vec<String>,
    #[serde(default, deserialize_with = "nullable")]
    pub(crate) layers: Vec<String>,
}

/// A depth-first search for the manifest of one architecture, in an index that may list further indexes.
pub(crate) struct ManifestSearch {
    architecture: Architecture,
    /// The entries that have yet to be read, the next one last.
    candidates: Vec<Digest>,
    index_count: usize,
}

impl ManifestSearch {
    pub(crate) fn new(architecture: Architecture) -> Self {
        Self { architecture, candidates: Vec::new(), index_count: 0 }
    }

    /// Takes the entries of an index, and returns the next document to read, if any is left. Entries without a platform
    /// follow those for the architecture.
    pub(crate) fn descend(&mut self, mut entries: Vec<Descriptor>) -> Result<Option<Digest>, Error> {
        self.index_count += 1;
        if self.index_count > MAX_INDEXES {
            return Err(Error::TooLarge("the number of nested indexes"));
        }
        let architecture = self.architecture.as_str();
        let is_supported = |platform: &Platform| platform.os == "linux" && platform.architecture == architecture;
        entries.retain(|entry| entry.platform.as_ref().is_none_or(is_supported));
        entries.sort_by_key(|entry| entry.platform.is_none());
        self.candidates.extend(entries.into_iter().rev().map(|entry| entry.digest));
        Ok(self.candidates.pop())
    }
}

/// The name of this machine's architecture in image documents.
pub const ARCHITECTURE: &str = Architecture::NATIVE.as_str();
