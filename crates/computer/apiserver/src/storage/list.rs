//! Lists objects at a consistent revision, merging stored objects with the base layer.

use super::base::in_cluster;
use super::encoding::{Object, Stored};
use super::keys::{self, KeyParts};
use super::kinds::Kind;
use super::logical_clusters::LogicalClusterRecord;
use super::selection::{Continue, ListOptions, Selection};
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
    pub(crate) rest: Option<Continue>,
}

/// The smallest key range that contains a selection.
pub(crate) fn range(kind: &Kind, record: Option<&LogicalClusterRecord>, selection: &Selection) -> KeyRange {
    let Some(record) = record else { return KeyRange::prefix(kind.prefix().to_owned()) };
    let namespace = selection.namespace.as_deref();
    match selection.exact_name() {
        Some(name) if namespace.is_some() == kind.is_namespaced() => {
            KeyRange::key(keys::object(kind.storage_resource(), &record.name, namespace, name))
        }
        _ => KeyRange::prefix(keys::cluster_prefix(kind.storage_resource(), &record.name, namespace)),
    }
}

impl Storage {
    pub(crate) async fn list_values(
        &self,
        kind: &Kind,
        record: &LogicalClusterRecord,
        namespace: Option<&str>,
    ) -> Result<Vec<Value>, ApiError> {
        self.select_values(kind, record, &Selection::everything(namespace)).await
    }

    pub(crate) async fn select_values(
        &self,
        kind: &Kind,
        record: &LogicalClusterRecord,
        selection: &Selection,
    ) -> Result<Vec<Value>, ApiError> {
        let found = self.find(kind, Some(record), selection, &ListOptions::default()).await?;
        found.items.iter().map(|item| item.value(false)).collect()
    }

    /// Fails if the store has not reached the `requested` revision.
    pub(crate) fn require_revision(&self, requested: Revision) -> Result<(), ApiError> {
        let newest = self.store().revision();
        if requested > newest { Err(store_error(store::Error::Future { requested, newest })) } else { Ok(()) }
    }

    /// Reads one page in key order. If `record` is `None`, reads all clusters and omits the base layer.
    pub(crate) async fn find(
        &self,
        kind: &Kind,
        record: Option<&LogicalClusterRecord>,
        selection: &Selection,
        options: &ListOptions,
    ) -> Result<Page, ApiError> {
        if let Some(requested) = options.at_least {
            self.require_revision(requested)?;
        }
        let mut range = range(kind, record, selection);
        let mut at = options.at;
        if let Some(from) = &options.from {
            at = from.revision();
            let start = format!("{}{}", kind.prefix(), from.start);
            if !range.contains(start.as_bytes()) {
                return Err(ApiError::bad_request("continue key is not valid: it belongs to another list"));
            }
            range.start = start.into();
        }
        let mut base = match record {
            Some(record) => self.base_items(kind, record, &range),
            None => VecDeque::new(),
        };
        let limit = options.limit.unwrap_or(usize::MAX);
        let page = NonZeroUsize::new(self.limits().page_entries.min(limit.saturating_add(1)));
        let mut items: Vec<Item> = Vec::new();
        loop {
            let read = self.store().range(&range, RangeOptions { at, limit: page }).await.map_err(|error| {
                match (error, &options.from) {
                    (store::Error::Compacted { .. }, Some(from)) => from.expired(),
                    (error, _) => store_error(error),
                }
            })?;
            let revision = read.revision;
            if at.is_none() && record.is_some_and(|record| record.revision() > revision) {
                base.clear();
            }
            at = Some(revision);
            let more = read.more;
            let last = read.entries.last().map(|entry| entry.key.clone());
            let mut found = Self::merge(kind, read.entries, &mut base, !more)?;
            self.convert_all_from_storage(kind, record, found.iter_mut().map(|item| &mut item.object).collect())
                .await?;
            for item in found {
                if !item.key_parts().is_some_and(|key_parts| selection.matches(key_parts, &item.object)) {
                    continue;
                }
                if items.len() == limit {
                    return Ok(Page { items, revision, rest: Some(Continue::new(revision, item.key)) });
                }
                items.push(item);
            }
            match last {
                Some(last) if more => {
                    let mut next = last.to_vec();
                    next.push(0);
                    range.start = next.into();
                }
                _ => return Ok(Page { items, revision, rest: None }),
            }
        }
    }

    /// Estimates the number of objects after a page. A modified base object is counted twice.
    pub(crate) async fn remaining(
        &self,
        kind: &Kind,
        record: &LogicalClusterRecord,
        selection: &Selection,
        rest: &Continue,
    ) -> Result<usize, ApiError> {
        let mut range = range(kind, Some(record), selection);
        range.start = format!("{}{}", kind.prefix(), rest.start).into();
        let stored = self.store().count(&range, rest.revision()).await.map_err(store_error)?;
        Ok(stored + self.base_items(kind, record, &range).len())
    }

    /// The base objects in a range, in key order.
    fn base_items(&self, kind: &Kind, record: &LogicalClusterRecord, range: &KeyRange) -> VecDeque<Item> {
        let cluster = format!("{}{}/", kind.prefix(), record.name);
        let start = std::str::from_utf8(&range.start).unwrap_or_default();
        let from = start.strip_prefix(&cluster).unwrap_or_default();
        self.base()
            .range(kind, "", from)
            .filter(|(key, _)| range.contains(format!("{cluster}{key}").as_bytes()))
            .map(|(key, object)| Item {
                object: in_cluster(kind, record, key, object),
                revision: record.revision(),
                key: format!("{}/{key}", record.name),
            })
            .collect()
    }

    /// Merges stored entries with the base objects that sort before them, or with all that remain at the `end` of the
    /// range. A stored entry hides the base object with the same key.
    fn merge(kind: &Kind, entries: Vec<Entry>, base: &mut VecDeque<Item>, end: bool) -> Result<Vec<Item>, ApiError> {
        let mut items = Vec::with_capacity(entries.len());
        for entry in entries {
            let Some(key) = entry.key.strip_prefix(kind.prefix().as_bytes()) else { continue };
            let key = String::from_utf8_lossy(key).into_owned();
            let before = base.iter().take_while(|item| item.key < key).count();
            items.extend(base.drain(..before));
            if base.front().is_some_and(|item| item.key == key) {
                base.pop_front();
            }
            if let Some(object) = Stored::decode(&entry.value)?.object() {
                items.push(Item { object, revision: entry.modified, key });
            }
        }
        if end {
            items.extend(base.drain(..));
        }
        Ok(items)
    }
}
