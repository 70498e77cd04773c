//! Tells the other replicas of a store that a secret has changed.
//!
//! Any replica can serve a write, but only the cluster's owner syncs its ExternalSecrets. The writer overwrites one
//! store key, which all replicas watch. If an announcement is lost, the next periodic refresh picks up the change.

use futures_util::TryStreamExt;
use runtime::{BackoffOptions, BoxError, TaskPolicy, TaskSet};
use serde_json::json;
use std::sync::Arc;
use store::keys::KeyKind;
use store::{Change, KeyRange, Op, Store, Txn, WatchItem};
use vault::clusters::ClusterVaults;

/// The value is the JSON array `[sender, logical cluster, path]`.
const KEY: &str = KeyKind::ChangedSecret.prefix();

/// Sends announcements.
#[derive(Clone)]
pub(crate) struct Announcements {
    store: Arc<dyn Store>,
    /// A random ID by which this process recognizes its own announcements.
    sender: Arc<str>,
}

impl Announcements {
    /// Starts a task that reports the announcements of other replicas to the subscribers of `vaults`.
    pub(crate) fn start(store: Arc<dyn Store>, vaults: ClusterVaults, tasks: &mut TaskSet) -> Self {
        let announcements = Self { store, sender: atproto::random_token().into() };
        let (this, shutdown) = (announcements.clone(), tasks.shutdown().clone());
        tasks.spawn("secret announcements", TaskPolicy::Restart(BackoffOptions::default()), move || {
            let (this, vaults, shutdown) = (this.clone(), vaults.clone(), shutdown.clone());
            async move { shutdown.unless_triggered(this.receive(&vaults)).await.unwrap_or(Ok(())) }
        });
        announcements
    }

    pub(super) async fn send(&self, cluster: &str, path: &str) {
        let value = json!([&*self.sender, cluster, path]).to_string().into();
        let txn = Txn { conditions: Vec::new(), ops: vec![Op::Put { key: KEY.into(), value }] };
        if let Err(error) = self.store.commit(txn).await {
            tracing::warn!(cluster, %error, "cannot tell the other replicas that a secret has changed");
        }
    }

    async fn receive(&self, vaults: &ClusterVaults) -> Result<(), BoxError> {
        let mut watch = self.store.watch(&KeyRange::key(KEY), self.store.revision()).await?;
        while let Some(item) = watch.try_next().await? {
            let WatchItem::Changes { changes, .. } = item else { continue };
            for change in changes {
                if let Change::Put { entry, .. } = change
                    && let Ok([sender, cluster, path]) = serde_json::from_slice::<[String; 3]>(&entry.value)
                    && sender != *self.sender
                {
                    vaults.notify(&cluster, &path);
                }
            }
        }
        Err("the store ended the watch".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use runtime::Shutdown;
    use std::time::Duration;

    #[tokio::test]
    async fn only_the_other_replicas_are_notified() {
        let store: Arc<dyn Store> = Arc::new(store::Memory::default());
        let mut tasks = TaskSet::new(Shutdown::new());
        let [(first, mut first_changes), (second, mut second_changes)] = [(); 2].map(|()| {
            let vaults = ClusterVaults::new(Arc::new(vault::Embedded::new(store.clone())));
            let changes = vaults.subscribe();
            (Announcements::start(store.clone(), vaults, &mut tasks), changes)
        });
        let exchange = async {
            // A watch may start after an announcement, so they are repeated.
            while first_changes.is_empty() || second_changes.is_empty() {
                first.send("a", "from/first").await;
                second.send("b", "from/second").await;
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), exchange).await.unwrap();
        for (changes, expected) in [(&mut first_changes, "b from/second"), (&mut second_changes, "a from/first")] {
            while let Ok(change) = changes.try_recv() {
                assert_eq!(format!("{} {}", change.cluster, change.path), expected);
            }
        }
    }
}
