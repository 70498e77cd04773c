//! The server's implementation of [`HibernationStore`], through which the informers in this process evict idle logical
//! clusters and load them again.
//!
//! Requests through the API, including those to `/clusters/*`, see hibernated clusters like any other.

use super::Server;
use crate::registry::{Registry, custom_objects};
use crate::storage::custom_kinds::is_custom;
use crate::storage::encoding::Stored;
use crate::storage::hibernation::{Scan, decode_marker, marked_cluster};
use crate::storage::{Kind, keys};
use apimachinery::status::ApiError;
use async_trait::async_trait;
use controller_runtime::{ApiKind, BoxError, HibernationStore, ListScope, MarkerChange, MarkerSnapshot};
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use jiff::Timestamp;
use std::sync::Arc;
use store::keys::KeyKind;
use store::{Entry, KeyRange, Revision, WatchItem};

type Visitor<'a> = dyn for<'json> FnMut(&'json [u8]) + Send + 'a;

impl Server {
    /// The store to pass to [`controller_runtime::Informers::with_hibernation`].
    pub fn hibernation_store(&self) -> Arc<dyn HibernationStore> {
        Arc::new(RegistryHibernation(self.registry()))
    }
}

struct RegistryHibernation(Registry);

#[async_trait]
impl HibernationStore for RegistryHibernation {
    async fn snapshot(&self) -> Result<MarkerSnapshot, BoxError> {
        Ok(self.0.storage().marker_snapshot().await?)
    }

    async fn watch(&self, after: u64) -> Result<BoxStream<'static, Result<MarkerChange, BoxError>>, BoxError> {
        let items =
            self.0.store().watch(&KeyRange::prefix(KeyKind::HibernationMarker.prefix()), Revision(after)).await?;
        Ok(Box::pin(items.map(marker_changes).flat_map(stream::iter)))
    }

    async fn prepare(&self, cluster: &str) -> Result<Option<u64>, BoxError> {
        Ok(self.0.storage().prepare_hibernation(cluster).await?.map(|revision| revision.0))
    }

    async fn commit(&self, cluster: &str, prepared_at: u64, wake_at: Option<Timestamp>) -> Result<bool, BoxError> {
        Ok(self.0.storage().commit_hibernation(cluster, Revision(prepared_at), wake_at).await?)
    }

    async fn wake(&self, cluster: &str) -> Result<(), BoxError> {
        Ok(self.0.storage().wake(cluster).await?)
    }

    async fn list(
        &self,
        kind: &ApiKind,
        scope: ListScope<'_>,
        visit: &mut (dyn for<'json> FnMut(&'json [u8]) + Send),
    ) -> Result<u64, BoxError> {
        // `None` stands for the virtual resource that covers the custom resources of all kinds.
        let kind = if kind.group == api::GROUP && kind.plural == custom_objects::RESOURCE {
            None
        } else {
            let found = self.0.definitions().find_including_workspace_kinds(&kind.group, &kind.version, &kind.plural);
            let found = found.or_else(|| self.0.storage().wildcard_kind(&kind.group, &kind.version, &kind.plural));
            Some(&**found.ok_or_else(|| format!("the server does not serve {}", kind.qualified()))?)
        };
        let (cluster, skipped, revision) = match scope {
            ListScope::Active(snapshot) => (None, &snapshot.spans[..], Some(snapshot.revision)),
            ListScope::Cluster { name, revision } => (Some(name), &[][..], revision),
        };
        let mut revision = revision.map(Revision);
        let mut ranges = self.key_ranges(kind, cluster).await?;
        if kind.is_none() && cluster.is_none() {
            revision = Some(custom_objects::retain_occupied(self.0.store().as_ref(), &mut ranges, revision).await?);
        }
        for range in ranges {
            let mut scan = Scan::new(range, skipped, revision);
            while let Some(page) = scan.next_page(self.0.storage()).await? {
                match kind {
                    Some(kind) => self.visit_objects(kind, &page, visit).await?,
                    None => visit_custom_objects(&page, visit),
                }
            }
            revision = scan.revision;
        }
        Ok(revision.unwrap_or_else(|| self.0.store().revision()).0)
    }
}

impl RegistryHibernation {
    /// The key ranges of a kind, or of all custom kinds, in one cluster or in all.
    async fn key_ranges(&self, kind: Option<&Kind>, cluster: Option<&str>) -> Result<Vec<KeyRange>, ApiError> {
        Ok(match (kind, cluster) {
            (Some(kind), None) => vec![KeyRange::prefix(kind.key_prefix().to_owned())],
            (Some(kind), Some(cluster)) => {
                vec![KeyRange::prefix(keys::cluster_prefix(kind.storage_resource(), cluster, None))]
            }
            (None, None) => custom_objects::custom_key_ranges(&self.0),
            (None, Some(cluster)) => {
                let mut ranges = self.0.storage().object_ranges(cluster).await?;
                ranges.retain(|range| is_custom(self.0.definitions(), &range.start));
                ranges
            }
        })
    }

    async fn visit_objects(&self, kind: &Kind, entries: &[Entry], visit: &mut Visitor<'_>) -> Result<(), ApiError> {
        let mut objects = Vec::with_capacity(entries.len());
        for entry in entries {
            objects.extend(Stored::readable_object(entry).map(|object| (entry, object)));
        }
        let stored = objects.iter_mut().map(|(_, object)| object).collect();
        self.0.storage().convert_all_from_storage(kind, None, stored).await?;
        let mut json = Vec::new();
        for (entry, object) in objects {
            let Some(key_parts) = keys::KeyParts::parse(&entry.key, kind.key_prefix()) else { continue };
            json.clear();
            object.write(&mut json, entry.modified, Some(key_parts.cluster));
            visit(&json);
        }
        Ok(())
    }
}

fn visit_custom_objects(entries: &[Entry], visit: &mut Visitor<'_>) {
    for item in entries.iter().filter_map(|entry| custom_objects::to_item(entry, entry.modified)) {
        visit(item.to_string().as_bytes());
    }
}

fn marker_changes(item: Result<WatchItem, store::Error>) -> Vec<Result<MarkerChange, BoxError>> {
    match item {
        Ok(WatchItem::Changes { changes, .. }) => changes
            .iter()
            .map(|change| Ok((marked_cluster(change.key()), change.entry().and_then(decode_marker))))
            .collect(),
        Ok(WatchItem::Progress(_)) => Vec::new(),
        Err(error) => vec![Err(error.into())],
    }
}
