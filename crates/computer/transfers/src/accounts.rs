//! Serves the forks, exports, imports and restores of the gateway's accounts. The gateway has checked that the caller
//! owns the source of a fork or an export.

use super::restore::{Requester, Restore, Selection};
use super::{Destination, Transfers};
use api::Cluster;
use async_trait::async_trait;
use backup::stream::StreamReader;
use gateway::{
    Account, Archive, BackupScope, ClusterBackup, CopyOptions, ErrorKind, RestoreRequest, RestoredCluster, Result,
    SpecFilter,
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

    async fn list_backups(&self, scope: BackupScope<'_>, cluster: Option<&str>) -> Result<Vec<ClusterBackup>> {
        let workspace = self.source_workspace(scope).await?;
        Ok(self.cluster_backups(requester(scope), Selection { workspace: Some(&workspace), name: cluster }).await?)
    }

    async fn list_all_backups(&self, cluster: Option<&str>, only_deleted: bool) -> Result<Vec<ClusterBackup>> {
        let selection = Selection { workspace: None, name: cluster };
        if only_deleted {
            return Ok(Transfers::list_deleted(self, selection).await?);
        }
        Ok(self.cluster_backups(Requester::Operator, selection).await?)
    }

    async fn list_deleted(&self, account: &Account, cluster: Option<&str>) -> Result<Vec<ClusterBackup>> {
        // An empty list would mean that they were purged, and the gateway would forget their members.
        self.inventory.require_mounted().await.map_err(|error| crate::api_error(error.into()))?;
        let workspace = self.account_id(account).await?;
        Ok(Transfers::list_deleted(self, Selection { workspace: Some(&workspace), name: cluster }).await?)
    }

    async fn obstacle_to_keeping(&self, cluster: &Cluster) -> Result<Option<String>> {
        Ok(Transfers::obstacle_to_keeping(self, cluster).await?)
    }

    async fn purge_deleted(&self, account: &Account, cluster: &str, backup: Option<&str>) -> Result<Vec<String>> {
        Ok(Transfers::purge_deleted(self, &self.account_id(account).await?, cluster, backup).await?)
    }

    async fn revoke_in_deleted(&self, account: &Account, author: Option<&str>, cluster: Option<&str>) -> Result<bool> {
        Ok(Transfers::revoke_in_deleted(self, &self.account_id(account).await?, author, cluster).await?)
    }

    async fn find_moment(&self, scope: BackupScope<'_>, cluster: &str, time: Timestamp) -> Result<ClusterBackup> {
        Ok(self.cluster_at(requester(scope), &self.source_workspace(scope).await?, cluster, time).await?)
    }

    async fn restore(&self, scope: BackupScope<'_>, request: RestoreRequest, filter: SpecFilter) -> Result<Cluster> {
        Ok(Transfers::restore(self, self.plan_restore(scope, request, filter).await?).await?)
    }

    async fn restore_in_place(
        &self,
        scope: BackupScope<'_>,
        request: RestoreRequest,
        filter: SpecFilter,
    ) -> Result<RestoredCluster> {
        Ok(Transfers::restore_in_place(self, self.plan_restore(scope, request, filter).await?).await?)
    }
}

fn requester(scope: BackupScope<'_>) -> Requester {
    if scope.is_for_operator { Requester::Operator } else { Requester::Owner }
}

impl Transfers {
    async fn plan_restore(
        &self,
        scope: BackupScope<'_>,
        request: RestoreRequest,
        filter: SpecFilter,
    ) -> Result<Restore> {
        let workspace = self.account_id(scope.account).await?;
        let source_workspace = self.source_workspace(scope).await?;
        Ok(Restore { requester: requester(scope), source_workspace, workspace, request, filter })
    }

    async fn source_workspace(&self, scope: BackupScope<'_>) -> Result<String> {
        match scope.source_workspace {
            Some(workspace) => Ok(workspace.to_owned()),
            None => self.account_id(scope.account).await,
        }
    }

    async fn account_id(&self, account: &Account) -> Result<String> {
        let id = self.accounts.id(account.did.as_str()).await?;
        id.ok_or_else(|| ErrorKind::Forbidden.with("this account was deleted"))
    }
}
