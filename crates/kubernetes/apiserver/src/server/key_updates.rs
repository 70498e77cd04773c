//! Notifies the embedding program when a key rotation affects the credentials that it has handed out.

use crate::auth::authentication::certificate;
use crate::pki::{self, ServerKeys};
use crate::request::ROOT_CLUSTER;
use crate::storage::{Storage, keys};
use futures_util::StreamExt as _;
use std::sync::Arc;
use std::time::Duration;
use store::{KeyRange, WatchItem};
use tokio::sync::watch;

/// The delay before a failed watch is reported as a possible change.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Observes the serving CA, and the client CA of the operator's cluster `root`. Clones share the same state.
#[derive(Clone)]
pub struct KeyUpdates {
    pub(super) storage: Storage,
    pub(super) keys: Arc<ServerKeys>,
}

impl std::fmt::Debug for KeyUpdates {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyUpdates").finish_non_exhaustive()
    }
}

impl KeyUpdates {
    /// Subscribes to the CA certificates that clients must trust, as PEM.
    pub fn ca_bundle(&self) -> watch::Receiver<String> {
        self.keys.subscribe()
    }

    /// Whether a PEM client certificate for `root` was issued by a CA that has since been replaced. Returns `false` if
    /// the store fails.
    pub async fn is_superseded(&self, certificate_pem: &str) -> bool {
        let Ok(Some(root)) = self.storage.logical_cluster(ROOT_CLUSTER).await else { return false };
        let (der, now) = (pki::from_pem(certificate_pem).unwrap_or_default(), jiff::Timestamp::now().as_second());
        certificate::verify(&der, &root.authority.certificate(), now).is_none()
    }

    /// Returns a future that completes when either CA may have changed after this call.
    pub fn next_change(&self) -> impl Future<Output = ()> + Send + use<> {
        let (mut bundle, store) = (self.ca_bundle(), Arc::clone(self.storage.store()));
        let revision = store.revision();
        let root_changed = async move {
            if let Ok(mut items) = store.watch(&KeyRange::key(keys::logical_cluster(ROOT_CLUSTER)), revision).await {
                while let Some(Ok(item)) = items.next().await {
                    if matches!(item, WatchItem::Changes { .. }) {
                        return;
                    }
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        };
        async move {
            tokio::select! {
                Ok(()) = bundle.changed() => {}
                () = root_changed => {}
            }
        }
    }
}
