//! Deletes offers and answers. Those that a crash or a failed deletion has left are found by their age.

use crate::contracts::account_of;
use crate::{Contracts, Network, Repository, Result, scopes};
use atproto::Did;
use jiff::Timestamp;
use market_protocol::webrtc::{self, Offer, SIGNAL_LIFETIME};
use market_protocol::{Record, RecordType, RecordUri};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::Duration;
use tokio::time::sleep;

/// Exceeds the number of connections that one account can be opening.
const MAX_DELETIONS: usize = 100;
const DELAY_PER_ACCOUNT: Duration = Duration::from_millis(500);

/// Deletes an offer or an answer. After a failure, a later sweep finds it.
pub(super) async fn delete_signal(repository: &Repository, uri: &RecordUri) {
    if let Err(error) = repository.delete(uri).await {
        tracing::info!(%uri, %error, "cannot delete a WebRTC signalling record");
    }
}

impl Network {
    /// Lists the expired records in the account's collection of offers or answers, if its session may delete them.
    /// Newer ones may belong to another process.
    pub(crate) async fn expired_signals(&self, repository: &Repository, collection: &str) -> Result<Vec<RecordUri>> {
        let mut expired = Vec::new();
        if !repository.has_scopes(&scopes::join(&[collection], &[])).await? {
            return Ok(expired);
        }
        let collect = |record: Record| {
            if record.uri.collection == collection && webrtc::is_expired(&record, Timestamp::now()) {
                expired.push(record.uri);
            }
            if expired.len() < MAX_DELETIONS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        self.scan(repository.did(), collection, collect).await?;
        Ok(expired)
    }

    pub(super) async fn sweep_offers(&self, repository: &Repository) {
        // Concurrent sweeps would each pay for the same deletions.
        let sweeps = &self.webrtc.dialer.sweeps;
        let Some(_sweep) = sweeps.try_acquire(repository.did().clone(), |counts| counts.of_key == 0) else { return };
        match self.expired_signals(repository, Offer::NSID).await {
            Ok(expired) => {
                for uri in &expired {
                    delete_signal(repository, uri).await;
                }
            }
            Err(error) => tracing::info!(account = %repository.did(), %error, "cannot list the WebRTC offers"),
        }
    }
}

impl Contracts {
    /// Deletes the offers that the previous process, or the previous owner of a shard, has left. It never returns.
    pub(crate) async fn sweep_inherited_offers(self) {
        let mut accounts = BTreeSet::<Did>::new();
        loop {
            let shards_changed = self.shards_changed();
            accounts.extend(self.list().iter().filter_map(|object| account_of(&object.state).cloned()));
            let sweep = async {
                sleep(SIGNAL_LIFETIME.unsigned_abs()).await;
                while let Some(account) = accounts.first().cloned() {
                    sleep(DELAY_PER_ACCOUNT).await;
                    if let Ok(repository) = self.repository(&account).await {
                        self.network().sweep_offers(&repository).await;
                    }
                    accounts.remove(&account);
                }
                std::future::pending::<()>().await;
            };
            tokio::select! {
                () = sweep => {}
                () = shards_changed => {}
            }
        }
    }
}
