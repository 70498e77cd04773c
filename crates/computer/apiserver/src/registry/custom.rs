//! Kinds that a cluster brings itself. They are made from its CustomResourceDefinitions when they are
//! asked for, shared by all clusters that have the same definition, and given back when nobody asks for
//! them any more.

use super::convert::Converter;
use super::definitions::{Definitions, Kind};
use super::logical::{self, LogicalClusterRecord};
use super::value::{Object, Stored};
use super::{Registry, failure, keys, meta};
use apimachinery::builtin::custom::{self, Version, accept_names, brought, is_established};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use bytes::Bytes;
use serde_json::{Value, json};
use std::fmt::Write as _;
use std::sync::Arc;
use store::{Condition, KeyRange, Op, RangeOptions, Txn};

/// The stored field of what an object was made with: of a definition, what it brings; of a custom
/// resource, the version of its kind.
pub(super) const DIGEST: &str = "digest";

/// The kinds of one definition: one per version that is served.
#[derive(Debug)]
pub(crate) struct CustomKinds {
    kinds: Vec<Arc<Kind>>,
    digest: String,
}

/// A digest of what a definition brings; empty when that is nothing yet.
pub(super) fn digest(definition: &Value) -> String {
    if !is_established(definition) {
        return String::new();
    }
    let ending = meta::is_deleting(definition);
    let bringing = json!([definition["spec"], definition["status"]["acceptedNames"], ending]).to_string();
    let digest = ring::digest::digest(&ring::digest::SHA256, bringing.as_bytes());
    let mut text = String::with_capacity(32);
    for byte in digest.as_ref().iter().take(16) {
        // Writing to a String cannot fail.
        let _ = write!(text, "{byte:02x}");
    }
    text
}

impl Registry {
    fn definitions_kind(&self) -> Option<&Arc<Kind>> {
        let resource = GroupResource { group: custom::GROUP.into(), resource: custom::PLURAL.into() };
        self.definitions().resource(&resource)
    }

    /// The kind that a cluster serves at a path: a built-in one, or one of its own.
    ///
    /// # Errors
    /// When the store fails.
    pub(crate) async fn kind(
        &self,
        record: &LogicalClusterRecord,
        group: &str,
        version: &str,
        resource: &str,
    ) -> Result<Option<Arc<Kind>>, ApiError> {
        if let Some(kind) = self.definitions().find(group, version, resource) {
            return Ok(kind.is_served_in(record.kind).then(|| kind.clone()));
        }
        let versions = self.custom_versions(record, group, resource).await?;
        Ok(versions.and_then(|of| of.kinds.iter().find(|kind| kind.gvk.version == version).cloned()))
    }

    /// The versions of a kind that a cluster brings itself.
    async fn custom_versions(
        &self,
        record: &LogicalClusterRecord,
        group: &str,
        resource: &str,
    ) -> Result<Option<Arc<CustomKinds>>, ApiError> {
        let Some(definitions) = self.definitions_kind().filter(|_| !group.is_empty()) else { return Ok(None) };
        let key = keys::object(definitions.home(), &record.name, None, &format!("{resource}.{group}"));
        let Some(entry) = self.store().get(&key, None).await.map_err(failure)? else { return Ok(None) };
        self.brought(record, Stored::decode(&entry.value)?).await
    }

    /// The same kind in the other versions and groups that a cluster serves it in.
    ///
    /// # Errors
    /// When the store fails.
    pub(crate) async fn equivalents(
        &self,
        record: &LogicalClusterRecord,
        kind: &Kind,
    ) -> Result<Vec<Arc<Kind>>, ApiError> {
        let is_other = |other: &&Arc<Kind>| other.home() == kind.home() && other.gvk != kind.gvk;
        if self.definitions().resource(kind.resource()).is_some() {
            return Ok(self.definitions().served_in(record.kind).filter(is_other).cloned().collect());
        }
        let versions = self.custom_versions(record, &kind.gvk.group, &kind.names.plural).await?;
        Ok(versions.map(|of| of.kinds.iter().filter(is_other).cloned().collect()).unwrap_or_default())
    }

    /// Every kind that a cluster brings itself, and a digest of them all.
    ///
    /// # Errors
    /// When the store fails.
    pub(crate) async fn custom_kinds(
        &self,
        record: &LogicalClusterRecord,
    ) -> Result<(Vec<Arc<Kind>>, String), ApiError> {
        let Some(definitions) = self.definitions_kind() else { return Ok(Default::default()) };
        let range = KeyRange::prefix(keys::within(definitions.home(), &record.name, None));
        let found = self.store().range(&range, RangeOptions::default()).await.map_err(failure)?;
        let (mut kinds, mut digest) = (Vec::new(), String::new());
        for entry in found.entries {
            if let Some(brought) = self.brought(record, Stored::decode(&entry.value)?).await? {
                kinds.extend(brought.kinds.iter().cloned());
                digest.push_str(&brought.digest);
            }
        }
        Ok((kinds, digest))
    }

    async fn brought(
        &self,
        record: &LogicalClusterRecord,
        stored: Stored,
    ) -> Result<Option<Arc<CustomKinds>>, ApiError> {
        let Some(definition) = stored.object() else { return Ok(None) };
        let Some(digest) = definition.field(DIGEST).filter(|digest| !digest.is_empty()) else { return Ok(None) };
        if let Some(known) = self.0.custom.get(digest) {
            return Ok(Some(known));
        }
        let (registry, digest, bytes) = (self.clone(), digest.to_owned(), definition.len());
        let make = move || {
            // Somebody else may have waited for the same.
            if let Some(known) = registry.0.custom.get(&digest) {
                return Ok(known);
            }
            let made = Arc::new(CustomKinds { kinds: make(&definition, &digest)?, digest: digest.clone() });
            registry.0.custom.insert(&digest, Arc::clone(&made));
            Ok(made)
        };
        self.workbench().work(&record.name, bytes, make).await?.map(Some)
    }

    /// Has the rules of a kind ready that a cluster brings, before an object is checked by them.
    pub(super) async fn compile_rules(&self, record: &LogicalClusterRecord, kind: &Arc<Kind>) -> Result<(), ApiError> {
        if kind.has_rules_ready() {
            return Ok(());
        }
        let (kind, bytes) = (Arc::clone(kind), kind.bytes());
        let compile = move || {
            kind.schema_rules();
        };
        self.workbench().work(&record.name, bytes, compile).await
    }

    /// Gives back kinds, webhooks, policies and records that were not asked for in a while, and recent events.
    pub(crate) fn sweep(&self) {
        self.0.custom.sweep(self.options().custom_kind_idle);
        self.0.admission.sweep(self.options().custom_kind_idle);
        self.0.records.sweep(logical::RECORD_IDLE);
        self.events().clear();
    }

    /// Accepts the names of a definition that is about to be stored, in a transaction that no other
    /// definition of the cluster changes names beside.
    pub(super) async fn accept_names(
        &self,
        record: &LogicalClusterRecord,
        definition: &mut Value,
        txn: &mut Txn,
    ) -> Result<(), ApiError> {
        let Some(kind) = self.definitions_kind() else { return Ok(()) };
        let guard = keys::names(&record.name);
        let present = self.store().get(&guard, None).await.map_err(failure)?;
        let condition = present.map_or(Condition::Absent, |entry| Condition::ModifiedAt(entry.modified));
        let others = self.list_values(kind, record, None).await?;
        accept_names(definition, &others, &meta::rfc3339(meta::now()));
        txn.conditions.push((guard.clone(), condition));
        txn.ops.push(Op::Put { key: guard, value: Bytes::new() });
        Ok(())
    }

    /// Where the objects of the kinds are that a cluster brought itself.
    pub(super) async fn custom_ranges(&self, cluster: &str) -> Result<Vec<KeyRange>, ApiError> {
        let Some(definitions) = self.definitions_kind() else { return Ok(Vec::new()) };
        let prefix = keys::within(definitions.home(), cluster, None);
        let range = KeyRange::prefix(prefix.clone());
        let found = self.store().range(&range, RangeOptions::default()).await.map_err(failure)?;
        let of = |key: &[u8]| {
            let place = std::str::from_utf8(key).ok()?.strip_prefix(&prefix)?;
            let (resource, group) = place.split_once('/')?.1.split_once('.')?;
            let resource = GroupResource { group: group.to_owned(), resource: resource.to_owned() };
            Some(KeyRange::prefix(keys::within(&resource, cluster, None)))
        };
        Ok(found.entries.iter().filter_map(|entry| of(&entry.key)).collect())
    }
}

/// Whether a key is that of a custom resource.
pub(super) fn is_custom(definitions: &Definitions, key: &[u8]) -> bool {
    let Some(mut parts) = std::str::from_utf8(key).ok().and_then(|key| key.strip_prefix("r/")).map(|k| k.split('/'))
    else {
        return false;
    };
    let (Some(group), Some(resource)) = (parts.next(), parts.next()) else { return false };
    let group = if group == "core" { "" } else { group };
    definitions.resource(&GroupResource { group: group.to_owned(), resource: resource.to_owned() }).is_none()
}

/// Whether a kind's objects bring kinds.
pub(super) fn is_definition(resource: &GroupResource) -> bool {
    resource.group == custom::GROUP && resource.resource == custom::PLURAL
}

fn make(definition: &Object, digest: &str) -> Result<Vec<Arc<Kind>>, ApiError> {
    let brought = brought(&definition.bare()?);
    let bytes = definition.len();
    let shape = |version: &Version| format!("{digest}/{}", version.definition.gvk.version);
    let converter = Arc::new(Converter::of(&brought.conversion));
    let kept = brought.versions.iter().find(|version| version.kept).map(|version| {
        Arc::new(Kind::custom(version.definition.clone(), shape(version), bytes, Arc::clone(&converter), None))
    });
    let served = brought.versions.into_iter().filter(|version| version.served);
    Ok(served
        .map(|version| match &kept {
            Some(kept) if version.kept => Arc::clone(kept),
            kept => {
                let shape = shape(&version);
                Arc::new(Kind::custom(version.definition, shape, bytes, Arc::clone(&converter), kept.clone()))
            }
        })
        .collect())
}
