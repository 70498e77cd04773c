//! The provider for a cluster's own vault.
//!
//! A store cannot name a cluster, so it reaches only the vault of the cluster that contains it. No credential is needed.
//! Anyone who may edit a namespace can create a SecretStore, so that kind reads only the paths below `<namespace>/`.

use super::{Field, Provider, References, RemoteSecret};
use crate::failure::Failure;
use crate::store_spec::VaultSpec;
use async_trait::async_trait;
use std::sync::Arc;
use vault::clusters::{ClusterVaults, Error, validate_path};

pub(super) struct ClusterVault {
    vaults: ClusterVaults,
    cluster: Arc<str>,
    /// The store's `path`, to which keys are relative.
    directory: String,
    /// The prefix of the paths that the store may read.
    allowed_prefix: String,
}

/// The path in the vault of `key`, for a store whose `path` is `directory`.
pub(crate) fn full_path(directory: &str, key: &str) -> String {
    directory_prefix(directory) + key.trim_matches('/')
}

/// Ends with a slash, unless it is empty.
fn directory_prefix(directory: &str) -> String {
    match directory.trim_matches('/') {
        "" => String::new(),
        directory => format!("{directory}/"),
    }
}

fn to_failure(error: Error) -> Failure {
    match error {
        Error::Invalid(message) => Failure::invalid(message),
        // The cause can name the operator's files and servers, and tenants read this message.
        Error::Vault(error) => {
            tracing::debug!(%error, "cannot read a cluster's vault");
            Failure::provider("the vault is sealed or unreachable; if this persists, contact the operator")
        }
        error => Failure::provider(error.to_string()),
    }
}

impl ClusterVault {
    pub(super) fn new(spec: &VaultSpec, references: References<'_>, vaults: &ClusterVaults) -> Result<Self, Failure> {
        if spec.auth.is_some() || !spec.namespace.is_empty() {
            return Err(Failure::invalid("the cluster's vault has no auth or namespace; remove these fields"));
        }
        let directory = spec.path.trim_matches('/');
        if !directory.is_empty() {
            validate_path(directory).map_err(to_failure)?;
        }
        Ok(Self {
            vaults: vaults.clone(),
            cluster: references.client.cluster_name().clone(),
            directory: directory.to_owned(),
            allowed_prefix: directory_prefix(references.store_namespace),
        })
    }
}

#[async_trait]
impl Provider for ClusterVault {
    async fn check(&mut self) -> Result<(), Failure> {
        self.list("").await.map(drop)
    }

    async fn read(&mut self, key: &str, version: Option<u64>) -> Result<Option<RemoteSecret>, Failure> {
        // The vault rejects `..`, so the path cannot leave the prefix.
        let path = full_path(&self.directory, key);
        if !path.starts_with(&self.allowed_prefix) {
            return Err(Failure::invalid(format!(
                "a SecretStore reads only the paths below {:?} in the cluster's vault; use a ClusterSecretStore for {path:?}",
                self.allowed_prefix
            )));
        }
        let secret = self.vaults.get(&self.cluster, &path, version).await.map_err(to_failure)?;
        Ok(secret.map(|secret| {
            let fields = secret.data.into_iter().map(|(name, value)| (name, Field::Bytes(value.expose().to_vec())));
            RemoteSecret { fields: fields.collect(), ..RemoteSecret::default() }
        }))
    }

    async fn list(&mut self, directory: &str) -> Result<Vec<String>, Failure> {
        let root = directory_prefix(&self.directory);
        let prefix = format!("{root}{}", directory_prefix(directory));
        let paths = self.vaults.list(&self.cluster, &prefix).await.map_err(to_failure)?;
        let allowed = paths.iter().filter(|path| path.starts_with(&self.allowed_prefix));
        Ok(allowed.filter_map(|path| path.strip_prefix(&root)).map(str::to_owned).collect())
    }
}
