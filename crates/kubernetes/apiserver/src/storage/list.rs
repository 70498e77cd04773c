//! Lists objects at a consistent revision, merging stored objects with the base layer.
//!
//! The base layer is the set of default objects, such as the system Namespaces, that every hosted cluster serves from
//! memory until a client modifies or deletes them.

use super::encoding::{Object, Stored, corrupt_in_list};
use super::keys::{self, KeyParts};
use super::kinds::Kind;
use super::logical_clusters::LogicalClusterRecord;
use super::selection::{ContinueToken, ListOptions, Selection};
use super::{Storage, store_error};
use apimachinery::status::ApiError;
use serde_json::Value;
use std::collections::VecDeque;
use std::num::NonZeroUsize;
use store::{Entry, KeyRange, RangeOptions, Revision};

/// An object in a list or a watch event.
pub(crate) struct Item {
    pub(crate) object: Object,
    pub(crate) revision: Revision,
    /// The key without the resource prefix: `<cluster>/<namespace>/<name>`.
    pub(crate) key: String,
}

impl Item {
    pub(crate) fn key_parts(&self) -> Option<KeyParts<'_>> {
        KeyParts::parse(self.key.as_bytes(), "")
    }

    /// The value of the cluster annotation, which only all-cluster reads include.
    fn cluster(&self, all_clusters: bool) -> Option<&str> {
        self.key_parts().filter(|_| all_clusters).map(|key_parts| key_parts.cluster)
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>, all_clusters: bool) {
        self.object.write(out, self.revision, self.cluster(all_clusters));
    }

    pub(crate) fn value(&self, all_clusters: bool) -> Result<Value, ApiError> {
        self.object.value(self.revision, self.cluster(all_clusters))
    }
}

/// One page of a list.
pub(crate) struct Page {
    pub(crate) items: Vec<Item>,
    pub(crate) revision: Revision,
    pub(crate) next_page: Option<ContinueToken>,
}

/// The smallest key range that contains a selection.
pub(crate) fn range(kind: &Kind, cluster_record: Option<&LogicalClusterRecord>, selection: &Selection) -> KeyRange {
    let Some(cluster_record) = cluster_record else { return KeyRange::prefix(kind.key_prefix().to_owned()) };
    let namespace = selection.namespace.as_deref();
    match selection.exact_name() {
        Some(name) if namespace.is_some() == kind.is_namespaced() => {
            KeyRange::key(keys::object(kind.storage_resource(), &cluster_record.name, namespace, name))
        }
        _ => KeyRange::prefix(keys::cluster_prefix(kind.storage_resource(), &cluster_record.name, namespace)),
    }
}

impl Storage {
    pub(crate) async fn list_values(
        &self,
        kind: &Kind,
        cluster_record: &LogicalClusterRecord,
        namespace: Option<&str>,
    ) -> Result<Vec<Value>, ApiError> {
        self.select_values(kind, cluster_record, &Selection::everything(namespace)).await
    }

    pub(crate) async fn select_values(
        &self,
        kind: &Kind,
        cluster_record: &LogicalClusterRecord,
        selection: &Selection,
    ) -> Result<Vec<Value>, ApiError> {
        let page = self.list_page(kind, Some(cluster_record), selection, &ListOptions::default()).await?;
        page.items.iter().map(|item| item.value(false)).collect()
    }

    /// Fails if the store has not reached the `requested` revision.
    pub(crate) fn require_revision(&self, requested: Revision) -> Result<(), ApiError> {
        let newest = self.store().revision();
        if requested > newest { Err(store_error(store::Error::Future { requested, newest })) } else { Ok(()) }
    }

    /// Reads one page in key order. If `cluster_record` is `None`, reads all clusters and omits the base layer.
    pub(crate) async fn list_page(
        &self,
        kind: &Kind,
        cluster_record: Option<&LogicalClusterRecord>,
        selection: &Selection,
        options: &ListOptions,
    ) -> Result<Page, ApiError> {
        if let Some(requested) = options.min_revision {
            self.require_revision(requested)?;
        }
        let mut range = range(kind, cluster_record, selection);
        let mut read_revision = options.exact_revision;
        if let Some(token) = &options.continue_token {
            read_revision = token.revision();
            let start = format!("{}{}", kind.key_prefix(), token.start);
            if !range.contains(start.as_bytes()) {
                return Err(ApiError::bad_request("continue key is not valid: it belongs to another list"));
            }
            range.start = start.into();
        }
        if let (Some(grant), Some(revision)) = (kind.grant(), read_revision) {
            grant.check_revision(revision)?;
        }
        let mut base = match cluster_record {
            Some(cluster_record) if !options.omits_base => self.base_items(kind, cluster_record, &range),
            _ => VecDeque::new(),
        };
        let limit = options.limit.unwrap_or(usize::MAX);
        let batch_size = NonZeroUsize::new(self.limits().page_entries.min(limit.saturating_add(1)));
        let mut items: Vec<Item> = Vec::new();
        loop {
            let batch = if cluster_record.is_some() && read_revision.is_none() && options.continue_token.is_none() {
                self.read_selected(kind, selection, &range, batch_size, &base).await
            } else {
                self.store_range(&range, RangeOptions { at: read_revision, limit: batch_size }).await
            };
            let batch = batch.map_err(|error| match (error, &options.continue_token) {
                (store::Error::Compacted { .. }, Some(token)) => token.expired(),
                (error, _) => store_error(error),
            })?;
            let revision = batch.revision;
            if read_revision.is_none()
                && cluster_record.is_some_and(|cluster_record| cluster_record.revision() > revision)
            {
                base.clear();
            }
            read_revision = Some(revision);
            let has_more = batch.more;
            let last_key = batch.entries.last().map(|entry| entry.key.clone());
            let mut candidates = Self::merge(kind, batch.entries, &mut base, !has_more, cluster_record.is_none())?;
            self.convert_all_from_storage(
                kind,
                cluster_record,
                candidates.iter_mut().map(|item| &mut item.object).collect(),
            )
            .await?;
            for item in candidates {
                if !item.key_parts().is_some_and(|key_parts| selection.matches(key_parts, &item.object)) {
                    continue;
                }
                if items.len() == limit {
                    return Ok(Page { items, revision, next_page: Some(ContinueToken::new(revision, item.key)) });
                }
                items.push(item);
            }
            match last_key {
                Some(last_key) if has_more => {
                    let mut next = last_key.to_vec();
                    next.push(0);
                    range.start = next.into();
                }
                _ => return Ok(Page { items, revision, next_page: None }),
            }
        }
    }

    /// Estimates the number of objects after a page. A modified base object is counted twice.
    pub(crate) async fn count_remaining(
        &self,
        kind: &Kind,
        cluster_record: &LogicalClusterRecord,
        selection: &Selection,
        next_page: &ContinueToken,
    ) -> Result<usize, ApiError> {
        let mut range = range(kind, Some(cluster_record), selection);
        range.start = format!("{}{}", kind.key_prefix(), next_page.start).into();
        let stored = self.store().count(&range, next_page.revision()).await.map_err(store_error)?;
        Ok(stored + self.base_items(kind, cluster_record, &range).len())
    }

    /// The base objects in a range, in key order.
    fn base_items(&self, kind: &Kind, cluster_record: &LogicalClusterRecord, range: &KeyRange) -> VecDeque<Item> {
        let cluster_prefix = format!("{}{}/", kind.key_prefix(), cluster_record.name);
        let start = std::str::from_utf8(&range.start).unwrap_or_default();
        let from = start.strip_prefix(&cluster_prefix).unwrap_or_default();
        self.base()
            .range(kind, "", from)
            .filter(|(key, _)| range.contains(format!("{cluster_prefix}{key}").as_bytes()))
            .map(|(key, object)| Item {
                object: kind.encode(&self.base().instantiate(kind, cluster_record, key, object)),
                revision: cluster_record.revision(),
                key: format!("{}/{key}", cluster_record.name),
            })
            .collect()
    }

    /// Merges stored entries with the base objects that sort before them, or with all that remain at the end of the
    /// range. A stored entry hides the base object with the same key.
    fn merge(
        kind: &Kind,
        entries: Vec<Entry>,
        base: &mut VecDeque<Item>,
        is_last_batch: bool,
        all_clusters: bool,
    ) -> Result<Vec<Item>, ApiError> {
        let mut items = Vec::with_capacity(entries.len());
        for entry in entries {
            let Some(key) = entry.key.strip_prefix(kind.key_prefix().as_bytes()) else { continue };
            let key = String::from_utf8_lossy(key).into_owned();
            let preceding_count = base.iter().take_while(|item| item.key < key).count();
            items.extend(base.drain(..preceding_count));
            if base.front().is_some_and(|item| item.key == key) {
                base.pop_front();
            }
            let object = if all_clusters {
                Stored::readable_object(&entry)
            } else {
                Stored::decode(&entry.value).map_err(|_| corrupt_in_list(&key))?.object()
            };
            items.extend(object.map(|object| Item { object, revision: entry.modified, key }));
        }
        if is_last_batch {
            items.extend(base.drain(..));
        }
        Ok(items)
    }
}
