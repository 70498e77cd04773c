//! Watches one kind in all consumer clusters of an APIExport.
//!
//! A *grant* is the access that a consumer gives to the export's provider. When a grant changes, the watch compares the
//! objects that were visible before and after, and sends ADDED and DELETED events for the difference.

use super::{EventStream, InitialEvents, WatchError, WatchOptions, Watcher};
use crate::concurrency::budget::Purpose;
use crate::registry::Registry;
use crate::storage::hibernation::Scan;
use crate::storage::keys::KeyParts;
use crate::storage::list::Item;
use crate::storage::selection::ListOptions;
use crate::storage::sharing::grants::{self, StoredGrant};
use crate::storage::sharing::view::ExportView;
use apimachinery::status::ApiError;
use std::collections::{BTreeMap, HashMap};
use store::{Change, Entry, KeyRange, Revision};

/// The type of an event, and its object.
pub(super) type Event = (&'static str, Item);

pub(super) struct Consumers {
    view: ExportView,
    grant_prefix: String,
    /// The grants at the last processed revision, by cluster.
    grants: HashMap<String, StoredGrant>,
}

impl Registry {
    /// Watches the objects of `view`, whose selection replaces the one in `options`.
    pub(crate) async fn watch_consumers(
        &self,
        view: ExportView,
        options: WatchOptions,
    ) -> Result<EventStream, WatchError> {
        let failed =
            |error: ApiError| if error.code == 410 { WatchError::Expired(error) } else { WatchError::Failed(error) };
        let requested = options.resource_version.filter(|revision| revision.0 > 0);
        let (start, initial) = if options.send_initial_events.unwrap_or(requested.is_none()) {
            let list_options = ListOptions { min_revision: requested, ..ListOptions::default() };
            let page = view.list_page(&list_options).await.map_err(failed)?;
            let send_end_bookmark = options.send_initial_events == Some(true);
            let bytes = 2 * page.items.iter().map(|item| item.object.len() as u64).sum::<u64>();
            let charge = self.storage().budgets().charge(&view.provider.name, Purpose::Watches, bytes);
            (Some(page.revision), Some(InitialEvents::new((page, charge.map_err(failed)?), send_end_bookmark)))
        } else {
            (requested, None)
        };
        let (grant_prefix, mut grants) = (view.grant_prefix(), HashMap::new());
        let mut scan = Scan::new(KeyRange::prefix(grant_prefix.clone()), &[], start);
        while let Some(entries) = scan.next_page(self.storage()).await.map_err(failed)? {
            grants.extend(view.grants(&entries).map_err(failed)?);
        }
        let range =
            KeyRange { start: grant_prefix.clone().into(), ..KeyRange::prefix(view.kind.key_prefix().to_owned()) };
        let mut watcher = Watcher::new(self, &view.kind, None, options);
        watcher.consumers = Some(Box::new(Consumers { view, grant_prefix, grants }));
        watcher.start(range, scan.revision.unwrap_or_default(), initial).await
    }
}

impl Consumers {
    /// Translates the changes of one transaction.
    pub(super) async fn events(&mut self, revision: Revision, changes: &[Change]) -> Result<Vec<Event>, ApiError> {
        let (view, mut events, mut regranted) = (&self.view, Vec::new(), Vec::new());
        for change in changes {
            let Some(cluster) = grants::cluster_of(change.key(), &self.grant_prefix, &view.identity) else { continue };
            let (mut before, mut after) = (Vec::new(), Vec::new());
            if let Some(grant) = self.grants.remove(cluster) {
                before = view.cluster_items(cluster, &grant, Revision(revision.0.saturating_sub(1))).await?;
            }
            if let Some(grant) = change.entry().map(|entry| view.grant(entry)).transpose()?.flatten() {
                after = view.cluster_items(cluster, &grant, revision).await?;
                self.grants.insert(cluster.to_owned(), grant);
            }
            push_differences(&mut events, before, after, revision);
            regranted.push(cluster);
        }
        for change in changes {
            // The comparison above has covered the objects that changed together with their grant.
            let parts = KeyParts::parse(change.key(), view.kind.key_prefix());
            let cluster = parts.map(|parts| parts.cluster).filter(|cluster| !regranted.contains(cluster));
            let Some(grant) = cluster.and_then(|cluster| self.grants.get(cluster)) else { continue };
            let before = view.select(grant, as_slice(change.previous())).await?;
            let after = view.select(grant, as_slice(change.entry())).await?;
            push_differences(&mut events, before, after, revision);
        }
        Ok(events)
    }
}

fn as_slice(entry: Option<&Entry>) -> &[Entry] {
    entry.map_or(&[], std::slice::from_ref)
}

/// Appends the events that turn `before` into `after`. An ADDED object keeps its own resource version, which may be
/// older than `revision`, so that the client can update it.
fn push_differences(events: &mut Vec<Event>, before: Vec<Item>, after: Vec<Item>, revision: Revision) {
    let mut before: BTreeMap<String, Item> = before.into_iter().map(|item| (item.key.clone(), item)).collect();
    for item in after {
        match before.remove(&item.key) {
            None => events.push(("ADDED", item)),
            Some(old) if old.revision != item.revision => events.push(("MODIFIED", item)),
            Some(_) => {}
        }
    }
    events.extend(before.into_values().map(|item| ("DELETED", Item { revision, ..item })));
}
