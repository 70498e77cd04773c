//! The interface through which the sleep controller learns of the writes that need a cluster's operators.

use api::sleep::OperatorWork;
use async_trait::async_trait;
use controller_runtime::BoxError;

/// The API server's records of [`OperatorWork`].
#[async_trait]
pub trait WorkLog: Send + Sync + 'static {
    /// Returns the latest work of a logical cluster.
    async fn latest(&self, cluster: &str) -> Result<Option<OperatorWork>, BoxError>;

    /// Calls `on_change` with each logical cluster that gets work or an answer, and with `None` if changes may have been
    /// missed. Never returns.
    async fn follow(&self, on_change: &(dyn for<'a> Fn(Option<&'a str>) + Send + Sync));
}
