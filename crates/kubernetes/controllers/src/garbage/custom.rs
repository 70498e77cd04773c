//! The garbage collector's cache of custom resources: one store for all kinds and clusters.
//!
//! Instead of starting an informer per CRD, the collector watches `customobjects`. This is a project-specific resource
//! through which the API server lists the metadata of every custom resource, together with its real kind.

use controller_runtime::{ApiKind, Informers, ObjectKey, Store};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{ClusterResourceScope, Metadata, Resource};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The index by an object's own uid.
const UID_INDEX: &str = "uid";

/// An item of the API server's list of all custom resources; its name is `<plural>.<group>/<name>`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(super) struct CustomObject {
    metadata: ObjectMeta,
    #[serde(rename = "of")]
    kind: ItemKind,
}

/// The kind of an item.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
struct ItemKind {
    group: String,
    version: String,
    kind: String,
    plural: String,
    namespaced: bool,
}

impl Resource for CustomObject {
    const API_VERSION: &'static str = "socialweb.computer/v1alpha1";
    const GROUP: &'static str = "socialweb.computer";
    const KIND: &'static str = "CustomObject";
    const VERSION: &'static str = "v1alpha1";
    const URL_PATH_SEGMENT: &'static str = "customobjects";
    type Scope = ClusterResourceScope;
}

impl Metadata for CustomObject {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

impl CustomObject {
    /// The object's actual kind and name.
    pub(super) fn kind_and_name(&self) -> (ApiKind, String) {
        let ItemKind { group, version, kind, plural, namespaced } = self.kind.clone();
        let name = self.metadata.name.as_deref().and_then(|name| name.split_once('/')).map(|(_, name)| name);
        let kind = ApiKind {
            group: group.into(),
            version: version.into(),
            kind: kind.into(),
            plural: plural.into(),
            namespaced,
        };
        (kind, name.unwrap_or_default().to_owned())
    }
}

/// Returns the store, trimmed and indexed by uid.
pub(super) fn store(informers: &Informers) -> Store<CustomObject> {
    let store = informers.of::<CustomObject>().store().clone();
    store.trim(|object| {
        object.metadata.annotations = None;
        object.metadata.labels = None;
    });
    store.add_index(UID_INDEX, |object| object.metadata.uid.clone().into_iter().collect());
    store
}

/// Looks up an object by uid.
pub(super) fn by_uid(
    store: &Store<CustomObject>,
    cluster: &Arc<str>,
    uid: &str,
) -> Option<(ObjectKey, Arc<CustomObject>)> {
    store.indexed(UID_INDEX, cluster, uid).into_iter().next()
}
