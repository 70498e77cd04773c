//! Deletes the records of a bidder's lost bids and old contracts, as [`Retention`] decides.

use crate::network::Reads;
use crate::{Bids, Result, restart_on_panic, unavailable};
use atproto::xrpc::Call;
use jiff::Timestamp;
use market_protocol::bidder::Retention;
use market_protocol::outbox::Action;
use market_protocol::{Facts, Record, RecordType, RecordUri, webrtc};
use serde::Deserialize;
use std::time::Duration;
use tokio::time::sleep;

const INITIAL_DELAY: Duration = Duration::from_mins(5);
const RECORDS_PER_PAGE: usize = 100;
/// The listed records that are decided together, and deleted in one commit.
const RECORDS_PER_BATCH: usize = 20;
/// Keeps a sweep below a fifth of the requests that the reference PDS allows an address.
const DELAY_PER_REQUEST: Duration = Duration::from_millis(500);
const BUDGET_RETRY_DELAY: Duration = Duration::from_mins(1);

#[derive(Deserialize)]
struct Page {
    records: Vec<Record>,
    cursor: Option<String>,
}

impl Bids {
    /// Runs [`Self::sweep`] each hour while the driver runs.
    pub fn sweep_periodically(&self) {
        let bids = self.clone();
        self.spawn(async move { restart_on_panic("repository sweep", || bids.clone().sweep_forever()).await });
    }

    async fn sweep_forever(self) {
        sleep(INITIAL_DELAY).await;
        loop {
            match self.sweep().await {
                Ok(records) => tracing::debug!(records, "deleted the bidder's old records"),
                Err(error) => tracing::warn!(%error, "cannot delete the bidder's old records"),
            }
            sleep(Retention::SWEEP_INTERVAL.unsigned_abs()).await;
        }
    }

    /// Deletes the expired records in the bidder's repository, and returns their number.
    ///
    /// It waits for the write budget, so a large backlog takes days.
    pub async fn sweep(&self) -> Result<usize> {
        let mut deleted = 0;
        for collection in Retention::COLLECTIONS {
            deleted += self.sweep_collection(collection).await?;
        }
        let answers = self.network().expired_signals(&self.role().repository, webrtc::Answer::NSID).await?;
        deleted += answers.len();
        self.delete_records(answers).await?;
        Ok(deleted)
    }

    async fn sweep_collection(&self, collection: &str) -> Result<usize> {
        let repository = &self.role().repository;
        let first_page = Call::query("com.atproto.repo.listRecords")
            .param("repo", repository.did())
            .param("collection", collection)
            .param("limit", RECORDS_PER_PAGE);
        let (mut call, mut last_cursor, mut deleted) = (first_page.clone(), None, 0);
        // The delay for the requests of one step precedes the next step.
        let mut delay = Duration::ZERO;
        loop {
            let Page { records, cursor } = Page::deserialize(repository.call(&call).await?).map_err(unavailable)?;
            for batch in records.chunks(RECORDS_PER_BATCH) {
                sleep(delay).await;
                let (expired, reads) = self.find_expired(batch).await;
                deleted += expired.len();
                self.delete_records(expired).await?;
                delay = DELAY_PER_REQUEST * reads;
            }
            match &cursor {
                Some(next) if !records.is_empty() && cursor != last_cursor => {
                    call = first_page.clone().param("cursor", next);
                }
                _ => return Ok(deleted),
            }
            last_cursor = cursor;
            delay += DELAY_PER_REQUEST;
        }
    }

    /// Returns the records to delete, and the number of reads that the decision needed.
    async fn find_expired(&self, records: &[Record]) -> (Vec<RecordUri>, u32) {
        // A bid is stored before its records are written, so every listed record that is in use has its bid here.
        let retention = Retention::new(self.list().iter().map(|object| &object.state), Timestamp::now());
        let decide = |facts: &dyn Facts| -> Vec<RecordUri> {
            records.iter().flat_map(|record| retention.expired(facts, record)).collect()
        };
        let mut reads = Reads::new(self.network());
        let expired = reads.evaluate(decide).await;
        (expired, reads.snapshot.records.len() as u32)
    }

    async fn delete_records(&self, uris: Vec<RecordUri>) -> Result<()> {
        if uris.is_empty() {
            return Ok(());
        }
        let repository = &self.role().repository;
        while !self.admit_deletions(uris.len() as u32) {
            sleep(BUDGET_RETRY_DELAY).await;
        }
        let actions: Vec<_> = uris.iter().cloned().map(Action::DeleteRecord).collect();
        let batch: Vec<_> = actions.iter().collect();
        // A commit can fail because one of its records is already absent.
        if repository.apply_batch(&batch).await.is_err() {
            for uri in &uris {
                repository.delete(uri).await?;
            }
        }
        Ok(())
    }

    fn admit_deletions(&self, records: u32) -> bool {
        let commitments = self.commitments();
        self.role().repository.budget().admit_deletions(records, commitments, Timestamp::now())
    }
}
