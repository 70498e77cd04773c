//! The changes of API objects that a restore leaves to the first start, because it runs no API server.

use super::{list, put};
use anyhow::Result;
use api::access::Credential;
use api::account::ROOT;
use api::{Cluster, Workspace};
use controller_runtime::{Client, Patch};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use store::keys::KeyKind;
use store::{Op, Store, Txn};

/// A change that ends access. Repeating it has no further effect.
#[derive(Serialize, Deserialize)]
pub(super) enum Change {
    AnnotateAccount { name: String, annotations: Value },
    RevokeLink { workspace: String, cluster: String, id: String },
}

fn key_prefix() -> String {
    KeyKind::BackupState.key("ended-access/")
}

impl Change {
    pub(super) async fn record(&self, store: &dyn Store) -> Result<()> {
        let key = format!("{}{}", key_prefix(), atproto::random_token());
        put(store, key.into(), json!(self).to_string().into()).await
    }

    async fn apply(self, client: &Client) -> Result<()> {
        match self {
            Self::AnnotateAccount { name, annotations } => {
                let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
                let root = client.cluster(ROOT);
                if root.get::<Workspace>("", &name).await?.is_some() {
                    root.patch::<Workspace>("", &name, &patch).await?;
                }
            }
            Self::RevokeLink { workspace, cluster, id } => {
                let workspace = client.cluster(workspace.as_str());
                if let Some(cluster) = workspace.get::<Cluster>("", &cluster).await? {
                    let has_id = |credential: &Credential| credential.id == id;
                    deploy::access::revoke_credentials(&workspace, &cluster, &has_id).await?;
                }
            }
        }
        Ok(())
    }
}

/// Applies the recorded changes. It must return before the gateway and the Ingress proxy start.
pub(crate) async fn apply_all(store: &dyn Store, client: &Client) -> Result<()> {
    for entry in list(store, &key_prefix()).await? {
        let change: Change = serde_json::from_slice(&entry.value)?;
        // One object must not keep a restored server from starting.
        if let Err(error) = change.apply(client).await {
            let description = String::from_utf8_lossy(&entry.value);
            tracing::error!(%description, "cannot end access after the restore; the next start tries again: {error:#}");
            continue;
        }
        store.commit(Txn { conditions: Vec::new(), ops: vec![Op::Delete { key: entry.key }] }).await?;
    }
    Ok(())
}
