//! Serves the forks, exports and imports of the gateway's accounts. The gateway has checked that the caller owns the
//! source.

use super::{Destination, Transfers};
use api::Cluster;
use async_trait::async_trait;
use backup::stream::StreamReader;
use gateway::{Account, Archive, ErrorKind, Result, SpecFilter};

#[async_trait]
impl gateway::Transfers for Transfers {
    async fn fork(&self, source: &Cluster, name: &str, stopped: bool) -> Result<Cluster> {
        Ok(Transfers::fork(self, source, name, stopped).await?)
    }

    async fn export(&self, cluster: &Cluster) -> Result<Archive> {
        Ok(Transfers::export(self, cluster).await?)
    }

    async fn import(
        &self,
        account: &Account,
        name: &str,
        stopped: bool,
        filter: SpecFilter,
        archive: Archive,
    ) -> Result<Cluster> {
        let input = StreamReader::new(archive);
        let workspace = self.accounts.get(account.did.as_str()).await?.and_then(|workspace| workspace.spec.cluster);
        let workspace = workspace.ok_or_else(|| ErrorKind::Forbidden.with("this account was deleted"))?;
        let destination = Destination { workspace, name: name.to_owned(), stopped };
        Ok(Transfers::import(self, destination, filter, input).await?)
    }
}
