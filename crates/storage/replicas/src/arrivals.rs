//! Watches the leases between the coordinator's rounds.
//!
//! The watch only saves time. Every decision follows from a round's own read, so rounds continue if the watch fails.

use crate::keys;
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use store::{KeyRange, Revision, Store, WatchItem};
use tokio::sync::Notify;
use tokio::time::Instant;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The newest revision of each key of the leases, and the time at which the watch delivered it.
#[derive(Default)]
pub(crate) struct Arrivals(Mutex<BTreeMap<Bytes, (Revision, Instant)>>);

impl Arrivals {
    /// The time at which the watch delivered a version of `key`. The commit has preceded it.
    pub(crate) fn time_of(&self, key: &Bytes, revision: Revision) -> Option<Instant> {
        let (delivered, time) = *self.0.lock().get(key)?;
        (delivered == revision).then_some(time)
    }

    /// Records arrivals, and notifies `table_changed` of each change to the table. It never returns.
    pub(crate) async fn follow(&self, store: &dyn Store, table_changed: &Notify) {
        loop {
            if let Err(error) = self.follow_once(store, table_changed).await {
                tracing::debug!(%error, "cannot watch the leases; retrying");
            }
            self.0.lock().clear();
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn follow_once(&self, store: &dyn Store, table_changed: &Notify) -> Result<(), store::Error> {
        let mut watch = store.watch(&KeyRange::prefix(keys::LEASES_PREFIX), store.revision()).await?;
        while let Some(item) = watch.try_next().await? {
            let WatchItem::Changes { revision, changes } = item else { continue };
            for change in changes {
                if *change.key() == keys::TABLE {
                    table_changed.notify_one();
                } else if change.entry().is_some() {
                    self.0.lock().insert(change.key().clone(), (revision, Instant::now()));
                } else {
                    self.0.lock().remove(change.key());
                }
            }
        }
        Ok(())
    }
}
