//! Stores the [`Pause`] of each account whose PDS rejects its calls.

use crate::{Driver, Repository, Result, Role};
use atproto::Did;
use jiff::Timestamp;
use market_protocol::pause::{CallKind, Pause};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The current and recent pauses. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pauses(Arc<Mutex<BTreeMap<Did, Pause>>>);

impl Pauses {
    pub(crate) fn check(&self, account: &Did, kind: CallKind) -> Result<()> {
        self.0.lock().get(account).map_or(Ok(()), |pause| pause.check(kind, Timestamp::now()))
    }

    /// Starts a pause if the result of a call asks for one, and then returns its error, which has the retry time.
    pub(crate) fn observe<T>(&self, account: &Did, kind: CallKind, result: Result<T>) -> Result<T> {
        let (mut pauses, now) = (self.0.lock(), Timestamp::now());
        pauses.retain(|_, pause| !pause.is_obsolete(now));
        let Err(error) = &result else { return result };
        let Some(pause) = Pause::after(pauses.get(account), kind, error, now) else { return result };
        let paused = pause.check(kind, now);
        pauses.insert(account.clone(), pause);
        paused.and(result)
    }
}

impl<R: Role> Driver<R> {
    /// Returns write access to an account's records. A rate limit that one caller meets pauses the others too.
    pub async fn repository(&self, account: &Did) -> Result<Repository> {
        let repository = self.role().repository(account).await?;
        // The clones of a bidder's repository already share their pauses, also with its heartbeats.
        Ok(if self.role().single_account().is_some() { repository } else { repository.with_pauses(self.pauses()) })
    }
}
