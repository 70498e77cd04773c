//! Reads secrets from the vault that a store names.

mod cluster;
mod http;
mod login;
mod references;
mod remote;

pub(crate) use cluster::full_path;
pub(crate) use references::References;

use crate::Options;
use crate::failure::Failure;
use crate::store_spec::VaultSpec;
use async_trait::async_trait;
use serde_json::Value;
use std::collections::BTreeMap;
use vault::clusters::ClusterVaults;

/// One version of a secret. It does not implement `Debug`, so that it cannot be logged.
#[derive(Default)]
pub(crate) struct RemoteSecret {
    pub(crate) fields: BTreeMap<String, Field>,
    /// The custom metadata of a KV version 2 engine.
    pub(crate) tags: BTreeMap<String, String>,
}

pub(crate) enum Field {
    /// A value of the cluster's vault, which may be binary.
    Bytes(Vec<u8>),
    Json(Value),
}

/// A session with a vault, which lasts for one refresh.
#[async_trait]
pub(crate) trait Provider: Send {
    /// Checks that the vault is available and accepts the credentials.
    async fn check(&mut self) -> Result<(), Failure>;

    /// Reads a version of a secret, or the newest. Returns `None` only if the vault confirms that it does not exist,
    /// because the caller may then delete data.
    async fn read(&mut self, key: &str, version: Option<u64>) -> Result<Option<RemoteSecret>, Failure>;

    /// Returns the keys of the secrets below a directory, at any depth.
    async fn list(&mut self, directory: &str) -> Result<Vec<String>, Failure>;

    /// Ends the session.
    async fn close(&mut self) {}
}

/// Tells whether the server may connect to an outside vault for a cluster.
#[async_trait]
pub trait OutboundSetting: Send + Sync + 'static {
    /// Whether a logical cluster blocks outbound connections.
    async fn is_blocked(&self, cluster: &str) -> Result<bool, runtime::BoxError>;
}

/// Starts a session with the vault of a store, and logs in if necessary.
pub(crate) async fn connect(
    spec: &VaultSpec,
    references: References<'_>,
    vaults: &ClusterVaults,
    outbound: &dyn OutboundSetting,
    options: &Options,
) -> Result<Box<dyn Provider>, Failure> {
    if spec.is_cluster_vault() {
        return Ok(Box::new(cluster::ClusterVault::new(spec, references, vaults)?));
    }
    let is_blocked = outbound.is_blocked(references.client.cluster_name()).await;
    if is_blocked.map_err(|error| Failure::transient(runtime::error_chain(&*error)))? {
        let server = http::parse_server(&spec.server)?.origin().ascii_serialization();
        return Err(Failure::provider(api::outbound::blocked_message("NAME", &server)));
    }
    Ok(Box::new(remote::RemoteVault::connect(spec, references, options).await?))
}
