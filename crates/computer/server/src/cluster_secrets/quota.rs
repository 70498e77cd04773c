//! Counts the vaults of an account's clusters toward its limit on stored bytes.

use api::account::account_of;
use apimachinery::status::ApiError;
use apiserver::registry::Registry;
use async_trait::async_trait;
use vault::clusters::{Allowance, Error, Quota};

/// Lets an account's vaults use what its API objects leave of the limit.
pub(crate) struct AccountQuota(pub(crate) Registry);

#[async_trait]
impl Quota for AccountQuota {
    async fn allowance(&self, cluster: &str) -> Result<Option<Allowance>, Error> {
        let Some(account) = account_of(cluster) else { return Ok(None) };
        let failed = |error: ApiError| Error::Vault(vault::Error::Failed(error.message));
        let report = self.0.account_usage(account).await.map_err(failed)?;
        let clusters = self.0.account_clusters(account).await.map_err(failed)?;
        let max_bytes = report.limits.stored_bytes.saturating_sub(report.usage.stored_bytes);
        Ok(Some(Allowance::new(account.to_owned(), clusters, max_bytes)))
    }
}
