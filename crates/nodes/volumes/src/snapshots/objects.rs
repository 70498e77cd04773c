//! Reads the objects of the snapshot API.
//!
//! Their fields stay untyped, because the informers also receive the objects of tenants' own CRDs, which may have any
//! shape. Tenants can write every field, so a handle is only ever looked up among the images of their own cluster.

use crate::objects::{annotation, name};
use controller_runtime::ScopeOf;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{ClusterResourceScope, Metadata, NamespaceResourceScope, Resource, ResourceScope};
use node_api::volume::DRIVER;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fmt::Debug;
use std::marker::PhantomData;

pub(crate) const GROUP: &str = "snapshot.storage.k8s.io";
pub(crate) const API_VERSION: &str = "snapshot.storage.k8s.io/v1";
pub(crate) const DEFAULT_CLASS: &str = "standard";
pub(crate) const DEFAULT_CLASS_ANNOTATION: &str = "snapshot.storage.kubernetes.io/is-default-class";
/// Lets a claim restore a VolumeSnapshotContent with another `volumeMode`.
pub(crate) const MODE_CHANGE_ANNOTATION: &str = "snapshot.storage.kubernetes.io/allow-volume-mode-change";
/// The upstream snapshot controller adds this finalizer to a VolumeSnapshotContent, and expects the driver to remove it.
pub(crate) const UPSTREAM_CONTENT_FINALIZER: &str =
    "snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection";
/// Distinguishes the handle of a snapshot from that of a volume.
const HANDLE_PREFIX: &str = "snapshot-";

pub(crate) type VolumeSnapshot = Object<SnapshotKind>;
pub(crate) type Content = Object<ContentKind>;
pub(crate) type Class = Object<ClassKind>;

/// The names and the scope of a kind.
pub(crate) trait Kind: Clone + Debug + Send + Sync + Unpin + 'static {
    const NAME: &'static str;
    const PLURAL: &'static str;
    type Scope: ResourceScope + ScopeOf;
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum SnapshotKind {}
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ContentKind {}
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ClassKind {}

impl Kind for SnapshotKind {
    const NAME: &'static str = "VolumeSnapshot";
    const PLURAL: &'static str = "volumesnapshots";
    type Scope = NamespaceResourceScope;
}

impl Kind for ContentKind {
    const NAME: &'static str = "VolumeSnapshotContent";
    const PLURAL: &'static str = "volumesnapshotcontents";
    type Scope = ClusterResourceScope;
}

impl Kind for ClassKind {
    const NAME: &'static str = "VolumeSnapshotClass";
    const PLURAL: &'static str = "volumesnapshotclasses";
    type Scope = ClusterResourceScope;
}

/// An object of any of the three kinds. Only a class has the fields after `status`.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(bound = "", rename_all = "camelCase")]
pub(crate) struct Object<K> {
    #[serde(default)]
    pub(crate) metadata: ObjectMeta,
    #[serde(default)]
    pub(crate) spec: Value,
    #[serde(default)]
    pub(crate) status: Value,
    #[serde(default)]
    pub(crate) driver: Value,
    #[serde(default)]
    pub(crate) deletion_policy: Value,
    #[serde(default)]
    pub(crate) parameters: Value,
    #[serde(skip)]
    kind: PhantomData<K>,
}

impl<K: Kind> Resource for Object<K> {
    const API_VERSION: &'static str = API_VERSION;
    const GROUP: &'static str = GROUP;
    const KIND: &'static str = K::NAME;
    const VERSION: &'static str = "v1";
    const URL_PATH_SEGMENT: &'static str = K::PLURAL;
    type Scope = K::Scope;
}

impl<K: Kind> Metadata for Object<K> {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

/// The value of a string field, unless it is absent or empty.
pub(crate) fn text(value: &Value) -> Option<&str> {
    value.as_str().filter(|text| !text.is_empty())
}

pub(crate) fn is_snapshot_handle(handle: &str) -> bool {
    handle.starts_with(HANDLE_PREFIX)
}

/// The status of a VolumeSnapshot or VolumeSnapshotContent that has failed.
pub(crate) fn error_status(message: &str) -> Value {
    json!({"readyToUse": false, "error": {"message": message, "time": format!("{:.0}", jiff::Timestamp::now())}})
}

impl<K> Object<K> {
    pub(crate) fn name(&self) -> &str {
        name(&self.metadata)
    }

    pub(crate) fn namespace(&self) -> &str {
        self.metadata.namespace.as_deref().unwrap_or_default()
    }

    pub(crate) fn uid(&self) -> &str {
        self.metadata.uid.as_deref().unwrap_or_default()
    }

    pub(crate) fn is_deleting(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
    }

    pub(crate) fn has_finalizer(&self, finalizer: &str) -> bool {
        self.metadata.finalizers.iter().flatten().any(|existing| existing == finalizer)
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.status["readyToUse"] == true
    }

    pub(crate) fn error_message(&self) -> Option<&str> {
        text(&self.status["error"]["message"])
    }
}

impl VolumeSnapshot {
    pub(crate) fn source_claim(&self) -> Option<&str> {
        text(&self.spec["source"]["persistentVolumeClaimName"])
    }

    /// The name of the content that the snapshot has or will get.
    pub(crate) fn content_name(&self) -> String {
        let named = text(&self.spec["source"]["volumeSnapshotContentName"]);
        named.map_or_else(|| format!("snapcontent-{}", self.uid()), str::to_owned)
    }

    pub(crate) fn has_been_bound(&self) -> bool {
        text(&self.status["boundVolumeSnapshotContentName"]).is_some()
    }
}

impl Content {
    pub(crate) fn has_built_in_driver(&self) -> bool {
        self.spec["driver"] == DRIVER && self.namespace().is_empty()
    }

    /// The handle of the volume to copy, or `None` if the content names an existing snapshot.
    pub(crate) fn source_volume(&self) -> Option<&str> {
        let source = &self.spec["source"];
        text(&source["volumeHandle"]).filter(|_| text(&source["snapshotHandle"]).is_none())
    }

    /// The handle of the content's image.
    pub(crate) fn handle(&self) -> String {
        let named = text(&self.spec["source"]["snapshotHandle"]);
        named.map_or_else(|| format!("{HANDLE_PREFIX}{}", self.uid()), str::to_owned)
    }

    pub(crate) fn deletes_data(&self) -> bool {
        self.spec["deletionPolicy"] == "Delete"
    }

    /// The UID of the bound VolumeSnapshot.
    pub(crate) fn snapshot_uid(&self) -> Option<&str> {
        text(&self.spec["volumeSnapshotRef"]["uid"])
    }

    /// Whether `volumeSnapshotRef` names this snapshot, and no earlier one of the same name.
    pub(crate) fn is_reserved_for(&self, snapshot: &VolumeSnapshot) -> bool {
        let reference = &self.spec["volumeSnapshotRef"];
        reference["name"] == snapshot.name()
            && reference["namespace"] == snapshot.namespace()
            && self.snapshot_uid().is_none_or(|uid| uid == snapshot.uid())
    }

    pub(crate) fn is_bound_to(&self, snapshot: &VolumeSnapshot) -> bool {
        self.snapshot_uid().is_some() && self.is_reserved_for(snapshot)
    }
}

impl Class {
    pub(crate) fn is_default(&self) -> bool {
        self.driver == DRIVER && annotation(&self.metadata, DEFAULT_CLASS_ANNOTATION) == Some("true")
    }
}
