//! Records which share links and header secrets of a deleted cluster were revoked after its deletion.

use super::{KEY_PREFIX, KeptClusters, owner_of, vault_error};
use crate::Transfers;
use crate::restore::Selection;
use api::access::Credential;
use apimachinery::status::ApiError;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use stored_files::deleted::{DeletedFiles, ID_PREFIX};
use vault::Expected;

/// Beyond this number of authors, the record revokes all credentials instead of growing.
const MAX_AUTHORS: usize = 128;

/// The revocations that have reached one deleted cluster.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Revocations {
    all: bool,
    authors: BTreeSet<String>,
}

impl Revocations {
    /// Revokes the credentials of `author` or, for `None`, all of them.
    pub(crate) fn add(&mut self, author: Option<&str>) {
        self.authors.extend(author.map(str::to_owned));
        if author.is_none() || self.authors.len() > MAX_AUTHORS {
            *self = Self { all: true, authors: BTreeSet::new() };
        }
    }

    pub(crate) fn covers(&self, credential: &Credential) -> bool {
        self.all || credential.created_by.as_ref().is_some_and(|author| self.authors.contains(author))
    }
}

pub(super) fn path(files: &DeletedFiles) -> String {
    format!("{KEY_PREFIX}revocations-{}", files.id)
}

impl KeptClusters {
    pub(crate) async fn revocations(&self, files: &DeletedFiles) -> Result<Revocations, ApiError> {
        let Some(stored) = self.vault.get(&path(files)).await.map_err(vault_error)? else {
            return Ok(Revocations::default());
        };
        // A damaged record revokes everything, and blocks neither a restore nor a further revocation.
        Ok(serde_json::from_slice(stored.value.expose()).unwrap_or(Revocations { all: true, authors: BTreeSet::new() }))
    }

    /// Lists the account's deleted clusters by their keys. Those exist also while a cluster is still being written, and
    /// while the disk with the directories is not mounted.
    async fn with_keys(&self, account: &str) -> Result<Vec<DeletedFiles>, ApiError> {
        let paths = self.vault.list(KEY_PREFIX).await.map_err(vault_error)?;
        let ids = paths.iter().filter_map(|path| path.strip_prefix(KEY_PREFIX)).filter(|id| id.starts_with(ID_PREFIX));
        let directories = ids.map(|id| self.directories.files(account, id.to_owned()));
        Ok(directories.filter(|files| owner_of(files.logical_cluster()) == account).collect())
    }
}

impl Transfers {
    /// Implements [`gateway::Transfers::revoke_in_deleted`]. The gateway holds the account's lock.
    pub(crate) async fn revoke_in_deleted(
        &self,
        account: &str,
        author: Option<&str>,
        name: Option<&str>,
    ) -> Result<bool, ApiError> {
        let mut directories = self.kept.with_keys(account).await?;
        for kept in self.kept.list(Selection { workspace: Some(account), name: None }).await? {
            if name.is_some_and(|name| name != kept.record.name) {
                directories.retain(|files| files.id != kept.files.id);
            }
        }
        for files in &directories {
            let mut revocations = self.kept.revocations(files).await?;
            revocations.add(author);
            let json = serde_json::to_vec(&revocations).map_err(ApiError::internal)?;
            self.kept.vault.put(&path(files), &json, Expected::Any).await.map_err(vault_error)?;
        }
        // A restore on any replica stages its cluster before it reads the record.
        let staged = self.registry.staged_clusters().await?;
        Ok(directories.iter().any(|files| staged.iter().any(|cluster| cluster == files.logical_cluster())))
    }
}
