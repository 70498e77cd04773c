//! Reads lists in pages that are bounded in bytes and charged to a memory budget.

use super::list::Page;
use super::selection::{ListOptions, Selection};
use super::{Kind, LogicalClusterRecord, Storage};
use crate::concurrency::budget::request::RequestBudget;
use crate::concurrency::budget::{Budget, Charge, Purpose};
use apimachinery::status::ApiError;
use std::sync::Arc;
use std::time::Duration;

/// Maximum stored size of a page, unless it has only one object.
pub(crate) const MAX_PAGE_BYTES: u64 = 4 << 20;
/// How long the first page waits for room in the budget, before the request fails with 429.
pub(crate) const FIRST_PAGE_WAIT: Duration = Duration::from_millis(500);
/// How long a later page waits. By then, responses that were stalled at the start have been closed.
pub(crate) const NEXT_PAGE_WAIT: Duration = Duration::from_secs(60);

/// Reads the pages of one list.
pub(crate) struct Pager {
    pub(crate) storage: Storage,
    pub(crate) kind: Arc<Kind>,
    /// `None` for a list across all clusters.
    pub(crate) cluster_record: Option<Arc<LogicalClusterRecord>>,
    pub(crate) selection: Selection,
    /// Without a budget, only the options limit a page.
    pub(crate) budget: Option<Budget>,
    purpose: Purpose,
}

impl Pager {
    /// Creates a pager that charges the budget of the current request.
    pub(crate) fn new(
        storage: &Storage,
        kind: &Arc<Kind>,
        cluster_record: Option<&Arc<LogicalClusterRecord>>,
        selection: Selection,
        purpose: Purpose,
    ) -> Self {
        let budget = RequestBudget::current().map(|request| request.account);
        Self {
            storage: storage.clone(),
            kind: Arc::clone(kind),
            cluster_record: cluster_record.cloned(),
            selection,
            budget,
            purpose,
        }
    }

    /// Reads a page of at most `max_bytes`, which may have fewer objects than `options` ask for. The charge has room
    /// for the page and one copy of it. Fails with 429 if the budget has no such room after `wait`.
    pub(crate) async fn read(
        &self,
        mut options: ListOptions,
        max_bytes: u64,
        wait: Duration,
    ) -> Result<(Page, Charge), ApiError> {
        let cluster_record = self.cluster_record.as_deref();
        let mut charge = Charge::unlimited(self.purpose);
        if let Some(budget) = &self.budget {
            let sizes = match cluster_record {
                Some(record) => self.storage.object_sizes(&record.name, &self.kind).await?.unwrap_or_default(),
                None => Default::default(),
            };
            let entries = sizes.entries_within(max_bytes).min(options.limit.unwrap_or(usize::MAX));
            options.limit = Some(entries).filter(|entries| *entries < usize::MAX);
            let is_single = self.selection.exact_name().is_some() && self.selection.namespace.is_some();
            // Storage reads one extra entry to detect whether more follow.
            let read_bytes = sizes.max_bytes(if is_single { 1 } else { entries.saturating_add(1) });
            charge = budget.charge_within(self.purpose, 2 * read_bytes, wait).await?;
        }
        let page = self.storage.list_page(&self.kind, cluster_record, &self.selection, &options).await?;
        if self.budget.is_some() {
            charge.settle(2 * page.items.iter().map(|item| item.object.len() as u64).sum::<u64>());
        }
        Ok((page, charge))
    }
}
