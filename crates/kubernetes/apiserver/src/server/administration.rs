//! Administration of logical clusters, for the program that embeds the server.
//!
//! A logical cluster is one of the isolated Kubernetes APIs that this server hosts. Controllers use this handle to
//! delete all of its data (purge), to issue client certificates from its CA, and to issue the single-use join token
//! that a new node exchanges for a certificate.

use crate::auth::authentication::tokens::{self, Claims, JOIN_AUDIENCE};
use crate::auth::authentication::{derived, node_claims};
use crate::auth::authorization::node;
use crate::endpoints::nodes::join_prefix;
use crate::options::Options;
use crate::pki::{self, Binding, Leaf, ServerKeys};
use crate::registry::Registry;
use crate::request::{ClusterScope, RequestContext};
use crate::storage::LogicalClusterRecord;
use async_trait::async_trait;
use controller_runtime::{ClientCredential, LogicalClusterError, LogicalClusters};
use std::sync::Arc;
use std::time::Duration;
use store::{KeyRange, Op, Txn};

/// The server's implementation of [`LogicalClusters`].
#[derive(Clone)]
pub struct Administration {
    registry: Registry,
    keys: Arc<ServerKeys>,
    max_lifetime: Duration,
}

impl std::fmt::Debug for Administration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Administration").finish_non_exhaustive()
    }
}

impl Administration {
    pub(crate) fn new(registry: Registry, keys: Arc<ServerKeys>, options: &Options) -> Self {
        Self { registry, keys, max_lifetime: options.max_credential_lifetime }
    }

    /// Like [`LogicalClusters::issue_credential`], on behalf of the user of `request`. If that user's credential is an
    /// account's workspace certificate or is derived from one, the new credential is revoked with that certificate.
    pub async fn issue_derived_credential(
        &self,
        request: &RequestContext,
        cluster: &str,
        user: &str,
        groups: &[String],
        lifetime: Duration,
    ) -> Result<ClientCredential, LogicalClusterError> {
        let binding = match &request.info.cluster {
            ClusterScope::One(workspace) => derived::binding_for(&request.user, workspace),
            ClusterScope::Every => Binding::default(),
        };
        self.issue_bound(cluster, user, groups, lifetime, &binding).await
    }

    async fn issue_bound(
        &self,
        cluster: &str,
        user: &str,
        groups: &[String],
        lifetime: Duration,
        binding: &Binding,
    ) -> Result<ClientCredential, LogicalClusterError> {
        let cluster_record = self.find_cluster(cluster).await?;
        let leaf = Leaf {
            common_name: user,
            organisations: groups,
            names: &[],
            addresses: &[],
            lifetime: lifetime.min(self.max_lifetime),
        };
        let (certificate, key) =
            cluster_record.authority.issue_bound(&leaf, binding).map_err(|error| cluster_error(cluster, error))?;
        Ok(ClientCredential { certificate: pki::certificate_pem(&certificate), key: pki::key_pem(&key) })
    }

    async fn find_cluster(&self, cluster: &str) -> Result<Arc<LogicalClusterRecord>, LogicalClusterError> {
        let cluster_record =
            self.registry.logical_cluster(cluster).await.map_err(|error| cluster_error(cluster, error))?;
        cluster_record.ok_or_else(|| LogicalClusterError::NotFound(cluster.to_owned()))
    }
}

fn cluster_error(cluster: &str, error: impl std::fmt::Display) -> LogicalClusterError {
    LogicalClusterError::Failed { cluster: cluster.to_owned(), reason: error.to_string() }
}

#[async_trait]
impl LogicalClusters for Administration {
    async fn ready(&self, cluster: &str) -> Result<bool, LogicalClusterError> {
        self.find_cluster(cluster).await.map(|_| true)
    }

    async fn purge(&self, cluster: &str) -> Result<(), LogicalClusterError> {
        self.registry.purge_logical_cluster(cluster).await.map_err(|error| cluster_error(cluster, error))?;
        let range = KeyRange::prefix(join_prefix(cluster));
        let txn = Txn { conditions: Vec::new(), ops: vec![Op::DeleteRange { range }] };
        self.registry.store().commit(txn).await.map_err(|error| cluster_error(cluster, error))?;
        Ok(())
    }

    async fn issue_credential(
        &self,
        cluster: &str,
        user: &str,
        groups: &[String],
        lifetime: Duration,
    ) -> Result<ClientCredential, LogicalClusterError> {
        self.issue_bound(cluster, user, groups, lifetime, &Binding::default()).await
    }

    async fn issue_join_token(
        &self,
        cluster: &str,
        node: &str,
        lifetime: Duration,
    ) -> Result<String, LogicalClusterError> {
        self.find_cluster(cluster).await?;
        let lifetime_seconds = i64::try_from(lifetime.min(self.max_lifetime).as_secs()).unwrap_or(i64::MAX);
        let subject = format!("{}{node}", node::USER_PREFIX);
        let mut claims = Claims::new(cluster, subject, vec![JOIN_AUDIENCE.to_owned()], Some(lifetime_seconds));
        let claim_uid = node_claims::live_uid(self.registry.reader(), cluster, node).await;
        claims.binding.node_claim = claim_uid.map_err(|error| cluster_error(cluster, error))?;
        tokens::sign(&self.keys.signing_key(), &claims).map_err(|error| cluster_error(cluster, error))
    }

    fn certificate_authority(&self) -> String {
        self.keys.certificate_authority()
    }
}
