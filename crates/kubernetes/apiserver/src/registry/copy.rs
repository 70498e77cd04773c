//! Copies the objects of a cluster into a new cluster, for fork, export and import.
//!
//! [`Registry::read_cluster`] reads a [`ClusterContent`] at one revision. A [`NewCluster`] receives that content, or
//! objects from an archive, and becomes visible in three steps:
//!
//! 1. [`Registry::new_cluster`] chooses its name in the store and checks that it could be created. Nothing is written.
//! 2. [`NewCluster::stage`] writes a staging marker and then the objects, in small transactions. The cluster has no
//!    record yet, so no request can reach it, and it is hidden from controllers.
//! 3. [`NewCluster::publish`] creates the Cluster object and the record, and removes the marker, in one transaction.
//!
//! After a failure or a crash, the marker identifies the objects to discard.
//!
//! A [`Replacement`] stages content in the same way for a cluster that exists.
//!
//! Objects keep their UIDs, so owner references and volume bindings stay valid.

mod deleted;
mod derive;
mod import;
mod in_place;
mod replacement;
mod sanitize;
mod settings;
mod sharing;
mod staging;

pub(super) use in_place::RestoreWrite;
pub use in_place::{DataReplacement, InPlaceRestore};
pub use replacement::Replacement;
pub(super) use staging::BaseUid;
pub use staging::NewCluster;

use super::Registry;
use crate::storage::encoding::Stored;
use crate::storage::{LogicalClusterKind, LogicalClusterRecord, keys, no_such_cluster, store_error};
use apimachinery::status::ApiError;
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU64, Ordering};
use store::{Entry, KeyRange, RangeOptions, Revision, Store};

/// The maximum size of the objects of one copy, which is held in memory.
const MAX_CONTENT_BYTES: u64 = 1 << 30;
const PAGE_ENTRIES: usize = 256;
const CONCURRENT_READS: usize = 16;
const CRDS: &str = "apiextensions.k8s.io/customresourcedefinitions";

/// Identifies an object without naming its cluster: `<group or "core">/<resource>/<namespace or "_">/<name>`.
#[derive(Clone, Copy, Debug)]
struct ObjectPath<'a> {
    /// `<group or "core">/<resource>`.
    kind: &'a str,
    /// `<namespace or "_">/<name>`.
    relative: &'a str,
}

impl<'a> ObjectPath<'a> {
    fn parse(path: &'a str) -> Option<Self> {
        let (end, _) = path.match_indices('/').nth(1)?;
        let (kind, relative) = (&path[..end], &path[end + 1..]);
        (relative.matches('/').count() == 1).then_some(Self { kind, relative })
    }

    fn group_and_resource(self) -> (&'a str, &'a str) {
        let (group, resource) = self.kind.split_once('/').unwrap_or_default();
        (if group == "core" { "" } else { group }, resource)
    }

    fn namespace_and_name(self) -> (Option<&'a str>, &'a str) {
        let (namespace, name) = self.relative.split_once('/').unwrap_or_default();
        (Some(namespace).filter(|namespace| *namespace != "_"), name)
    }

    fn key(self, cluster: &str) -> Bytes {
        [keys::OBJECTS_PREFIX, self.kind, "/", cluster, "/", self.relative].concat().into()
    }
}

/// The stored objects of a cluster, without those that belong to its nodes or its credentials.
#[derive(Clone, Debug, Default)]
pub struct ClusterContent {
    base_uid: String,
    /// Values in the storage encoding, by [`ObjectPath`].
    objects: BTreeMap<String, Bytes>,
}

impl ClusterContent {
    /// The UID from which the UIDs of the cluster's default objects are derived. A copy needs the same one, because
    /// stored objects may refer to default objects.
    pub fn base_uid(&self) -> &str {
        &self.base_uid
    }

    /// Iterates over the objects as the arguments of [`NewCluster::import`], with the CRDs and APIBindings first.
    pub fn export(&self) -> impl Iterator<Item = Result<(&str, Bytes), ApiError>> {
        let defines_kinds = |path: &str| is_crd(path) || sharing::is_binding(path);
        let others = self.objects.iter().filter(move |(path, _)| !defines_kinds(path));
        self.objects.iter().filter(move |(path, _)| defines_kinds(path)).chain(others).map(|(path, value)| {
            Ok((path.as_str(), Stored::decode(value)?.object().map(|object| object.json()).unwrap_or_default()))
        })
    }
}

/// Parses the value that the store has at an object's key. Returns `None` for a default object that was deleted.
pub fn decode_stored(value: &Bytes) -> Result<Option<Value>, ApiError> {
    Stored::decode(value)?.object().map(|object| object.parse()).transpose()
}

fn is_crd(path: &str) -> bool {
    ObjectPath::parse(path).is_some_and(|path| path.kind == CRDS)
}

impl Registry {
    /// Reads the objects of a logical cluster at one revision.
    pub async fn read_cluster(&self, cluster: &str) -> Result<ClusterContent, ApiError> {
        self.read_cluster_from(&**self.store(), cluster).await
    }

    /// Like [`Self::read_cluster`], but reads another store, such as one that holds the entries of a backup.
    pub async fn read_cluster_from(&self, store: &dyn Store, cluster: &str) -> Result<ClusterContent, ApiError> {
        // A read reports the store's current revision, even if another server process wrote it.
        let record_key = KeyRange::key(keys::logical_cluster(cluster));
        let snapshot = store.range(&record_key, RangeOptions::default()).await.map_err(store_error)?;
        let record = LogicalClusterRecord::decode(snapshot.entries.first().ok_or_else(|| no_such_cluster(cluster))?)?;
        if record.kind != LogicalClusterKind::Cluster {
            return Err(no_such_cluster(cluster));
        }
        if store.get(&keys::replacing(cluster), Some(snapshot.revision)).await.map_err(store_error)?.is_some() {
            let message = "a restore in place was replacing the cluster's content; try again, or choose another backup";
            return Err(ApiError::new(409, "Conflict", message));
        }
        let registered = self.definitions().served_in(LogicalClusterKind::Cluster).filter(|kind| kind.is_stored());
        let kinds = registered.filter_map(|kind| kind.key_prefix().strip_prefix(keys::OBJECTS_PREFIX));
        let kinds: BTreeSet<String> = kinds.map(|kind| kind.trim_end_matches('/').to_owned()).collect();
        let mut content = ClusterContent { base_uid: record.uid, objects: BTreeMap::new() };
        let reader = Reader { registry: self, store, cluster, revision: snapshot.revision, bytes: AtomicU64::new(0) };
        reader.read_kinds(kinds, &mut content).await?;
        let mut custom_kinds: BTreeSet<String> = content.objects.keys().filter_map(|path| defined_kind(path)).collect();
        custom_kinds.extend(self.storage().default_crds().iter().map(|crd| crd.path()));
        custom_kinds.extend(content.bound_kinds()?);
        reader.read_kinds(custom_kinds, &mut content).await?;
        Ok(content)
    }
}

/// If `path` names a CRD, returns the `<group>/<resource>` that it defines.
fn defined_kind(path: &str) -> Option<String> {
    let path = ObjectPath::parse(path).filter(|path| path.kind == CRDS)?;
    let (resource, group) = path.namespace_and_name().1.split_once('.')?;
    Some(format!("{group}/{resource}"))
}

struct Reader<'a> {
    registry: &'a Registry,
    store: &'a dyn Store,
    cluster: &'a str,
    revision: Revision,
    /// The size of the entries read so far.
    bytes: AtomicU64,
}

impl Reader<'_> {
    async fn read_kinds(&self, mut kinds: BTreeSet<String>, content: &mut ClusterContent) -> Result<(), ApiError> {
        kinds.retain(|kind| sanitize::is_copied(kind));
        let mut reads = stream::iter(kinds).map(|kind| self.read_kind(kind)).buffer_unordered(CONCURRENT_READS);
        while let Some(objects) = reads.try_next().await? {
            content.objects.extend(objects);
        }
        Ok(())
    }

    async fn read_kind(&self, kind: String) -> Result<Vec<(String, Bytes)>, ApiError> {
        let prefix = ObjectPath { kind: &kind, relative: "" }.key(self.cluster);
        let mut range = KeyRange::prefix(prefix.clone());
        let options = RangeOptions { at: Some(self.revision), limit: NonZeroUsize::new(PAGE_ENTRIES) };
        let mut objects = Vec::new();
        loop {
            let page = self.store.range(&range, options).await.map_err(store_error)?;
            for Entry { key, value, .. } in &page.entries {
                if self.bytes.fetch_add(value.len() as u64, Ordering::Relaxed) > MAX_CONTENT_BYTES {
                    return Err(too_large());
                }
                if !keys::is_well_formed(key) {
                    continue;
                }
                let relative = String::from_utf8_lossy(&key[prefix.len()..]);
                let path = ObjectPath { kind: &kind, relative: &relative };
                if let Some(value) = sanitize::stored(self.registry.definitions(), path, value)? {
                    objects.push((format!("{kind}/{relative}"), value));
                }
            }
            let Some(last) = page.entries.last().filter(|_| page.more) else { return Ok(objects) };
            range.start = [&last.key[..], &[0]].concat().into();
            tokio::task::yield_now().await;
        }
    }
}

fn too_large() -> ApiError {
    let message = format!("the cluster's objects exceed {} MiB, the limit of a copy", MAX_CONTENT_BYTES >> 20);
    ApiError::new(413, "RequestEntityTooLarge", message)
}
