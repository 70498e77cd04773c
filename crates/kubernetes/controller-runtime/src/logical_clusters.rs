//! Operations on logical clusters that the lifecycle controllers need and the Kubernetes API does not offer.
//!
//! A logical cluster is one of the many isolated Kubernetes clusters that a single API server hosts. Each has its own
//! objects and its own client CA. The lifecycle controllers are those that create and delete clusters and their nodes.

use async_trait::async_trait;

/// A client certificate and its key, PEM. `Debug` hides the key.
#[derive(Clone)]
pub struct ClientCredential {
    /// Certificate chain, PEM.
    pub certificate: String,
    /// Private key, PKCS #8 PEM.
    pub key: String,
}

impl std::fmt::Debug for ClientCredential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientCredential").field("certificate", &self.certificate).finish_non_exhaustive()
    }
}

/// Why an operation on a logical cluster failed.
#[derive(Debug, thiserror::Error)]
pub enum LogicalClusterError {
    /// No such logical cluster.
    #[error("logical cluster {0:?} does not exist")]
    NotFound(String),
    /// Any other failure. The caller retries.
    #[error("logical cluster {cluster:?}: {reason}")]
    Failed {
        /// The logical cluster.
        cluster: String,
        /// The cause.
        reason: String,
    },
}

/// Administration of logical clusters. Implemented by the API server that stores them.
#[async_trait]
pub trait LogicalClusters: Send + Sync + 'static {
    /// Whether the logical cluster exists and serves requests.
    async fn ready(&self, cluster: &str) -> Result<bool, LogicalClusterError>;

    /// Marks the cluster so that further requests are rejected, then deletes its objects, its CA and its record.
    /// Succeeds if the cluster does not exist.
    async fn purge(&self, cluster: &str) -> Result<(), LogicalClusterError>;

    /// Issues a short-lived client certificate signed by the cluster's CA.
    async fn issue_credential(
        &self,
        cluster: &str,
        user: &str,
        groups: &[String],
        lifetime: std::time::Duration,
    ) -> Result<ClientCredential, LogicalClusterError>;

    /// Issues a single-use token with which `node` can join the cluster.
    async fn issue_join_token(
        &self,
        cluster: &str,
        node: &str,
        lifetime: std::time::Duration,
    ) -> Result<String, LogicalClusterError>;

    /// The serving certificate authority, PEM.
    fn certificate_authority(&self) -> String;
}
