//! Custom resources as the garbage collector sees them: those of every kind and cluster in one store.

use controller_runtime::{ApiKind, Informers, ObjectKey, Store};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{ClusterResourceScope, Metadata, Resource};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The index by an object's own uid.
const UID: &str = "uid";

/// An item of the API server's list of all custom resources; its name is `<plural>.<group>/<name>`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(super) struct CustomObject {
    metadata: ObjectMeta,
    of: Of,
}

/// Which kind an item is of.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
struct Of {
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
    /// The kind, and the name that the object has in it.
    pub(super) fn address(&self) -> (ApiKind, String) {
        let Of { group, version, kind, plural, namespaced } = self.of.clone();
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

/// The store, with what the collector needs of each object.
pub(super) fn store(informers: &Informers) -> Store<CustomObject> {
    let store = informers.of::<CustomObject>().store().clone();
    store.trim(|object| {
        object.metadata.annotations = None;
        object.metadata.labels = None;
    });
    store.add_index(UID, |object| object.metadata.uid.clone().into_iter().collect());
    store
}

/// The object with a uid.
pub(super) fn by_uid(
    store: &Store<CustomObject>,
    cluster: &Arc<str>,
    uid: &str,
) -> Option<(ObjectKey, Arc<CustomObject>)> {
    store.indexed(UID, cluster, uid).into_iter().next()
}
