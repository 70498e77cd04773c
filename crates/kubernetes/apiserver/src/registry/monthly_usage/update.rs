//! One atomic change of an account's usage records.

use crate::registry::{Registry, Transaction};
use crate::storage::store_error;
use crate::storage::tenancy::{Account, Key, decode};
use api::account::{DID_ANNOTATION, HANDLE_ANNOTATION, Month, MonthlyUsage, ROOT};
use apimachinery::status::ApiError;
use jiff::Timestamp;
use runtime::KeyedGuard;
use store::{Commit, Condition, Entry, Op, Txn};

/// A period is recorded in at most this many months, so that a wrong clock cannot make its transaction too large.
const MAX_MONTHS_PER_PERIOD: usize = 36;

/// To avoid deadlocks, an update locks the key of an open period first, and then the months from the newest one.
pub(super) struct Update<'a> {
    registry: &'a Registry,
    account: &'a str,
    /// `None` if the account has been deleted, and for the operator account.
    owner: Option<Account>,
    /// The end of the periods that this update adds.
    pub(super) now: Timestamp,
    txn: Txn,
    locks: Vec<KeyedGuard<Vec<u8>>>,
}

impl<'a> Update<'a> {
    pub(super) async fn new(registry: &'a Registry, account: &'a str) -> Result<Self, ApiError> {
        let now = Timestamp::now();
        let owner = registry.storage().tenancy_record(Key::Account { account }).await?;
        Ok(Self { registry, account, owner, now, txn: Txn::default(), locks: Vec::new() })
    }

    /// Returns whether the account exists, and makes the update conflict with its removal.
    pub(super) fn require_account(&mut self) -> bool {
        if self.account == ROOT {
            return true;
        }
        self.txn.conditions.push((Key::Account { account: self.account }.bytes(), Condition::Present));
        self.owner.is_some()
    }

    /// Like [`Transaction::lock_key`].
    pub(super) async fn lock(&mut self, key: Key<'_>) -> Result<Option<Entry>, ApiError> {
        self.locks.push(self.registry.0.key_locks.lock(key.bytes().to_vec()).await);
        let entry = self.registry.storage().tenancy_entry(key).await?;
        let condition = entry.as_ref().map_or(Condition::Absent, |entry| Condition::ModifiedAt(entry.modified));
        self.txn.conditions.push((key.bytes(), condition));
        Ok(entry)
    }

    pub(super) fn push(&mut self, op: Op) {
        self.txn.ops.push(op);
    }

    /// Calls `add` for each month of the period from `since` until now, with the milliseconds that are in that month.
    pub(super) async fn add_period(
        &mut self,
        since: Timestamp,
        add: impl Fn(&mut MonthlyUsage, u64) + Sync,
    ) -> Result<(), ApiError> {
        let period = since.as_millisecond()..self.now.as_millisecond();
        let mut month = Month::of(self.now);
        for _ in 0..MAX_MONTHS_PER_PERIOD {
            let millis = month.millis_of(&period);
            if millis > 0 {
                self.change_month(month, |usage| add(usage, millis)).await?;
            }
            month = month.previous();
        }
        Ok(())
    }

    /// An update can change each month only once.
    pub(super) async fn change_month(
        &mut self,
        month: Month,
        change: impl FnOnce(&mut MonthlyUsage),
    ) -> Result<(), ApiError> {
        let key = Key::Usage { month, account: self.account };
        let entry = self.lock(key).await?;
        // A corrupt record must not keep a node from being released. The report fails until it is repaired.
        let Ok(stored) = entry.as_ref().map(decode::<MonthlyUsage>).transpose() else { return Ok(()) };
        let mut usage = stored.unwrap_or_default();
        change(&mut usage);
        if !is_empty(&usage) {
            set_owner(&mut usage, self.account, self.owner.as_ref());
            self.push(key.put(&usage)?);
        }
        Ok(())
    }

    /// Makes the update a part of the write of an object.
    pub(super) fn add_to(self, transaction: &mut Transaction<'_>) {
        transaction.include(self.txn, self.locks);
    }

    /// Commits the update by itself. Returns false if it has conflicted, and nothing was written.
    pub(super) async fn commit(self) -> Result<bool, ApiError> {
        let commit = self.registry.storage().store().commit(self.txn).await.map_err(store_error)?;
        Ok(matches!(commit, Commit::Done { .. }))
    }
}

pub(super) fn is_empty(usage: &MonthlyUsage) -> bool {
    usage.nodes.is_empty() && usage.clusters.is_empty()
}

pub(super) fn set_owner(usage: &mut MonthlyUsage, account: &str, record: Option<&Account>) {
    account.clone_into(&mut usage.account);
    if let Some(record) = record {
        usage.did = record.annotations.get(DID_ANNOTATION).cloned();
        usage.handle = record.annotations.get(HANDLE_ANNOTATION).cloned();
    }
}
