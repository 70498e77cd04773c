//! Selects the accounts to measure. An idle account has no entry here, and is measured once a day.

use api::account::{LimitState, MonthlyResource, ROOT, owning_account};
use api::{Cluster, NodeClaim, Workspace};
use controller_runtime::{Informers, Store};
use jiff::Timestamp;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

const ACCOUNT_INDEX: &str = "usage.account";
const DAY_SECONDS: i64 = 24 * 3600;

/// The work for one account. Each variant includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Check {
    /// Compares the usage with the monthly limits.
    Limits,
    /// Measures the files, and the objects of an active account.
    Storage,
    /// Also reads the objects of an idle account.
    Recount,
}

/// The part that the informers' handlers hold.
#[derive(Default)]
struct Due {
    accounts: Mutex<BTreeMap<String, Check>>,
    changed: Notify,
    /// Whether the operator account has had no node and no deletion since its last measurement.
    is_operator_measured: AtomicBool,
}

impl Due {
    fn add(&self, account: String, check: Check) {
        let mut accounts = self.accounts.lock();
        let due = accounts.entry(account).or_insert(check);
        *due = check.max(*due);
    }

    fn add_now(&self, account: &str, check: Check) {
        self.add(account.to_owned(), check);
        self.changed.notify_one();
    }
}

pub(super) struct Schedule {
    due: Arc<Due>,
    workspaces: Store<Workspace>,
    claims: Store<NodeClaim>,
    /// The Unix time of the last [`Self::add_periodic`].
    last_pass: Mutex<i64>,
}

impl Schedule {
    pub(super) fn new(informers: &Informers) -> Self {
        let due = Arc::<Due>::default();
        let workspaces = informers.of::<Workspace>().store().clone();
        workspaces.add_index(ACCOUNT_INDEX, |workspace| workspace.spec.cluster.iter().cloned().collect());
        let for_workspaces = due.clone();
        workspaces.on_change(move |change| {
            if &*change.key.cluster == ROOT
                && let Some(account) = change.after.as_ref().and_then(|workspace| workspace.spec.cluster.as_deref())
            {
                // After a start or a failover, the last measurement can be older than the last change of the files.
                let check = if change.before.is_none() { Check::Storage } else { Check::Limits };
                for_workspaces.add_now(account, check);
            }
        });
        let for_clusters = due.clone();
        informers.of::<Cluster>().store().on_change(move |change| {
            if change.after.is_some() {
                return;
            }
            match owning_account(&change.key.cluster) {
                Some(account) => for_clusters.add_now(account, Check::Storage),
                None => for_clusters.is_operator_measured.store(false, Ordering::Relaxed),
            }
        });
        let claims = informers.of().store().clone();
        Self { due, workspaces, claims, last_pass: Mutex::new(Timestamp::now().as_second()) }
    }

    /// Waits for a change that must be handled before the next periodic pass.
    pub(super) async fn changed(&self) {
        self.due.changed.notified().await;
    }

    pub(super) fn add(&self, accounts: impl IntoIterator<Item = String>, check: Check) {
        for account in accounts {
            self.due.add(account, check);
        }
    }

    /// Adds the accounts that have nodes, those whose state a new month can end, and those whose daily time has come.
    pub(super) fn add_periodic(&self) {
        for (key, claim) in self.claims.all() {
            if claim.is_suspended() {
                continue;
            }
            match owning_account(&key.cluster) {
                Some(account) => self.due.add(account.to_owned(), Check::Limits),
                None => self.add_operator(),
            }
        }
        let now = Timestamp::now().as_second();
        let elapsed = std::mem::replace(&mut *self.last_pass.lock(), now)..now;
        if has_daily_time_in(ROOT, &elapsed) {
            self.add_operator();
        }
        for workspace in self.workspaces.in_cluster(ROOT) {
            let Some(account) = &workspace.spec.cluster else { continue };
            if has_daily_time_in(account, &elapsed) {
                self.due.add(account.clone(), Check::Recount);
            } else if MonthlyResource::ALL.iter().any(|resource| workspace.limit_state(*resource) != LimitState::Normal)
            {
                self.due.add(account.clone(), Check::Limits);
            }
        }
    }

    pub(super) fn add_operator(&self) {
        self.due.is_operator_measured.store(false, Ordering::Relaxed);
    }

    /// Returns whether the operator account is due, and marks it as measured.
    pub(super) fn take_operator(&self) -> bool {
        !self.due.is_operator_measured.swap(true, Ordering::Relaxed)
    }

    pub(super) fn take_due(&self) -> BTreeMap<String, Check> {
        std::mem::take(&mut self.due.accounts.lock())
    }

    pub(super) fn workspace(&self, account: &str) -> Option<Arc<Workspace>> {
        self.workspaces.indexed(ACCOUNT_INDEX, &ROOT.into(), account).pop().map(|(_, workspace)| workspace)
    }
}

/// An account ID is a hash, so the accounts' times are spread over the day.
fn has_daily_time_in(account: &str, period: &Range<i64>) -> bool {
    let offset = u64::from_str_radix(account, 16).unwrap_or(0).cast_signed().rem_euclid(DAY_SECONDS);
    let day_of = |time: i64| (time - offset).div_euclid(DAY_SECONDS);
    day_of(period.start) < day_of(period.end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_account_is_measured_once_a_day() {
        for account in ["0000000000000000", "0123456789abcdef", "ffffffffffffffff"] {
            let passes = (0..3 * DAY_SECONDS).step_by(30).map(|start| start..start + 30);
            assert_eq!(passes.filter(|period| has_daily_time_in(account, period)).count(), 3, "{account}");
        }
    }
}
