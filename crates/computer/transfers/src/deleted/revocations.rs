//! Records which share links and header secrets of a deleted cluster were revoked after its deletion.

use super::{KEY_PREFIX, KeptClusters, vault_error};
use crate::Transfers;
use crate::restore::Selection;
use api::access::Credential;
use apimachinery::status::ApiError;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use stored_files::deleted::DeletedFiles;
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
}

impl Transfers {
    /// Implements [`gateway::Transfers::revoke_in_deleted`]. The gateway holds the account's lock.
    pub(crate) async fn revoke_in_deleted(
        &self,
        account: &str,
        author: Option<&str>,
        name: Option<&str>,
    ) -> Result<(), ApiError> {
        // The directories include those of the clusters that are still being written.
        let mut directories = self.kept.directories_of(Some(account)).await?;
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
        // A restore may have read the earlier record. The proxy refuses a former member's credentials in any case.
        let staged = self.staging.names();
        let is_returning = |files: &DeletedFiles| staged.iter().any(|cluster| cluster == files.logical_cluster());
        if author.is_none() && directories.iter().any(is_returning) {
            return Err(ApiError::new(409, "Conflict", "a deleted cluster is being restored; try again"));
        }
        Ok(())
    }
}
