//! Reads the objects that the provider of an APIExport may see, across all consumer clusters.
//!
//! Like other reads across clusters, these return only stored objects, and include hibernated clusters. Grants and
//! objects are always read at the same revision.

use super::grants::{self, StoredGrant};
use crate::storage::encoding::Stored;
use crate::storage::hibernation::Scan;
use crate::storage::keys::{self, KeyParts};
use crate::storage::list::{Item, Page};
use crate::storage::selection::{ContinueToken, ListOptions, Selection};
use crate::storage::{Kind, LogicalClusterRecord, Storage};
use apimachinery::status::ApiError;
use bytes::Bytes;
use std::sync::Arc;
use store::{Entry, KeyRange, Revision};

/// One export's view of one kind.
pub(crate) struct ExportView {
    pub(crate) storage: Storage,
    pub(crate) kind: Arc<Kind>,
    pub(crate) identity: String,
    pub(crate) provider: Arc<LogicalClusterRecord>,
    /// `list` or `watch`. A grant without this verb is ignored.
    pub(crate) verb: String,
    pub(crate) selection: Selection,
}

impl ExportView {
    pub(crate) fn grant_prefix(&self) -> String {
        grants::prefix(self.kind.storage_resource())
    }

    /// Decodes a grant. Returns `None` if it lacks the view's verb.
    pub(crate) fn grant(&self, entry: &Entry) -> Result<Option<StoredGrant>, ApiError> {
        Ok(Some(StoredGrant::decode(entry)?).filter(|grant| grant.allows(&self.verb)))
    }

    /// Decodes the entries of a range of grants that belong to the view, and returns them with their clusters.
    pub(crate) fn grants(&self, entries: &[Entry]) -> Result<Vec<(String, StoredGrant)>, ApiError> {
        let (prefix, mut found) = (self.grant_prefix(), Vec::new());
        for entry in entries {
            if let Some(cluster) = grants::cluster_of(&entry.key, &prefix, &self.identity) {
                found.extend(self.grant(entry)?.map(|grant| (cluster.to_owned(), grant)));
            }
        }
        Ok(found)
    }

    /// Decodes the objects of one cluster, and returns those that the grant and the selection cover.
    pub(crate) async fn select(&self, grant: &StoredGrant, entries: &[Entry]) -> Result<Vec<Item>, ApiError> {
        let (prefix, mut items) = (self.kind.key_prefix(), Vec::new());
        for entry in entries {
            // The grant is checked first, so that a conversion webhook receives no other objects.
            if let Some(parts) = KeyParts::parse(&entry.key, prefix)
                && let Some(object) = Stored::readable_object(entry)
                && grant.selects(parts.name, &object)
            {
                let key = String::from_utf8_lossy(&entry.key[prefix.len()..]).into_owned();
                items.push(Item { object, revision: entry.modified, key });
            }
        }
        let objects = items.iter_mut().map(|item| &mut item.object).collect();
        self.storage.convert_all_from_storage(&self.kind, Some(&self.provider), objects).await?;
        items.retain(|item| item.key_parts().is_some_and(|parts| self.selection.matches(parts, &item.object)));
        Ok(items)
    }

    fn cluster_range(&self, cluster: &str) -> KeyRange {
        KeyRange::prefix(keys::cluster_prefix(
            self.kind.storage_resource(),
            cluster,
            self.selection.namespace.as_deref(),
        ))
    }

    /// All visible objects of one cluster, in key order.
    pub(crate) async fn cluster_items(
        &self,
        cluster: &str,
        grant: &StoredGrant,
        revision: Revision,
    ) -> Result<Vec<Item>, ApiError> {
        let (mut scan, mut items) = (Scan::new(self.cluster_range(cluster), &[], Some(revision)), Vec::new());
        while let Some(entries) = scan.next_page(&self.storage).await? {
            items.extend(self.select(grant, &entries).await?);
        }
        Ok(items)
    }

    /// Reads one page in key order.
    pub(crate) async fn list_page(&self, options: &ListOptions) -> Result<Page, ApiError> {
        if let Some(requested) = options.min_revision {
            self.storage.require_revision(requested)?;
        }
        let token = options.continue_token.as_ref();
        let start = token.map_or("", |token| token.start.as_str());
        let first_key = Bytes::from([self.kind.key_prefix(), start].concat());
        let mut grant_range = KeyRange::prefix(self.grant_prefix());
        grant_range.start = (self.grant_prefix() + start.split_inclusive('/').next().unwrap_or_default()).into();
        let mut grants = Scan::new(grant_range, &[], token.map_or(options.exact_revision, ContinueToken::revision));
        let mut items = Vec::new();
        while let Some(entries) = grants.next_page(&self.storage).await? {
            let revision = grants.revision.unwrap_or_default();
            for (cluster, grant) in self.grants(&entries)? {
                let mut range = self.cluster_range(&cluster);
                range.start = range.start.max(first_key.clone());
                let mut objects = Scan::new(range, &[], Some(revision));
                while let Some(entries) = objects.next_page(&self.storage).await? {
                    for item in self.select(&grant, &entries).await? {
                        if Some(items.len()) == options.limit {
                            return Ok(Page {
                                items,
                                revision,
                                next_page: Some(ContinueToken::new(revision, item.key)),
                            });
                        }
                        items.push(item);
                    }
                }
                // The embedded store's reads never yield.
                tokio::task::coop::consume_budget().await;
            }
        }
        Ok(Page { items, revision: grants.revision.unwrap_or_default(), next_page: None })
    }
}
