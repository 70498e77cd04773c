//! Serves the forks, exports, imports and restores of the gateway's accounts. The gateway has checked that the caller
//! owns the source of a fork or an export.

use super::restore::{Requester, Restore, Selection};
use super::{Destination, Transfers};
use api::Cluster;
use async_trait::async_trait;
use backup::stream::StreamReader;
use gateway::{
    Account, Archive, ClusterBackup, CopyOptions, ErrorKind, RestoreRequest, RestoredCluster, Result, SpecFilter,
};
use jiff::Timestamp;

#[async_trait]
impl gateway::Transfers for Transfers {
    async fn fork(&self, source: &Cluster, name: &str, options: CopyOptions) -> Result<Cluster> {
        Ok(Transfers::fork(self, source, name, options).await?)
    }

    async fn export(&self, cluster: &Cluster) -> Result<Archive> {
        Ok(Transfers::export(self, cluster).await?)
    }

    async fn import(
        &self,
        account: &Account,
        name: &str,
        options: CopyOptions,
        filter: SpecFilter,
        archive: Archive,
    ) -> Result<Cluster> {
        let input = StreamReader::new(archive);
        let destination = Destination { workspace: self.account_id(account).await?, name: name.to_owned(), options };
        Ok(Transfers::import(self, destination, filter, input).await?)
    }

    fn has_backups(&self) -> bool {
        self.repository.is_some()
    }

    async fn list_backups(&self, account: &Account, cluster: Option<&str>) -> Result<Vec<ClusterBackup>> {
        let workspace = self.account_id(account).await?;
        Ok(self.cluster_backups(Requester::Owner, Selection { workspace: Some(&workspace), name: cluster }).await?)
    }

    async fn list_deleted(&self, account: &Account, cluster: Option<&str>) -> Result<Vec<ClusterBackup>> {
        let workspace = self.account_id(account).await?;
        Ok(Transfers::list_deleted(self, Selection { workspace: Some(&workspace), name: cluster }).await?)
    }

    async fn purge_deleted(&self, account: &Account, cluster: &str, backup: Option<&str>) -> Result<Vec<String>> {
        Ok(Transfers::purge_deleted(self, &self.account_id(account).await?, cluster, backup).await?)
    }

    async fn revoke_in_deleted(&self, account: &Account, author: Option<&str>, cluster: Option<&str>) -> Result<()> {
        Ok(Transfers::revoke_in_deleted(self, &self.account_id(account).await?, author, cluster).await?)
    }

    async fn find_moment(&self, account: &Account, cluster: &str, time: Timestamp) -> Result<ClusterBackup> {
        Ok(self.cluster_at(Requester::Owner, &self.account_id(account).await?, cluster, time).await?)
    }

    async fn restore(&self, account: &Account, request: RestoreRequest, filter: SpecFilter) -> Result<Cluster> {
        Ok(Transfers::restore(self, self.owner_restore(account, request, filter).await?).await?)
    }

    async fn restore_in_place(
        &self,
        account: &Account,
        request: RestoreRequest,
        filter: SpecFilter,
    ) -> Result<RestoredCluster> {
        Ok(Transfers::restore_in_place(self, self.owner_restore(account, request, filter).await?).await?)
    }
}

impl Transfers {
    async fn owner_restore(&self, account: &Account, request: RestoreRequest, filter: SpecFilter) -> Result<Restore> {
        let workspace = self.account_id(account).await?;
        let source_workspace = workspace.clone();
        Ok(Restore { requester: Requester::Owner, source_workspace, workspace, request, filter })
    }

    async fn account_id(&self, account: &Account) -> Result<String> {
        let id = self.accounts.get(account.did.as_str()).await?.and_then(|workspace| workspace.spec.cluster);
        id.ok_or_else(|| ErrorKind::Forbidden.with("this account was deleted"))
    }
}
