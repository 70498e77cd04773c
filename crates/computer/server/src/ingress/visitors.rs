//! Gives the proxy the key of the visitors' tickets, and connects it to the gateway, which knows the members.

use api::Cluster;
use api::access::tickets::{Key, Visitor};
use async_trait::async_trait;
use runtime::BoxError;
use std::sync::{Arc, OnceLock};
use vault::{Expected, Vault};

const KEY_PATH: &str = vault::KeyKind::VisitorKey.vault_path();

/// Returns the key, which the first visit of a private cluster generates.
pub(crate) async fn visitor_key(vault: &dyn Vault) -> Result<Key, vault::Error> {
    if let Some(stored) = vault.get(KEY_PATH).await? {
        return Ok(Key::new(stored.value.expose()));
    }
    let secret = atproto::random_bytes::<32>();
    match vault.put(KEY_PATH, &secret, Expected::Absent).await {
        Ok(_) => Ok(Key::new(&secret)),
        // Another request or replica may have been faster.
        Err(error) => Ok(Key::new(vault.get(KEY_PATH).await?.ok_or(error)?.value.expose())),
    }
}

pub(crate) struct Visitors {
    vault: Arc<dyn Vault>,
    /// The gateway starts after the proxy.
    gateway: OnceLock<gateway::Admission>,
}

impl std::fmt::Debug for Visitors {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Visitors").finish_non_exhaustive()
    }
}

impl Visitors {
    pub(super) fn new(vault: Arc<dyn Vault>) -> Arc<Self> {
        Arc::new(Self { vault, gateway: OnceLock::new() })
    }

    /// Lets members sign in.
    pub(crate) fn connect(&self, gateway: gateway::Admission) {
        self.gateway.get_or_init(|| gateway);
    }

    fn started_gateway(&self) -> Result<&gateway::Admission, BoxError> {
        self.gateway.get().ok_or_else(|| "the gateway has not started yet".into())
    }
}

#[async_trait]
impl ingress::Visitors for Visitors {
    async fn key(&self) -> Result<Key, BoxError> {
        Ok(visitor_key(&*self.vault).await?)
    }

    fn sign_in_url(&self) -> Option<String> {
        Some(self.gateway.get()?.visitor_sign_in_url())
    }

    async fn check_session(&self, cluster: &Cluster, session: &str) -> Result<Option<Visitor>, BoxError> {
        Ok(self.started_gateway()?.check_visitor(cluster, session).await?)
    }

    async fn check_author(&self, cluster: &Cluster, author: &str) -> Result<bool, BoxError> {
        Ok(self.started_gateway()?.check_author(cluster, author).await?)
    }
}
