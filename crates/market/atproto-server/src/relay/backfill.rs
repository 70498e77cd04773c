//! Schedules the accounts of one host whose state the relay reads directly, because it has missed their events.

use crate::error::Result;
use atproto::Did;
use atproto::xrpc::{self, Call};
use serde::Deserialize;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// The number of accounts that are read from the host's list. Others are found by their next commit.
const MAX_LISTED_ACCOUNTS: usize = 1000;
/// After this many steps, each one waits for [`STEP_INTERVAL`]. A gateway on the same address shares the PDS's rate limit.
const UNPACED_STEPS: usize = 100;
const STEP_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_secs(10);
const MAX_ATTEMPTS: u32 = 10;
/// A failed step is dropped if the queue has this length.
const MAX_RETRY_QUEUE_LENGTH: usize = 4096;

#[derive(Clone, PartialEq)]
pub(super) enum Step {
    ListAccounts,
    ReadAccount(Did),
}

pub(super) struct Backfill {
    /// The steps, with their numbers of failed attempts.
    queue: VecDeque<(Step, u32)>,
    next_step_at: Instant,
    step_count: usize,
}

impl Backfill {
    pub(super) fn new() -> Self {
        Self { queue: VecDeque::new(), next_step_at: Instant::now(), step_count: 0 }
    }

    pub(super) fn restart(&mut self) {
        self.queue = [(Step::ListAccounts, 0)].into();
    }

    pub(super) fn is_finished(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn extend(&mut self, accounts: impl IntoIterator<Item = Did>) {
        self.queue.extend(accounts.into_iter().map(|did| (Step::ReadAccount(did), 0)));
    }

    /// Schedules a step that has failed `failures` times.
    pub(super) fn retry(&mut self, step: Step, failures: u32) {
        let is_queued = self.queue.iter().any(|(queued, _)| *queued == step);
        if !is_queued && failures < MAX_ATTEMPTS && self.queue.len() < MAX_RETRY_QUEUE_LENGTH {
            self.queue.push_back((step, failures));
            self.next_step_at = Instant::now() + RETRY_DELAY * failures;
        }
    }

    /// Waits until a step is due, and returns it with its number of failures. Cancel safe.
    pub(super) async fn next(&mut self) -> (Step, u32) {
        tokio::time::sleep_until(self.next_step_at).await;
        let Some(entry) = self.queue.pop_front() else { return std::future::pending().await };
        self.step_count += 1;
        if self.step_count >= UNPACED_STEPS {
            self.next_step_at = Instant::now() + STEP_INTERVAL;
        }
        entry
    }
}

pub(super) async fn list_accounts(host: &xrpc::Client) -> Result<Vec<Did>> {
    #[derive(Deserialize)]
    struct Listing {
        repos: Vec<crate::web::DidParam>,
    }
    let call = Call::query("com.atproto.sync.listRepos").param("limit", MAX_LISTED_ACCOUNTS);
    let listing: Listing = host.call(&call).await.map_err(super::host_error)?;
    Ok(listing.repos.into_iter().take(MAX_LISTED_ACCOUNTS).map(|repo| repo.did).collect())
}
