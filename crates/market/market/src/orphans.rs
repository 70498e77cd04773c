//! Deletes the secrets of contracts that were never stored, because the process crashed in between.

use crate::{Contracts, Location, Result, unavailable};
use std::sync::Arc;
use std::time::Duration;
use vault::{Expected, Vault};

/// Longer than any request takes from storing a secret to storing its contract.
const REQUEST_DURATION: Duration = Duration::from_mins(10);

impl Contracts {
    /// Deletes the vault entries at `PREFIX` + `NAME` and `PREFIX` + `NAME/...` for which no contract `NAME` exists. Call
    /// it before this process makes requests.
    ///
    /// If the contracts are sharded, another process may be about to store one. The entries are then checked and deleted
    /// ten minutes later, in the background.
    pub async fn delete_orphaned_secrets(&self, vault: Arc<dyn Vault>, prefix: &'static str) -> Result<()> {
        let paths = vault.list(prefix).await.map_err(unavailable)?;
        let contracts = self.clone();
        let delete = async move {
            for path in paths {
                let name = path.trim_start_matches(prefix).split('/').next().unwrap_or_default();
                if contracts.locate(name).await? == Location::Nowhere {
                    vault.delete(&path, Expected::Any).await.map_err(unavailable)?;
                }
            }
            Ok(())
        };
        if !self.is_sharded() {
            return delete.await;
        }
        self.spawn(async move {
            tokio::time::sleep(REQUEST_DURATION).await;
            if let Err(error) = delete.await {
                tracing::warn!(%error, "cannot delete the secrets of missing contracts; the next start retries");
            }
        });
        Ok(())
    }
}
