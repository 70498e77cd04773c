//! Gives the controllers of ExternalSecrets the outbound setting of each cluster.

use apiserver::registry::Registry;
use async_trait::async_trait;
use runtime::BoxError;

pub(crate) struct StoredSetting(pub(crate) Registry);

#[async_trait]
impl external_secrets::OutboundSetting for StoredSetting {
    async fn is_blocked(&self, cluster: &str) -> Result<bool, BoxError> {
        Ok(self.0.logical_cluster(cluster).await?.is_none_or(|record| record.blocks_outbound))
    }
}
